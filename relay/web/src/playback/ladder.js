/**
 * Chooses the quality of a live stream. It has no clock and no I/O; times are seconds, and rates bit/s.
 *
 * A stream arrives no faster than it is made. So the ladder steps down when parts arrive more slowly than they play, and steps up
 * after a trial: a short download beside the stream, which goes on meanwhile.
 * @import { Format } from '../loaders/fragments.js'
 * @typedef {Format & { isMissing: boolean, isPlayable: boolean }} Quality
 * @typedef {{ length: number, seconds: number }} Arrival Bytes, and the time for which they were awaited.
 */

/** Part of the line's rate that a quality may need when it is chosen. */
const SHARE = 0.85;

/** Buffer from which a slow line is no reason to step down. */
const SAFE_BUFFER = 8;

/** Time of waiting for data over which the line is measured, and the age at which an arrival is forgotten. */
const WINDOW = 0.6;
const MAX_AGE = 4;

/** Part of a quality's rate from which a line nearly carries it, and the time over which such a line is measured. */
const NEAR_MISS = 0.75;
const LONG_WINDOW = 3;

/** Time over which the rate of a quality is averaged. */
const AVERAGING = 10;

/** Time between two trials, and the same after a step up that has not lasted for that time. */
const TRIAL_PAUSE = 8;
const LONG_PAUSE = 20;

/** Least duration of a trial's round, and the growth of the rate with which another round follows. */
const ROUND = 0.2;
const MIN_GROWTH = 1.4;

/** The name by which a viewer chooses a quality, as in `--qualities`. @type {(format: Format) => string} */
const nameOf = ({ side }) => (side === 0 ? 'sound' : String(side));

/**
 * The rate of the newest arrivals that took `duration`; unset if all took less. The longest wait is left out, since one gap is
 * no slow line.
 * @type {(arrivals: Arrival[], duration: number) => number | undefined}
 */
function recentRate(arrivals, duration) {
    const sum = { length: 0, seconds: 0 };
    let longest = { length: 0, seconds: 0 };
    for (const arrival of [...arrivals].reverse()) {
        const counted = arrival.seconds > longest.seconds ? longest : arrival;
        if (counted === longest) longest = arrival;
        sum.length += counted.length;
        sum.seconds += counted.seconds;
        if (sum.seconds >= duration) return (8 * sum.length) / sum.seconds;
    }
    return undefined;
}

/** Measures a line in rounds, until slow start no longer raises the rate. A longer download would delay the stream. */
export class Trial {
    /** The last complete round, and the present one. */
    last = { length: 0, seconds: 0 };
    round = { length: 0, seconds: 0 };
    isDone = false;

    /** @param {number} roundTrip @param {number} now When its first bytes have arrived. */
    constructor(roundTrip, now) {
        this.duration = Math.max(ROUND, roundTrip);
        this.roundStart = now;
    }

    /** @returns {number} */
    get rate() {
        const seconds = this.last.seconds + this.round.seconds;
        return seconds > 0 ? (8 * (this.last.length + this.round.length)) / seconds : Infinity;
    }

    /** @type {(length: number, now: number) => void} */
    add(length, now) {
        const { last, round } = this;
        round.length += length;
        round.seconds = now - this.roundStart;
        if (round.seconds < this.duration) return;

        this.isDone ||= round.length * last.seconds < MIN_GROWTH * last.length * round.seconds;
        this.last = round;
        this.round = { length: 0, seconds: 0 };
        this.roundStart = now;
    }
}

export class Ladder {
    /** By number, the best first; empty until the show is known. @type {Quality[]} */
    qualities = [];
    /** Name of the quality that the viewer has chosen. Any other text leaves the choice to the line. */
    choice = '';
    /** Number of the best quality that the line carries. */
    limit = 0;
    /** @type {(Arrival & { at: number })[]} */
    arrivals = [];
    /** The running trial. The stream shares the line with it. @type {Trial | undefined} */
    trial;
    trialAt = 0;
    raisedAt = -Infinity;

    /** The names that a viewer can choose from; empty if there is only one quality. @returns {string[]} */
    get names() {
        return this.qualities.length > 1 ? this.qualities.map(nameOf) : [];
    }

    /** Number of the chosen quality; -1 if there is none. @returns {number} */
    get chosen() {
        return this.names.indexOf(this.choice);
    }

