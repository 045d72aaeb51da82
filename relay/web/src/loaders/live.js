/**
 * The loader of live streams. It reads an endless response, so no round trip limits it, and goes on with the next part at
 * another relay when one fails.
 * @import { Observer } from '../relays/attempts.js'
 * @import { Relay } from '../relays/pool.js'
 * @import { Relays } from '../relays/relays.js'
 * @import { Answer, Octets } from '../relays/request.js'
 * @import { OnData } from './bytes.js'
 * @import { Part } from './fragments.js'
 * @import { Channel, Entry, Head } from './head.js'
 *
 * @typedef {{ relay: Relay, head: Head }} Offer A head, and the relay that has it.
 * @typedef {Part & { init: Octets }} LivePart
 *
 * @typedef {object} Order What a reader wants of a stream.
 * @property {number} quality
 * @property {number | undefined} [from] Number of the first part.
 * @property {(init: Octets) => void} [onInit] Gets the init segment before the first part has arrived.
 * @property {OnData} [onData]
 */
import { NsnError } from '../error.js';
import { Attempts, Reporter } from '../relays/attempts.js';
import { request } from '../relays/request.js';
import { childOf, sleep } from '../tasks.js';
import { ByteReader } from './bytes.js';
import { readParts } from './fragments.js';
import { liveUrl, nextHead } from './head.js';

/** Milliseconds without a head after which a stream has ended. */
const STREAM_TIMEOUT = 120_000;

/** Milliseconds without data after which the relay is checked, and after which the response is given up. */
const SILENCE = 1000;
const TIMEOUT = 8000;

/** Milliseconds within which a part has to arrive, however steadily its bytes do. */
export const PART_TIMEOUT = 20_000;

/** Milliseconds between two looks at a response, and between two rounds over the relays. */
const LOOK = 200;

/** Milliseconds of stream that a player should get at once, and how much it may load for that. */
const MIN_BACKLOG = 900;
const MAX_BACKLOG = 3000;

/** The number of the key part to begin with; unset if the head has none. @type {(head: Head) => number | undefined} */
export function startOf({ first, parts }) {
    let start;
    let millis = 0;
    for (const [index, part] of [...parts.entries()].reverse()) {
        millis += part.millis;
        if (part.isKey && (start === undefined || millis <= MAX_BACKLOG)) start = first + index;
        if (part.isKey && millis >= MIN_BACKLOG) break;
    }
    return start;
}

/** Whether a relay lacks what was asked for, and does not withhold it. @type {(error: unknown) => boolean} */
export const isMissing = (error) => error instanceof NsnError && error.code === 'not_found' && !error.isWithheld;

export class LiveLoader {
    /** The newest head that {@link find} has returned. @type {Head | undefined} */
    head;
    /** Throws unless bytes have the id that a head lists; unset without verification. @type {((bytes: Octets, entry: Entry | undefined) => void) | undefined} */
    check;

    /** @param {Relays} relays @param {Channel} channel @param {Observer} observer */
    constructor(relays, channel, observer) {
        this.relays = relays;
        this.channel = channel;
        this.reporter = new Reporter(observer);
    }

    /** The address of the stream for other players. @type {(relay: Relay, extension: string) => string} */
    address(relay, extension) {
        return `${liveUrl(relay, this.channel, 0)}.${extension}`;
    }

    /**
     * Asks one relay after the other for a newer head. Unset if none has one; rejects if none answers.
     * @type {(signal: AbortSignal, after?: number) => Promise<Offer | undefined>}
     */
    async find(signal, after = this.head?.time ?? 0) {
        // An offline channel is not searched at partners, which would have no other answer.
        const isOneEnough = this.relays.arePartners && this.head?.isEnded !== false;
        const attempts = new Attempts(this, Infinity, signal);
        let hasAnswer = false;

        for (let relay; (relay = await this.relays.next(signal, attempts.without)); attempts.without.add(relay)) {
            try {
                const head = await nextHead(relay, this.channel, { quality: 0, after }, signal);
                if (head?.isEnded) this.reporter.endOutage();
                if (head) return { relay, head: (this.head = head) };
                hasAnswer = true;
                this.reporter.endOutage();
                if (isOneEnough) break;
            } catch (error) {
                attempts.fail(relay, error);
                if (hasAnswer) this.reporter.endOutage();
            }
        }
        if (!hasAnswer) throw attempts.error ?? new NsnError('unreachable', 'no relay is known');
        return undefined;
    }

