/**
 * The parts of a film file: qualities, languages, subtitles and poster. docs/protocol.md has the format.
 * @import { Octets } from '../relays/request.js'
 * @import { OnTransfer } from './plain.js'
 *
 * @typedef {(start: number, end: number, signal: AbortSignal, onTransfer?: OnTransfer) => AsyncGenerator<Octets, void>} Read
 * @typedef {{ type: string, size: number, read: Read }} Readable A content, or a part of one.
 * @typedef {Map<string, unknown>} Table
 */

/** Names of the playlist that HLS players open, and of the whole file. */
export const PLAYLIST = 'film.m3u8';
export const WHOLE = 'film.mp4';

/** Maximum length of a table in bytes, and maximum number of ranges in a part. */
const MAX_TABLE = 64 * 1024;
const MAX_RANGES = 4;

const TYPES = new Map(
    Object.entries({
        m3u8: 'application/vnd.apple.mpegurl',
        mp4: 'video/mp4',
        vtt: 'text/vtt',
        jpg: 'image/jpeg',
        png: 'image/png',
        webp: 'image/webp',
        avif: 'image/avif',
        gif: 'image/gif',
    }),
);

/** @type {(pieces: AsyncIterable<Uint8Array>) => Promise<string>} */
export async function textOf(pieces) {
    const decoder = new TextDecoder();
    let text = '';
    for await (const bytes of pieces) text += decoder.decode(bytes, { stream: true });
    return text;
}

/** The table of a content; empty if it is no film file. @type {(content: Readable, signal: AbortSignal) => Promise<Table>} */
export async function readTable({ type, size, read }, signal) {
    const length = Number(/;film=(\d+)(;|$)/.exec(type)?.[1] ?? 0);
    if (length === 0 || length > Math.min(MAX_TABLE, size)) return new Map();

    const json = await textOf(read(size - length, size, signal));
    try {
        return new Map(Object.entries(JSON.parse(json)));
    } catch {
        return new Map();
    }
}

/** The part of this name; unset if there is none. @type {(content: Readable, table: Table, name: string) => Readable | undefined} */
export function findPart(content, table, name) {
    const numbers = table.get(name);
    if (!Array.isArray(numbers) || numbers.length === 0 || numbers.length > 2 * MAX_RANGES) return undefined;

    /** @type {{ offset: number, length: number }[]} */
    const ranges = [];
    for (let at = 0; at < numbers.length; at += 2) {
        const offset = Number(numbers[at]);
        const length = Number(numbers[at + 1]);
        const isWithin = offset >= 0 && length > 0 && offset + length <= content.size;
        if (!isWithin || !Number.isInteger(offset) || !Number.isInteger(length)) return undefined;
        ranges.push({ offset, length });
    }

    return {
        type: TYPES.get(name.slice(name.lastIndexOf('.') + 1)) ?? 'application/octet-stream',
        size: ranges.reduce((sum, { length }) => sum + length, 0),
        async *read(start, end, signal, onTransfer) {
            let before = 0;
            for (const { offset, length } of ranges) {
                const from = Math.max(0, start - before);
                const to = Math.min(length, end - before);
                if (from < to) yield* content.read(offset + from, offset + to, signal, onTransfer);
                before += length;
            }
        },
    };
}