    /** Number of the quality to load. @returns {number} */
    get wanted() {
        if (this.has(this.chosen)) return this.chosen;

        const available = [...this.qualities.keys()].filter((number) => this.has(number));
        return available.find((number) => number >= this.limit) ?? available.at(-1) ?? 0;
    }

    /** @type {(number: number) => boolean} */
    has(number) {
        const quality = this.qualities[number];
        return quality !== undefined && quality.isPlayable && !quality.isMissing;
    }

    /** @type {(number: number) => boolean} */
    isSoundAlone(number) {
        return number > 0 && this.qualities[number]?.side === 0;
    }

    /** @type {(number: number) => number} */
    bitRate(number) {
        return this.qualities[number]?.bitRate ?? 0;
    }

    /** @type {(formats: Format[]) => void} */
    describe(formats) {
        this.qualities = formats.map((format) => ({ ...format, isMissing: false, isPlayable: true }));
    }

    /** @type {(number: number, facts: Partial<Quality>) => void} */
    update(number, facts) {
        Object.assign(this.qualities[number] ?? {}, facts);
    }

    /** Notes the length and the duration of a part. @type {(number: number, part: { length: number, seconds: number }) => void} */
    notePart(number, { length, seconds }) {
        const bitRate = (this.bitRate(number) * AVERAGING + 8 * length) / (AVERAGING + seconds);
        if (seconds >= 0 && seconds < AVERAGING) this.update(number, { bitRate });
    }

    /** Notes data of a quality, and steps down if it comes too slowly. @type {(number: number, arrival: Arrival, buffered: number, now: number) => void} */
    arrive(number, arrival, buffered, now) {
        if (this.qualities.length < 2) return;
        if (this.trial) return this.trial.add(arrival.length, now);

        this.arrivals.push({ ...arrival, at: now });
        while ((this.arrivals[0]?.at ?? now) < now - MAX_AGE) this.arrivals.shift();
        const rate = recentRate(this.arrivals, WINDOW);
        if (rate === undefined || rate >= this.bitRate(number) || buffered > SAFE_BUFFER) return;

        // The window may begin before the line fell.
        let limit = this.best(SHARE * Math.min(rate, recentRate(this.arrivals, WINDOW / 2) ?? rate));
        if (this.isSoundAlone(limit) && this.mayCarry(limit - 1, number)) limit--;
        if (limit <= this.limit) return;

        this.limit = limit;
        this.trialAt = now + (now < this.raisedAt + LONG_PAUSE ? LONG_PAUSE : TRIAL_PAUSE);
        this.update(limit, { isMissing: false });
    }

    /**
     * Whether the smallest pictures get a chance before sound alone. Their rate varies, so a near miss has to last.
     * @type {(smallest: number, present: number) => boolean}
     */
    mayCarry(smallest, present) {
        const needed = this.bitRate(smallest);
        const lasting = present === smallest ? recentRate(this.arrivals, LONG_WINDOW) : undefined;
        return (recentRate(this.arrivals, WINDOW) ?? 0) >= NEAR_MISS * needed && (lasting ?? needed) >= needed;
    }

    /** Number of the best quality within a rate, or else of the smallest. @type {(rate: number) => number} */
    best(rate) {
        const number = this.qualities.findIndex(({ bitRate }) => bitRate <= rate);
        return number < 0 ? this.qualities.length - 1 : number;
    }

    /** Whether it is time to look for a better quality, or for a missing one. @type {(now: number) => boolean} */
    isTrialDue(now) {
        if (now < this.trialAt) return false;
        if (this.chosen >= 0) return !this.has(this.chosen);
        return this.wanted !== this.limit || this.mayRise(now);
    }

    /** Whether a trial could succeed. On a line that the stream keeps busy, it would only cause a stall. @type {(now: number) => boolean} */
    mayRise(now) {
        const rate = recentRate(this.arrivals.filter(({ at }) => at > now - MAX_AGE), WINDOW);
        return this.limit > 0 && (rate ?? Infinity) >= NEAR_MISS * this.bitRate(this.limit - 1);
    }

    /** Steps up to what the line has carried in a trial; the rate is 0 if that has failed. @type {(rate: number, now: number) => void} */
    endTrial(rate, now) {
        this.trial = undefined;
        this.trialAt = Math.max(this.trialAt, now + TRIAL_PAUSE);

        const limit = this.best(SHARE * rate);
        if (limit >= this.limit) return;
        this.limit = limit;
        this.raisedAt = now;
        this.arrivals = [];
    }
}
