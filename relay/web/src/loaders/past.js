/**
 * The loader of what a running stream has sent earlier. It asks only for the heads that cover the wanted parts, so the length of
 * a show costs no time and no memory.
 * @import { Relay } from '../relays/pool.js'
 * @import { Answer, Octets } from '../relays/request.js'
 * @import { Head, PastHead, Place } from './head.js'
 * @import { LiveLoader, LivePart, Order } from './live.js'
 * @typedef {{ head: Head, from: number }} Start A part, and a head that lists it.
 */
import { NsnError } from '../error.js';
import { Attempts, START_PATIENCE } from '../relays/attempts.js';
import { request } from '../relays/request.js';
import { childOf } from '../tasks.js';
import { ByteReader } from './bytes.js';
import { liveUrl, pastHead, secondsOf } from './head.js';
import { isMissing, PART_TIMEOUT } from './live.js';

/** Maximum number of parts in one request. */
const BATCH = 16;

/** Seconds after the wanted time from which a head's start means a gap. */
const MIN_GAP = 1;

/** @type {(head: Head, number: number) => Head['parts']} */
const partsFrom = ({ parts, first }, number) => parts.slice(number - first);

/** The last stored key part that begins by `time`; unset if the head has none. @type {(past: PastHead, time: number) => number | undefined} */
function keyBefore({ head, first, time: start }, time) {
    let key;
    for (const [index, { isKey, millis }] of partsFrom(head, first).entries()) {
        if (isKey && (start <= time || index === 0)) key = first + index;
        start += millis / 1000;
    }
    return key;
}

export class PastLoader {
    /** The init segments by quality. @type {Map<number, Octets>} */
    inits = new Map();

    /** @param {LiveLoader} live @param {number} stream */
    constructor(live, stream) {
        this.live = live;
        this.stream = stream;
    }

    /** @type {(relay: Relay, quality: number, place: Place, signal: AbortSignal) => Promise<PastHead>} */
    head(relay, quality, place, signal) {
        return pastHead(relay, this.live.channel, { quality, stream: this.stream, place }, signal);
    }

    /** The time up to which the stream is stored, in seconds. @type {(relay: Relay, signal: AbortSignal) => Promise<number>} */
    async end(relay, signal) {
        const { head, first, time } = await this.head(relay, 0, { time: Infinity }, signal);
        return time + secondsOf(partsFrom(head, first));
    }

    /**
     * Where to begin for a place: at its part, or at the keyframe before its time. Only the first quality skips a gap, since it
     * may have what a further one lacks.
     * @type {(relay: Relay, quality: number, place: Place, signal: AbortSignal) => Promise<Start>}
     */
    async locate(relay, quality, place, signal) {
        const past = await this.head(relay, quality, place, signal);
        const { head, first } = past;
        const isGap = 'from' in place ? first > place.from : past.time > place.time + MIN_GAP;
        if (isGap && quality > 0) throw new NsnError('not_found', 'this quality has a gap');
        if ('from' in place) return { head, from: Math.max(first, place.from) };

        const key = keyBefore(past, place.time);
        if (key !== undefined || first === 0) return { head, from: key ?? first };

        const earlier = await this.head(relay, quality, { from: first - 1 }, signal);
        const earlierKey = keyBefore(earlier, place.time);
        return earlierKey === undefined ? { head, from: first } : { head: earlier.head, from: earlierKey };
    }

    /**
     * Some parts from a place on, at least one. It rejects with `not_found` if the relay in use lacks a further quality, or if
     * all relays lack the first one.
     * @type {(place: Place, signal: AbortSignal, order: Order) => AsyncGenerator<LivePart, void>}
     */
    async *read(place, signal, order) {
        const attempts = new Attempts(this.live, Infinity, signal);
        /** Why a relay that answers does not deliver. @type {NsnError | undefined} */
        let refusal;
        for (;;) {
            const relay = await attempts.next().catch((error) => Promise.reject(refusal ?? error));
            const connection = childOf(signal);
            try {
                const start = await this.locate(relay, order.quality, place, signal);
                for await (const part of this.receive(relay, start, order, connection.signal)) {
                    place = { from: part.number + 1 };
                    attempts.succeed(relay);
                    this.live.reporter.reportDelivery(relay);
                    yield part;
                }
                return;
            } catch (error) {
                if (isMissing(error) && order.quality > 0) throw error;
                if (isMissing(error)) attempts.without.add(relay);
                else attempts.fail(relay, error);
                if (!attempts.without.has(relay)) continue;

                // After a refusal, it does not wait for ever for relays that do not answer.
                refusal = NsnError.from(error);
                attempts.patience = START_PATIENCE;
            } finally {
                connection.abort();
            }
        }
    }

    /** The parts of one response. @type {(relay: Relay, start: Start, order: Order, signal: AbortSignal) => AsyncGenerator<LivePart, void>} */
    async *receive(relay, { head, from }, { quality, onInit, onData }, signal) {
        const entries = partsFrom(head, from).slice(0, BATCH);
        const name = `${from}-${from + entries.length - 1}`;
        const [init, answer] = await Promise.all([this.init(relay, quality, head, signal), this.open(relay, quality, name, signal)]);
        onInit?.(init);

        const deadline = { waited: PART_TIMEOUT };
        void this.live.watch(relay, answer, deadline);

        const reader = new ByteReader(answer, onData);
        for (const [index, entry] of entries.entries()) {
            const began = performance.now();
            const bytes = await reader.read(entry.length);
            this.live.check?.(bytes, entry);
            deadline.waited = answer.waited + PART_TIMEOUT;
            yield { init, bytes, number: from + index, transfer: (performance.now() - began) / 1000 };
        }
    }

    /** @type {(relay: Relay, quality: number, head: Head, signal: AbortSignal) => Promise<Octets>} */
    async init(relay, quality, head, signal) {
        const init = this.inits.get(quality) ?? (await (await this.open(relay, quality, 'init', signal)).bytes(head.init.length));
        this.live.check?.(init, head.init);
        this.inits.set(quality, init);
        return init;
    }

    /** Requests the init segment or parts. @type {(relay: Relay, quality: number, name: string, signal: AbortSignal) => Promise<Answer>} */
    open(relay, quality, name, signal) {
        const { channel, relays } = this.live;
        return request(`${liveUrl(relay, channel, quality)}/${this.stream}/${name}.mp4`, { signal, timeout: relays.pool.timeout() });
    }
}
