/**
 * Reads any range of a private film. Each record is authenticated before any of its bytes is returned.
 * @import { Read, Readable } from '../loaders/parts.js'
 * @import { Octets, Preface } from './cipher.js'
 * @typedef {Preface & Readable & { rate: number | undefined }} PrivateFilm It has the connection's rate if that is slow.
 */
import { Probe, PROBE_TIME } from '../playback/quality.js';
import { cipherOf, DATA, HEADER, OVERHEAD, PREFACE, RECORD, SALT } from './cipher.js';

/** Number of decrypted records that are kept. Playlists and segments share their first and last record with their neighbours. */
const KEPT_RECORDS = 16;

/**
 * Regroups bytes into pieces of one length. The last one may be shorter.
 * @type {(chunks: AsyncIterable<Uint8Array>, length: number) => AsyncGenerator<Octets, void>}
 */
async function* pieces(chunks, length) {
    let piece = new Uint8Array(length);
    let filled = 0;
    for await (let chunk of chunks) {
        while (chunk.length > 0) {
            const taken = chunk.subarray(0, length - filled);
            piece.set(taken, filled);
            chunk = chunk.subarray(taken.length);
            filled = (filled + taken.length) % length;
            if (filled > 0) continue;

            yield piece;
            piece = new Uint8Array(length);
        }
    }
    if (filled > 0) yield piece.subarray(0, filled);
}

/** @type {(chunks: AsyncIterable<Uint8Array>, type?: string) => Promise<Blob>} */
export async function collect(chunks, type = '') {
    const parts = [];
    for await (const chunk of chunks) parts.push(chunk.slice());
    return new Blob(parts, { type });
}

/**
 * Opens the ciphertext that `read` delivers. Its `total` length may arrive beside the first record.
 * @type {(total: number | Promise<number>, read: Read, key: string, signal: AbortSignal) => Promise<PrivateFilm>}
 */
export async function decrypt(total, read, key, signal) {
    // On a slow connection, the first record takes long enough to spare the player a measurement.
    const probe = new Probe(performance.now());
    const reading = collect(read(0, HEADER + RECORD, signal, (length) => probe.add(length, performance.now())));
    const [size, beginning] = await Promise.all([total, reading]);
    const rate = probe.duration >= PROBE_TIME ? probe.rate(performance.now()) : undefined;

    const head = new Uint8Array(await beginning.arrayBuffer());
    const cipher = await cipherOf(key, head.slice(0, SALT));
    const records = Math.ceil((size - HEADER) / RECORD);
    const filmSize = size - HEADER - records * OVERHEAD - PREFACE;
    const first = await cipher.open(0, head.subarray(HEADER), records === 1);
    const { type = '', title = '', description = '' } = JSON.parse(new TextDecoder().decode(first.subarray(0, PREFACE)));

    const kept = new Map([[0, first]]);
    /** @type {(index: number, data: Octets) => void} */
    const keep = (index, data) => {
        kept.set(index, data);
        const [oldest = index] = kept.keys();
        if (kept.size > KEPT_RECORDS) kept.delete(oldest);
    };

    return {
        type: String(type),
        title: String(title),
        description: String(description),
        size: filmSize,
        rate,
        async *read(start, end, ownSignal, onTransfer) {
            let index = Math.floor((PREFACE + start) / DATA);
            // A range up to the end includes the last record, which proves that nothing was cut off.
            const limit = end >= filmSize ? records : Math.ceil((PREFACE + end) / DATA);
            /** @type {(data: Octets) => Octets} */
            const wanted = (data) => data.subarray(Math.max(0, PREFACE + start - index * DATA), PREFACE + end - index * DATA);

            for (let data; index < limit && (data = kept.get(index)); index++) yield wanted(data);
            if (index >= limit) return;

            const from = index;
            const last = kept.get(limit - 1);
            const to = last ? limit - 1 : limit;
            const ciphertext = read(HEADER + from * RECORD, Math.min(size, HEADER + to * RECORD), ownSignal, onTransfer);
            for await (const record of pieces(ciphertext, RECORD)) {
                const data = await cipher.open(index, record, index === records - 1);
                if (index === from || index === limit - 1) keep(index, data);
                yield wanted(data);
                index++;
            }
            if (index < to) throw new Error('the film breaks off');
            if (last) yield wanted(last);
        },
    };
}
