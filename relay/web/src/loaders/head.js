/**
 * Channels, and the signed heads of their live streams. docs/protocol.md has the layout.
 * @import { Relay } from '../relays/pool.js'
 * @import { Octets } from '../relays/request.js'
 *
 * @typedef {{ address: string, key?: string | undefined }} Channel With its live key in hexadecimal, heads are verified.
 * @typedef {{ id: string, length: number }} Entry
 *
 * @typedef {object} Head
 * @property {number} stream
 * @property {number} time Time of signing in ms since 1970.
 * @property {boolean} isEnded
 * @property {Entry} init The init segment.
 * @property {number} first Number of the first of its parts.
 * @property {number} end Number of the part after its last one.
 * @property {(Entry & { millis: number, isKey: boolean })[]} parts
 * @property {string | undefined} film
 *
 * @typedef {{ from: number } | { time: number }} Place The number of a part, or seconds of the stream.
 * @typedef {{ head: Head, first: number, time: number }} PastHead With its first stored part and the time of that, which are not signed.
 */
import { NsnError } from '../error.js';
import { concat, request } from '../relays/request.js';
import { toHex } from './bytes.js';

/** Milliseconds for an answer. A relay waits up to 3 s for a head, and a distant one needs a handshake too. */
const TIMEOUT = 5500;

/** Age in ms above which a signed head is a replay. Generous, since the clocks of viewers are often wrong. */
const MAX_AGE = 24 * 3600_000;

const MAX_HEAD = 4096;
const SIGNATURE = 64;
const CONTEXT = new TextEncoder().encode('nsn/live/1');
const QUALITY_CONTEXT = new TextEncoder().encode('nsn/live/quality/1');

/** Bytes of the two numbers before a head of the past, and the latest time that can be asked for. */
const HINTS = 8;
const MAX_MILLIS = 2 ** 32 - 1;

/** Reads `ADDRESS/LIVE_KEY` and `ADDRESS`; unset if it is something else. @type {(text: string) => Channel | undefined} */
export function parseChannel(text) {
    const [, address, key] = /^([1-9A-HJ-NP-Za-km-z]{46,50})(?:\/([0-9a-f]{64}))?$/.exec(text.trim()) ?? [];
    return address === undefined ? undefined : { address, key };
}

/** How the addresses of one quality begin. @type {(relay: Relay, channel: Channel, quality: number) => string} */
export const liveUrl = (relay, { address }, quality) => `${relay.url}/v1/live/${address}${quality === 0 ? '' : `/q${quality}`}`;

/** @type {(parts: Head['parts']) => number} */
export const secondsOf = (parts) => parts.reduce((sum, { millis }) => sum + millis, 0) / 1000;

/** The mean rate of a head's parts in bit/s; 0 without any. @type {(head: Head) => number} */
export const bitRateOf = ({ parts }) => (8 * parts.reduce((sum, { length }) => sum + length, 0)) / (secondsOf(parts) || 1);

/**
 * The first head after the time `after`; unset if the relay has none within 3 s.
 * @type {(relay: Relay, channel: Channel, wanted: { quality: number, after: number }, signal: AbortSignal) => Promise<Head | undefined>}
 */
export async function nextHead(relay, channel, { quality, after }, signal) {
    const answer = await request(`${liveUrl(relay, channel, quality)}/head?after=${after}`, { signal, timeout: TIMEOUT });
    const signed = await answer.bytes(MAX_HEAD);
    if (signed.length === 0) return undefined;

    const head = await verify(signed, channel, quality);
    if (head.time <= after || (channel.key && Date.now() - head.time > MAX_AGE)) throw new NsnError('corrupt', 'the relay repeats an old stream');
    return head;
}

/**
 * The stored head that covers a place. After a gap it is the next one, and for a time beyond the end the newest.
 * @type {(relay: Relay, channel: Channel, wanted: { quality: number, stream: number, place: Place }, signal: AbortSignal) => Promise<PastHead>}
 */
export async function pastHead(relay, channel, { quality, stream, place }, signal) {
    const query = 'from' in place ? `from=${place.from}` : `at=${Math.min(Math.floor(1000 * place.time), MAX_MILLIS)}`;
    const answer = await request(`${liveUrl(relay, channel, quality)}/${stream}/head?${query}`, { signal, timeout: TIMEOUT });
    const bytes = await answer.bytes(HINTS + MAX_HEAD);
    const head = await verify(bytes.subarray(HINTS), channel, quality);
    if (head.stream !== stream) throw new NsnError('corrupt', 'the relay sent a head of another stream');

    const hints = new DataView(bytes.buffer);
    const first = hints.getUint32(0, true);
    const isCovered = head.first <= first && first < head.end && !('from' in place && place.from >= head.end);
    if (!isCovered) throw new NsnError('corrupt', 'the relay sent a head of other parts');
    return { head, first, time: hints.getUint32(HINTS / 2, true) / 1000 };
}

/** Decodes a signed head, and checks it if the channel has a key. @type {(signed: Octets, channel: Channel, quality: number) => Promise<Head>} */
async function verify(signed, { key }, quality) {
    if (key && !(await isSigned(signed, key, quality))) throw new NsnError('corrupt', 'the live key has not signed this stream');
    return decode(signed.subarray(SIGNATURE));
}

/** @type {(signed: Octets, hex: string, quality: number) => Promise<boolean>} */
async function isSigned(signed, hex, quality) {
    const bytes = Uint8Array.from(hex.match(/../g) ?? [], (digits) => parseInt(digits, 16));
    const key = await crypto.subtle.importKey('raw', bytes, 'Ed25519', false, ['verify']).catch(() => {
        throw new NsnError('bad_request', 'this browser is too old to verify live streams');
    });
    const context = quality === 0 ? [CONTEXT] : [QUALITY_CONTEXT, Uint8Array.of(quality)];
    return crypto.subtle.verify('Ed25519', key, signed.subarray(0, SIGNATURE), concat([...context, signed.subarray(SIGNATURE)]));
}

/** @type {(bytes: Uint8Array) => Head} */
function decode(bytes) {
    let at = 0;
    /** @type {(length: number) => Uint8Array} */
    const take = (length) => bytes.subarray(at, (at += length));
    /** @type {(length: number) => number} */
    const number = (length) => take(length).reduceRight((sum, byte) => sum * 256 + byte, 0);
    const entry = () => ({ id: toHex(take(32)), length: number(4) });

    const version = number(1);
    // The account. The key belongs to one channel.
    take(32);
    const fields = { stream: number(8), time: number(8), isEnded: number(1) === 1, init: entry(), first: number(4) };
    // The number of earlier key parts.
    take(4);

    // A compact number of SCALE, of one byte or two.
    const count = number((bytes[at] ?? 0) & 3 ? 2 : 1) >> 2;
    const parts = Array.from({ length: count }, () => ({ ...entry(), millis: number(2), isKey: number(1) === 1 }));
    const film = number(1) === 1 ? toHex(take(32)) : undefined;
    if (version !== 1 || at !== bytes.length) throw new NsnError('corrupt', 'the relay sent an unknown kind of head');
    return { ...fields, end: fields.first + count, parts, film };
}
