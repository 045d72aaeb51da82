/** The parts of a film file: qualities, languages, subtitles and poster. `docs/protocol.md` has the format. */

import type { Manifest } from './manifest.js';
import type { Reader } from './reader.js';

/** The start and the end of bytes in a content. */
export type Span = readonly [number, number];

/** What a response consists of. */
export interface Part {
    readonly type: string;
    readonly spans: readonly Span[];
}

/** Name of the playlist that HLS players open. */
export const PLAYLIST = 'film.m3u8';

/** Maximum length of a table in bytes. */
const MAX_TABLE = 64 * 1024;

const TYPES = new Map([
    ['m3u8', 'application/vnd.apple.mpegurl'],
    ['mp4', 'video/mp4'],
    ['vtt', 'text/vtt'],
    ['jpg', 'image/jpeg'],
    ...['png', 'webp', 'avif', 'gif'].map((name): [string, string] => [name, `image/${name}`]),
]);

const tables = new WeakMap<Manifest, Map<string, unknown>>();

export function whole({ type, total }: Manifest): Part {
    return { type, spans: [[0, total]] };
}

/** The part of this name; `undefined` if there is none, or if the content is no film file. */
export async function findPart(
    reader: Reader,
    manifest: Manifest,
    name: string,
    signal: AbortSignal,
): Promise<Part | undefined> {
    if (name === 'film.mp4') return whole(manifest);
    const table = tables.get(manifest) ?? (await readTable(reader, manifest, signal));
    tables.set(manifest, table);
    const numbers = table.get(name);
    if (!Array.isArray(numbers) || numbers.length > 8) return undefined;
    const spans: Span[] = [];
    for (let at = 0; at < numbers.length; at += 2) {
        const [start, length] = [Number(numbers[at]), Number(numbers[at + 1])];
        const isWithin = start >= 0 && length > 0 && start + length <= manifest.total;
        if (!isWithin || !Number.isInteger(start) || !Number.isInteger(length)) return undefined;
        spans.push([start, start + length]);
    }
    const type = TYPES.get(name.slice(name.lastIndexOf('.') + 1)) ?? 'application/octet-stream';
    return spans.length > 0 ? { type, spans } : undefined;
}

async function readTable(reader: Reader, manifest: Manifest, signal: AbortSignal): Promise<Map<string, unknown>> {
    const { type, total } = manifest;
    const length = Number(/;film=(\d+)(;|$)/.exec(type)?.[1] ?? 0);
    if (length === 0 || length > Math.min(MAX_TABLE, total)) return new Map();
    let json = '';
    for await (const bytes of reader.read(manifest, total - length, total, signal)) {
        json += String.fromCharCode(...bytes);
    }
    try {
        return new Map(Object.entries(JSON.parse(json) as object));
    } catch {
        return new Map();
    }
}

/** The bytes from `start` to `end` of a part. */
export async function* readPart(
    reader: Reader,
    manifest: Manifest,
    { spans }: Part,
    [start, end]: Span,
    signal: AbortSignal,
): AsyncGenerator<Uint8Array, void, void> {
    let before = 0;
    for (const [first, last] of spans) {
        const [from, to] = [Math.max(first, first + start - before), Math.min(last, first + end - before)];
        if (from < to) yield* reader.read(manifest, from, to, signal);
        before += last - first;
    }
}
