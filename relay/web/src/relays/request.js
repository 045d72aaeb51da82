/**
 * One HTTP request to a relay, which fails when its data stops.
 * @import { Code } from '../error.js'
 * @typedef {Uint8Array<ArrayBuffer>} Octets
 *
 * @typedef {object} RequestOptions
 * @property {AbortSignal} signal
 * @property {number} timeout Milliseconds without data after which it fails.
 * @property {{ start: number, end: number } | undefined} [range]
 * @property {RequestCache} [cache]
 */
import { NsnError } from '../error.js';
import { childOf } from '../tasks.js';

/** Bytes that have to arrive within the timeout. A relay could otherwise hold a viewer with single bytes. */
const MIN_PROGRESS = 4096;

/** Milliseconds in which the browser notices that a response is complete. */
const LINGER = 200;

/** The response of a relay. Read it to its end, or cancel it. */
export class Answer {
    /** Bytes so far, and the milliseconds for which they were awaited. */
    received = 0;
    waited = 0;
    /** Both at the last progress. */
    progress = { received: 0, waited: 0 };
    hasTimedOut = false;
    fetching = new AbortController();
    /** Its address after redirects. */
    url = '';
    headers = new Headers();
    /** @type {ReadableStreamDefaultReader<Octets> | undefined} */
    reader;

    /** @param {RequestOptions} options */
    constructor({ signal, timeout }) {
        this.controller = childOf(signal);
        this.timeout = timeout;

        const { signal: ended } = this.controller;
        ended.throwIfAborted();
        ended.addEventListener('abort', () => {
            // Aborting a complete response at once would close a connection that can be used again.
            const abort = () => this.fetching.abort(ended.reason);
            if (String(this.received) === this.headers.get('content-length')) setTimeout(abort, LINGER);
            else abort();
        });
    }

    /** Waits for a step of the request, and ends the request if that fails. @type {<T>(step: Promise<T>) => Promise<T>} */
    async wait(step) {
        const { controller, timeout } = this;
        const began = performance.now();
        const giveUp = () => {
            this.hasTimedOut = true;
            controller.abort(new NsnError('unreachable', `no data for ${timeout / 1000} s`));
        };
        const timer = setTimeout(giveUp, timeout - this.waited + this.progress.waited);

        try {
            return await step;
        } catch (error) {
            controller.abort(NsnError.from(error));
            throw controller.signal.reason;
        } finally {
            clearTimeout(timer);
            this.waited += performance.now() - began;
        }
    }

    /** The next bytes; unset at the end. @type {() => Promise<Octets | undefined>} */
    async read() {
        const bytes = this.reader && (await this.wait(this.reader.read())).value;
        if (!bytes) this.controller.abort();

        this.received += bytes?.length ?? 0;
        const { received, waited } = this;
        if (received >= this.progress.received + MIN_PROGRESS) this.progress = { received, waited };
        return bytes;
    }

    /** All of its bytes, of which it may have `max`. @type {(max: number) => Promise<Octets>} */
    async bytes(max) {
        const pieces = [];
        for (let piece; (piece = await this.read()); pieces.push(piece)) {
            if (this.received <= max) continue;
            this.cancel();
            throw new NsnError('corrupt', 'the relay sent too many bytes');
        }
        return concat(pieces);
    }

    /** Ends the request. @type {() => void} */
    cancel() {
        this.controller.abort();
    }
}

/** @type {(pieces: readonly Uint8Array[]) => Octets} */
export function concat(pieces) {
    const all = new Uint8Array(pieces.reduce((sum, { length }) => sum + length, 0));
    let at = 0;
    for (const piece of pieces) {
        all.set(piece, at);
        at += piece.length;
    }
    return all;
}

/** Sends a request. Rejects unless its status is one of success. @type {(url: string, options: RequestOptions) => Promise<Answer>} */
export async function request(url, options) {
    const { range, cache = 'no-store' } = options;
    const answer = new Answer(options);
    const { signal } = answer.fetching;
    const wanted = range ? { range: `bytes=${range.start}-${range.end - 1}` } : {};
    const response = await answer.wait(fetch(url, { headers: wanted, cache, signal, referrerPolicy: 'no-referrer' }));

    const { ok, status, headers, body } = response;
    Object.assign(answer, { url: response.url, headers, reader: body?.getReader() });
    if (ok) return answer;

    answer.cancel();
    const code = /** @type {Code} */ (headers.get('nsn-code') ?? (status === 404 ? 'not_found' : 'unreachable'));
    const error = new NsnError(code, `status ${status} from ${new URL(response.url).host}`, Number(headers.get('retry-after')) || undefined);
    error.isWithheld = status === 451;
    throw error;
}
