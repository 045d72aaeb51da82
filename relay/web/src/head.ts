/** Channels, and the signed heads of their live streams. docs/protocol.md has the layout. */

import { NsnError, type Code } from './error.js';
import { toHex } from './manifest.js';
import type { Relay } from './relays.js';

/** Time in ms after which a relay is left. It answers a request for a head within 3 s. */
const PATIENCE = 4000;

/** Age in ms above which a head is a replay. Generous, since the clocks of viewers are often wrong. */
const MAX_AGE = 24 * 3600_000;

const MAX_HEAD = 4096;
const SIGNATURE = 64;
const CONTEXT = new TextEncoder().encode('nsn/live/1');

/** A channel: the address of its account, and its live key in hexadecimal if the page is to verify it. */
export interface Channel {
    readonly address: string;
    readonly key: string | undefined;
}

export interface Blob {
    readonly id: string;
    readonly length: number;
}

export interface Head {
    readonly stream: number;
    /** Time of signing in ms since 1970. */
    readonly time: number;
    readonly isEnded: boolean;
    readonly beginning: Blob;
    /** Number of the first of its parts. */
    readonly first: number;
    readonly parts: readonly (Blob & { readonly isKey: boolean })[];
    readonly film: string | undefined;
}

/** Reads `ADDRESS/LIVE_KEY` and `ADDRESS`; `undefined` if it is something else. */
export function parseChannel(text: string): Channel | undefined {
    const [, address, key] = /^([1-9A-HJ-NP-Za-km-z]{46,50})(?:\/([0-9a-f]{64}))?$/.exec(text.trim()) ?? [];
    return address === undefined ? undefined : { address, key };
}

/** Requests a path below that of a channel's stream. The answer may have `max` bytes. */
export async function request(relay: Relay, path: string, max: number, signal: AbortSignal): Promise<Uint8Array<ArrayBuffer>> {
    const stalled = new AbortController();
    const watch = (): ReturnType<typeof setTimeout> =>
        setTimeout(() => {
            stalled.abort(new NsnError('unreachable', `no data for ${String(PATIENCE / 1000)} s`));
        }, PATIENCE);
    let timer = watch();
    try {
        const options = { credentials: 'omit', referrerPolicy: 'no-referrer', cache: 'no-store' } as const;
        const { ok, status, headers, body } = await fetch(`${relay.url}/v1/live/${path}`, {
            ...options,
            signal: AbortSignal.any([signal, stalled.signal]),
        });
        if (!ok) throw new NsnError((headers.get('nsn-code') ?? 'unreachable') as Code, `status ${String(status)} from ${relay.url}`);
        const [bytes, reader] = [new Uint8Array(max), body?.getReader()];
        for (let length = 0; ; ) {
            const piece = (await reader?.read())?.value;
            if (!piece) return bytes.subarray(0, length);
            if (length + piece.length > max) throw new NsnError('corrupt', 'the relay sent too many bytes');
            bytes.set(piece, length);
            length += piece.length;
            clearTimeout(timer);
            timer = watch();
        }
    } finally {
        clearTimeout(timer);
        stalled.abort();
    }
}

/** The first head after the time `after`, verified if the key is known; `undefined` if the relay has none within 3 s. */
export async function nextHead(relay: Relay, { address, key }: Channel, after: number, signal: AbortSignal): Promise<Head | undefined> {
    const signed = await request(relay, `${address}/head?after=${String(after)}`, MAX_HEAD, signal);
    if (signed.length === 0) return undefined;
    if (key !== undefined && !(await isSigned(signed, key))) throw new NsnError('corrupt', 'the live key has not signed this stream');
    const head = decode(signed.subarray(SIGNATURE));
    if (head.time <= after || Date.now() - head.time > MAX_AGE) throw new NsnError('corrupt', 'the relay repeats an old stream');
    return head;
}

async function isSigned(signed: Uint8Array<ArrayBuffer>, hex: string): Promise<boolean> {
    const bytes = Uint8Array.from(hex.match(/../g) ?? [], (digits) => parseInt(digits, 16));
    const key = await crypto.subtle.importKey('raw', bytes, 'Ed25519', false, ['verify']).catch(() => {
        throw new NsnError('bad_request', 'this browser is too old to verify live streams');
    });
    const message = Uint8Array.of(...CONTEXT, ...signed.subarray(SIGNATURE));
    return crypto.subtle.verify('Ed25519', key, signed.subarray(0, SIGNATURE), message);
}

function decode(bytes: Uint8Array): Head {
    let at = 0;
    const take = (length: number): Uint8Array => bytes.subarray(at, (at += length));
    const number = (length: number): number => take(length).reduceRight((sum, byte) => sum * 256 + byte, 0);
    const blob = (): Blob => ({ id: toHex(take(32)), length: number(4) });
    const version = number(1);
    // The account. The key belongs to one channel.
    take(32);
    const [stream, time, isEnded, beginning, first] = [number(8), number(8), number(1) === 1, blob(), number(4), number(4)];
    // A compact number of SCALE, of one byte or two.
    const count = number((bytes[at] ?? 0) & 3 ? 2 : 1) >> 2;
    const parts = Array.from({ length: count }, () => ({ ...blob(), millis: number(2), isKey: number(1) === 1 }));
    const film = number(1) === 1 ? toHex(take(32)) : undefined;
    if (version !== 1 || at !== bytes.length) throw new NsnError('corrupt', 'the relay sent an unknown kind of head');
    return { stream, time, isEnded, beginning, first, parts, film };
}
