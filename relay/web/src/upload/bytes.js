/**
 * Reads parts of a file, and changes them without a copy of the file.
 * @import { Bytes } from './tus.js'
 * @typedef {{ at: number, bytes: Uint8Array }} Patch Bytes that replace as many of a file.
 */

/** @type {(file: Bytes, start: number, end: number) => Promise<Uint8Array<ArrayBuffer>>} */
export const read = async (file, start, end) => new Uint8Array(await (await file.slice(start, end)).arrayBuffer());

const DECODER = new TextDecoder('latin1');

/**
 * One character for each byte, for a search of words. Only ASCII is exact, since browsers decode Windows-1252.
 * @type {(bytes: Uint8Array) => string}
 */
export const textOf = (bytes) => DECODER.decode(bytes);

/**
 * Whether the bytes at a position are the character codes of `mark`.
 * @type {(bytes: Uint8Array, mark: string, at?: number) => boolean}
 */
export const hasMark = (bytes, mark, at = 0) => [...mark].every((character, index) => bytes[at + index] === character.charCodeAt(0));

/**
 * An unsigned number whose most significant byte comes first. It is NaN beyond the end, so no comparison holds for it.
 * @type {(bytes: Uint8Array, at: number, length: number) => number}
 */
export function numberAt(bytes, at, length) {
    let sum = 0;
    for (let index = 0; index < length; index++) sum = sum * 256 + (bytes[at + index] ?? NaN);
    return sum;
}

/**
 * The file with patches, which are applied in their order to each slice that is read.
 * @type {(file: Bytes, patches: Patch[]) => Bytes}
 */
export function patched(file, patches) {
    return {
        size: file.size,
        async slice(start, end) {
            const within = patches.filter(({ at, bytes }) => at < end && at + bytes.length > start);
            if (within.length === 0) return file.slice(start, end);

            const slice = await read(file, start, end);
            for (const { at, bytes } of within) slice.set(bytes.subarray(Math.max(0, start - at), end - at), Math.max(0, at - start));
            return new Blob([slice]);
        },
    };
}
