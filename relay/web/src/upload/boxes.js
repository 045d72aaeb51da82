/** Boxes, the parts of an MP4 file (ISO/IEC 14496-12, 4.2). The counterpart in Rust is `relay/media/src/mp4/boxes.rs`. */
import { hasMark, numberAt, read } from './bytes.js';

/**
 * @import { Bytes } from './tus.js'
 * @typedef {{ type: string, whole: Uint8Array, payload: Uint8Array }} Box A box in memory.
 * @typedef {{ type: string, start: number, load(): Promise<Box> }} FileBox A box in a file.
 */

/** Bytes of a usual header, and of one with a length of 64 bits. */
const HEADER = 8;
const LONG_HEADER = 16;

/** Maximum bytes of a payload that is read into memory. The index of a film takes some 5 MB an hour. */
const MAX_READ = 256 << 20;

/** Maximum number of boxes in a file, without those in other boxes: a day in fragments of a second. */
const MAX_BOXES = 250_000;

/** Bytes that are read for a header. Each read of a `File` is slow, so small boxes share one. */
const READ_AHEAD = 16 << 10;

/** A file ends too early, or exceeds the limits above. */
export class DamageError extends Error {}

/** @type {(head: Uint8Array) => boolean} */
export const isMp4 = (head) => ['ftyp', 'mdat', 'moov', 'pnot', 'wide'].some((type) => hasMark(head, type, 4));

/**
 * The header that `bytes` begin with, if its box fits into the `left` bytes of what contains it.
 * @type {(bytes: Uint8Array, left: number) => { type: string, payloadAt: number, length: number } | undefined}
 */
function headerOf(bytes, left) {
    const stated = numberAt(bytes, 0, 4);
    const isLong = stated === 1;
    const payloadAt = isLong ? LONG_HEADER : HEADER;
    // A box with the length 0 extends to the end.
    const length = isLong ? numberAt(bytes, HEADER, 8) : stated || left;

    const isFitting = payloadAt <= length && length <= left;
    return isFitting ? { type: String.fromCharCode(...bytes.subarray(4, HEADER)), payloadAt, length } : undefined;
}

/**
 * The boxes of a file, without those in other boxes. It and `load` can throw a `DamageError`.
 * @type {(file: Bytes) => AsyncGenerator<FileBox>}
 */
export async function* fileBoxes(file) {
    let ahead = new Uint8Array();
    let next = 0;
    for (let count = 0; next + HEADER <= file.size; count++) {
        const start = next;
        if (ahead.length < LONG_HEADER) ahead = await read(file, start, start + READ_AHEAD);
        const header = headerOf(ahead, file.size - start);
        if (!header || count === MAX_BOXES) throw new DamageError();

        const { type, payloadAt, length } = header;
        const known = ahead.subarray(0, length);
        const load = async () => {
            if (length - payloadAt > MAX_READ) throw new DamageError();
            const whole = known.length === length ? known : await read(file, start, start + length);
            return { type, whole, payload: whole.subarray(payloadAt) };
        };
        yield { type, start, load };

        next += length;
        ahead = ahead.subarray(length);
    }
}

/**
 * The boxes that follow each other in a payload, up to the first one that does not fit.
 * @type {(payload?: Uint8Array) => Generator<Box, undefined>}
 */
export function* boxes(payload = new Uint8Array()) {
    for (;;) {
        const header = headerOf(payload, payload.length);
        if (!header) return;

        const whole = payload.subarray(0, header.length);
        yield { type: header.type, whole, payload: whole.subarray(header.payloadAt) };
        payload = payload.subarray(header.length);
    }
}

/**
 * The payload of the first box at a path, such as `mdia`, `hdlr`.
 * @type {(payload: Uint8Array | undefined, ...path: string[]) => Uint8Array | undefined}
 */
export function find(payload, ...path) {
    const [type, ...rest] = path;
    if (type === undefined) return payload;

    for (const box of boxes(payload)) {
        if (box.type === type) return find(box.payload, ...rest);
    }
    return undefined;
}
