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

/** Reads `ADDRESS/LIVE_KEY` and `ADDRESS`; unset if it is something else. @type {(text: string) => Channel | undefined} */
export function parseChannel(text) {
    const [, address, key] = /^([1-9A-HJ-NP-Za-km-z]{46,50})(?:\/([0-9a-f]{64}))?$/.exec(text.trim()) ?? [];
    return address === undefined ? undefined : { address, key };
}

/**
 * The first head after the time `after`; unset if the relay has none within 3 s.
 * @type {(relay: Relay, channel: Channel, after: number, signal: AbortSignal) => Promise<Head | undefined>}
 */
export async function nextHead(relay, { address, key }, after, signal) {
    const answer = await request(`${relay.url}/v1/live/${address}/head?after=${after}`, { signal, timeout: TIMEOUT });
    const signed = await answer.bytes(MAX_HEAD);
    if (signed.length === 0) return undefined;
    if (key && !(await isSigned(signed, key))) throw new NsnError('corrupt', 'the live key has not signed this stream');

    const head = decode(signed.subarray(SIGNATURE));
    if (head.time <= after || (key && Date.now() - head.time > MAX_AGE)) throw new NsnError('corrupt', 'the relay repeats an old stream');
    return head;
}

/** @type {(signed: Octets, hex: string) => Promise<boolean>} */
async function isSigned(signed, hex) {
    const bytes = Uint8Array.from(hex.match(/../g) ?? [], (digits) => parseInt(digits, 16));
    const key = await crypto.subtle.importKey('raw', bytes, 'Ed25519', false, ['verify']).catch(() => {
        throw new NsnError('bad_request', 'this browser is too old to verify live streams');
    });
    return crypto.subtle.verify('Ed25519', key, signed.subarray(0, SIGNATURE), concat([CONTEXT, signed.subarray(SIGNATURE)]));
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
