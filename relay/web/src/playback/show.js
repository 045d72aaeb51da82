/**
 * What a player knows of one stream beside its parts: its qualities, and how far its past reaches. It outlasts media sources.
 * @import { Head } from '../loaders/head.js'
 * @import { LiveLoader } from '../loaders/live.js'
 * @import { Start } from '../loaders/past.js'
 * @import { Relay } from '../relays/pool.js'
 */
import { furtherFormats, sideOf } from '../loaders/fragments.js';
import { bitRateOf } from '../loaders/head.js';
import { isMissing } from '../loaders/live.js';
import { PastLoader } from '../loaders/past.js';
import { now, sleep } from '../tasks.js';
import { Ladder, Trial } from './ladder.js';

/** Seconds between two requests for the state of a stream that the player does not receive live. */
export const POLL = 3;

/** Longest time between two requests for a past that was not found, in seconds. */
const MAX_BACKOFF = 120;

/** Number of parts that a trial loads at most. */
const TRIAL_PARTS = 4;

export class Show {
    ladder = new Ladder();
    /** Whether a viewer can go to any time; unset until a relay has answered. @type {boolean | undefined} */
    hasPast;
    /** The newest time of the stream that is known, and since when. */
    newest = { time: 0, at: Infinity };

    /** @param {LiveLoader} loader @param {Head} head */
    constructor(loader, head) {
        this.loader = loader;
        this.head = head;
        this.past = new PastLoader(loader, head.stream);
    }

    /** The newest head of the channel, unless another stream has begun. @returns {Head | undefined} */
    get current() {
        const { head } = this.loader;
        return head?.stream === this.head.stream ? head : undefined;
    }

    /** @returns {boolean} */
    get isOver() {
        return this.current?.isEnded ?? true;
    }

    /** The time that the stream has probably reached, in seconds. @returns {number} */
    get edge() {
        const { time, at } = this.newest;
        return time + (this.isOver ? 0 : Math.max(0, Math.min(now() - at, POLL)));
    }

    /** Notes a time that the stream has reached. @type {(time: number) => void} */
    reach(time) {
        if (time > this.newest.time) this.newest = { time, at: now() };
    }

    /** Reads the qualities from the first init segment. @type {(init: Uint8Array) => void} */
    describe(init) {
        if (this.ladder.qualities.length > 0) return;

        // The head of a stream that has just begun says little about its rate.
        const further = furtherFormats(init);
        const bitRate = bitRateOf(this.head) || (further[0]?.bitRate ?? 0);
        this.ladder.describe([{ side: sideOf(init), bitRate }, ...further]);
    }

    /** Asks the relay in use how far the past reaches. @type {(signal: AbortSignal) => Promise<void>} */
    async measurePast(signal) {
        const { relay } = this.loader.reporter;
        const end = relay && (await this.past.end(relay, signal).catch(() => undefined));
        this.hasPast ||= end !== undefined;
        this.reach(end ?? 0);
    }

    /** Asks for the past whenever none is known. A new stream has none yet, and another relay may have it. @type {(signal: AbortSignal) => Promise<void>} */
    async findPast(signal) {
        for (let pause = POLL; !signal.aborted; pause = Math.min(2 * pause, MAX_BACKOFF)) {
            if (!this.hasPast) await this.measurePast(signal);
            await sleep(1000 * pause, signal);
        }
    }

    /**
     * Learns which qualities the relay in use has, and what the line carries.
     * @param {number | undefined} from The next part of a player in the past.
     * @param {AbortSignal} signal
     * @returns {Promise<void>}
     */
    async tryQualities(from, signal) {
        const { ladder } = this;
        const { relay } = this.loader.reporter;
        if (!relay) return;

        let rate = 0;
        try {
            const numbers = [...ladder.qualities.keys()].filter((number) => number < ladder.limit || !ladder.has(number));
            const starts = await Promise.all(numbers.map((number) => this.inspect(relay, number, from, signal)));
            const best = starts[numbers.indexOf(0)];
            if (best && ladder.wanted > 0 && ladder.mayRise(now())) rate = await this.measureLine(relay, best, signal);
        } catch {
            // The loader of the stream deals with a relay that fails.
        }
        ladder.endTrial(rate, now());
    }

    /**
     * Notes whether a relay has a quality, and its rate. Returns parts for a trial.
     * @type {(relay: Relay, quality: number, from: number | undefined, signal: AbortSignal) => Promise<Start | undefined>}
     */
    async inspect(relay, quality, from, signal) {
        try {
            const stored = from === undefined ? undefined : await this.past.locate(relay, quality, { from }, signal);
            const head = stored?.head ?? (await this.loader.headOf({ relay, head: this.head }, quality, signal));
            this.ladder.update(quality, { isMissing: false, bitRate: bitRateOf(head) });
            return { head, from: Math.max(head.first, Math.min(from ?? Infinity, head.end - TRIAL_PARTS)) };
        } catch (error) {
            if (quality === 0 || !isMissing(error)) throw error;
            this.ladder.update(quality, { isMissing: true });
            return undefined;
        }
    }

    /** The rate at which parts of the first quality arrive, in bit/s. @type {(relay: Relay, start: Start, signal: AbortSignal) => Promise<number>} */
    async measureLine(relay, { head, from }, signal) {
        const began = now();
        const answer = await this.past.open(relay, 0, `${from}-${Math.min(from + TRIAL_PARTS, head.end) - 1}`, signal);
        const trial = (this.ladder.trial = new Trial(now() - began, now()));
        for (let bytes; !trial.isDone && (bytes = await answer.read()); ) trial.add(bytes.length, now());
        answer.cancel();
        return trial.rate;
    }
}
