/**
 * The loader that trusts its relays, and what all loaders have in common.
 * @import { Observer } from '../relays/attempts.js'
 * @import { Relay } from '../relays/pool.js'
 * @import { Relays } from '../relays/relays.js'
 * @import { Octets, RequestOptions } from '../relays/request.js'
 *
 * @typedef {{ path: string, start: number, end: number }} ByteRange It may reach beyond the end of its file.
 * @typedef {{ path: string, type: string, text: string }} Document Its path follows redirects. Only a playlist has a text.
 * @typedef {(length: number) => void} OnTransfer Gets the bytes that cross the line, for the measurement of its rate.
 *
 * @typedef {object} Loader Where a player gets a film. Paths are those below `/v1/content/`.
 * @property {(path: string, signal: AbortSignal, limit?: number) => Promise<Document>} playlist It need not read more bytes than `limit`.
 * @property {(range: ByteRange, signal: AbortSignal, onTransfer?: OnTransfer) => AsyncGenerator<Octets, void>} read
 * @property {(path: string) => Promise<string>} address An address from which the browser loads a file itself.
 * @property {Relays | undefined} [relays] Its relays, if the player has to leave a slow one.
 * @property {number | undefined} [rate] The rate of the connection in bit/s, if it has measured that already.
 * @property {boolean} [isDirect] Whether its addresses name a relay. The player then also has to leave one that fails.
 */
import { NsnError } from '../error.js';
import { Attempts, PLAY_PATIENCE, Reporter, START_PATIENCE } from '../relays/attempts.js';
import { request } from '../relays/request.js';

/** Maximum bytes of a playlist: some 100 hours of film. */
const MAX_PLAYLIST = 16 << 20;

/** Bytes of one request, which a browser buffers however slowly they are read. */
const MAX_REQUEST = 4 << 20;

/** The path at the end of an address. */
const PATH = /[0-9a-f]{64}(\.\w+|\/[\w.-]+)?(?=$|\?)/;

/**
 * Requests a playlist. Of anything else only the type is read.
 * @type {(url: string, options: RequestOptions, limit: number | undefined) => Promise<Document>}
 */
export async function requestPlaylist(url, options, limit) {
    const answer = await request(url, limit ? { ...options, range: { start: 0, end: limit } } : { ...options, cache: 'default' });
    const type = answer.headers.get('content-type') ?? '';
    const path = PATH.exec(answer.url)?.[0] ?? '';
    if (/mpegurl/i.test(type)) return { path, type, text: new TextDecoder().decode(await answer.bytes(MAX_PLAYLIST)) };

    answer.cancel();
    return { path, type, text: '' };
}

export class PlainLoader {
    isDirect = true;
    /** Relays that lack the film, while another has it. @type {Set<Relay>} */
    lacking = new Set();

    /** @param {Relays} relays @param {Observer} observer */
    constructor(relays, observer) {
        this.relays = relays;
        this.reporter = new Reporter(observer);
    }

    /** @type {(signal: AbortSignal) => Attempts} */
    attempts(signal) {
        const isKnownToExist = this.relays.arePartners || this.reporter.relay;
        return new Attempts(this, isKnownToExist ? PLAY_PATIENCE : START_PATIENCE, signal);
    }

    /** @type {Loader['address']} */
    async address(path) {
        const relay = await this.relays.next(undefined, this.lacking);
        if (!relay) throw new NsnError('unreachable', 'no relay is known');

        this.reporter.reportRelay(relay);
        return contentUrl(relay, path);
    }

    /** @type {Loader['playlist']} */
    async playlist(path, signal, limit) {
        const { pool } = this.relays;
        const attempts = this.attempts(signal);
        const playlist = await attempts.run((relay) => requestPlaylist(contentUrl(relay, path), { signal, timeout: pool.timeout() }, limit));
        this.lacking = attempts.without;
        return playlist;
    }

    /** The length of a file. @type {(path: string, signal: AbortSignal) => Promise<number>} */
    size(path, signal) {
        return this.attempts(signal).run(async (relay) => {
            const { answer, size } = await this.open(relay, { path, start: 0, end: 1 }, signal);
            await answer.bytes(1);
            return size;
        });
    }

    /** Goes on within the range when a relay fails. @type {Loader['read']} */
    async *read({ path, start, end }, signal, onTransfer) {
        const attempts = this.attempts(signal);
        while (start < end) {
            const relay = await attempts.next();
            const hasChanged = this.relays.watchChange();
            let response;
            try {
                response = await this.open(relay, { path, start, end: Math.min(end, start + MAX_REQUEST) }, signal);
                end = Math.min(end, response.size);

                for (const limit = Math.min(end, start + MAX_REQUEST); start < limit; ) {
                    const bytes = await response.answer.read();
                    if (!bytes || start + bytes.length > limit) throw new NsnError('unreachable', 'the answer has another length');
                    start += bytes.length;
                    attempts.succeed(relay);
                    this.reporter.reportDelivery(relay);
                    onTransfer?.(bytes.length);
                    yield bytes;
                    if (hasChanged()) break;
                }
            } catch (error) {
                attempts.fail(relay, error);
            } finally {
                response?.answer.cancel();
            }
        }
    }

    /**
     * Requests a range. Returns the answer, and the length of the whole file.
     * @type {(relay: Relay, range: ByteRange, signal: AbortSignal) => Promise<{ answer: import('../relays/request.js').Answer, size: number }>}
     */
    async open(relay, range, signal) {
        const { relays } = this;
        const answer = await request(contentUrl(relay, range.path), { range, signal, timeout: relays.pool.timeout() });
        const size = Number(answer.headers.get('content-range')?.split('/')[1]);
        if (Number.isNaN(size)) {
            answer.cancel();
            throw new NsnError('range', 'the relay does not serve ranges');
        }

        // A full or drained relay would redirect each further request too.
        if (relays.pool.relays.some((other) => other !== relay && answer.url.startsWith(contentUrl(other, '')))) void relays.fail(relay);
        return { answer, size };
    }
}

/** @type {(relay: Relay, path: string) => string} */
export const contentUrl = (relay, path) => `${relay.url}/v1/content/${path}`;