    /**
     * The parts of a stream to its end, by default from a recent keyframe on. Parts that no relay has are left out. It rejects
     * with `not_found` if the relay in use lacks a further quality.
     * @type {(first: Offer, signal: AbortSignal, order?: Order) => AsyncGenerator<LivePart, void>}
     */
    async *read(first, signal, order = { quality: 0 }) {
        const attempts = new Attempts(this, Infinity, signal);
        let next = order.from;
        /** @type {Offer | undefined} */
        let offer = first;

        for (; offer?.head.stream === first.head.stream && !offer.head.isEnded; offer = await this.findAgain(signal)) {
            const { relay } = offer;
            const connection = childOf(signal);
            const hasChanged = this.relays.watchChange();
            try {
                const head = order.quality === 0 ? offer.head : await this.headOf(offer, order.quality, signal);
                const from = (next ??= startOf(head));
                for await (const part of this.receive({ relay, head }, { ...order, from }, connection.signal)) {
                    if (part.number < (next ?? 0)) continue;
                    next = part.number + 1;
                    attempts.succeed(relay);
                    this.reporter.reportDelivery(relay);
                    yield part;
                    // A much nearer relay was found.
                    if (this.relays.arePartners && hasChanged()) break;
                }
                if (next === from && head.end > (from ?? Infinity)) throw new NsnError('unreachable', 'the relay does not send the stream');
            } catch (error) {
                if (order.quality > 0 && isMissing(error)) throw error;
                attempts.fail(relay, error);
                // A relay with a head must have its stream.
                if (attempts.without.delete(relay)) void this.relays.fail(relay);
            } finally {
                connection.abort();
            }
        }
    }

    /** The newest head of one quality of an offered stream. @type {(offer: Offer, quality: number, signal: AbortSignal) => Promise<Head>} */
    async headOf({ relay, head: { stream } }, quality, signal) {
        const head = await nextHead(relay, this.channel, { quality, after: 0 }, signal);
        if (head?.stream !== stream) throw new NsnError('not_found', 'the relay does not have this quality');
        return head;
    }

    /** The next head of a stream that has broken off; unset if none comes. @type {(signal: AbortSignal, after?: number) => Promise<Offer | undefined>} */
    async findAgain(signal, after) {
        for (const end = performance.now() + STREAM_TIMEOUT; performance.now() < end; await sleep(LOOK, signal)) {
            try {
                const offer = await this.find(signal, after);
                if (offer || this.head?.isEnded) return offer;
            } catch (error) {
                if (signal.aborted || NsnError.from(error).code === 'not_found') throw error;
            }
        }
        return undefined;
    }

    /**
     * The parts of one response.
     * @param {Offer} offer With a head of the quality.
     * @param {Order} order
     * @param {AbortSignal} signal
     * @returns {AsyncGenerator<LivePart, void>}
     */
    async *receive({ relay, head }, { quality, from, onInit, onData }, signal) {
        const query = new URLSearchParams({ stream: String(head.stream) });
        if (from !== undefined) query.set('from', String(from));
        // With this, a busy relay does not redirect. A verified stream has to come from the relay of its heads.
        if (this.channel.key) query.set('via', '1');

        const answer = await request(`${liveUrl(relay, this.channel, quality)}.mp4?${query}`, { signal, timeout: TIMEOUT });
        const deadline = { waited: PART_TIMEOUT };
        void this.watch(relay, answer, deadline);

        // Released relays ignore `from`, and begin at their newest keyframe. That is almost always the one in the head.
        const newestKey = head.parts.map(({ isKey }) => isKey).lastIndexOf(true);
        const first = Number(answer.headers.get('nsn-first-part') ?? (newestKey < 0 ? head.end : head.first + newestKey));
        try {
            const reader = new ByteReader(answer, onData);
            const init = await reader.read(head.init.length);
            this.check?.(init, head.init);
            onInit?.(init);

            for await (const part of readParts(reader, first)) {
                deadline.waited = answer.waited + PART_TIMEOUT;
                yield { ...part, init };
            }
        } catch (error) {
            // The sender may pause, which is no fault of the relay.
            if (!answer.hasTimedOut) throw error;
        }
    }

    /**
     * Ends a response at the deadline of its next part, or as soon as its relay is known to be the cause of a silence.
     * @type {(relay: Relay, answer: Answer, deadline: { waited: number }) => Promise<void>}
     */
    async watch(relay, answer, deadline) {
        const { controller } = answer;
        for (let silence = 0; !controller.signal.aborted; ) {
            const { received } = answer;
            await sleep(LOOK, controller.signal);
            if (answer.waited > deadline.waited) controller.abort(new NsnError('unreachable', 'the stream arrives too slowly'));
            silence = answer.received === received ? silence + LOOK : 0;
            if (silence < SILENCE || !this.relays.hasSeveral) continue;

            silence = 0;
            const isLost = (await this.relays.isLost(relay)) && answer.received === received;
            if (isLost) controller.abort(new NsnError('unreachable', 'the relay does not answer'));
        }
    }
}
