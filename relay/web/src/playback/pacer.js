/**
 * Chooses how far behind the newest part a live stream plays, and at what speed. It has no clock and no I/O; times are seconds.
 *
 * The distance is measured from the live edge: the time that the stream would have reached if it arrived evenly. Its target is one
 * part, since the buffer grows in such steps, plus a reserve for late parts.
 */

/** Duration of a part. */
const PART = 0.6;

export const MIN_RESERVE = 0.25;
export const MAX_RESERVE = 6;

/** What a stall adds to the reserve at least, and at most beyond its own length. The next gap may meet a shorter buffer. */
const MIN_GROWTH = 0.1;
const MAX_MARGIN = 0.8;

/** Time after a stall within which the late parts arrive, and so show how late they were. */
const LEARNING_TIME = 8;

/** Period after which half of the reserve that it has not needed is given up, and the share that counts as needed anyway. */
const SHRINK_PERIOD = 60;
const KEPT_SHARE = 0.2;

/** Time over which the earliest arrival marks the live edge. */
const EDGE_WINDOW = 10;

/** Change of speed with which the distance is corrected, and the error from which that begins. */
const CORRECTION = 0.05;
const TOLERANCE = 0.1;

/** Error from which the player jumps: at its start, and later. */
const FIRST_JUMP = 0.5;
const JUMP = 1.5;

/** Time after a start or a jump in which waiting is no stall, and in which no further jump follows. */
const SETTLING_TIME = 2;
const JUMP_PAUSE = 5;

/** Time that the line has lost against the stream, from which it is too slow, and from which parts are left out. */
const SLOW_LAG = 3;
const MAX_LAG = 12;

/** What one part adds to that at most, since an outage is no slow line. */
const MAX_LAG_STEP = 1;

export class Pacer {
    reserve = MIN_RESERVE;
    speed = 1;
    /** Time in the stream up to which it has arrived. */
    end = NaN;
    /** Recent arrivals, with the stream's time minus the clock's. @type {{ at: number, offset: number }[]} */
    arrivals = [];
    /** The last stall: reserve and distance before it, and its end. @type {{ reserve: number, distance: number, time: number, at: number } | undefined} */
    stall;
    isStalled = false;
    /** The period of {@link shrink}, and the least buffer in it. */
    period = { since: 0, least: 0 };
    lag = 0;
    isStarting = true;
    jumpedAt = -Infinity;
    settledAt = 0;

    /** Whether the line carries less than the stream needs. @returns {boolean} */
    get isLineSlow() {
        return this.lag >= SLOW_LAG;
    }

    /** Whether the response is so late that a new one should replace it. @returns {boolean} */
    get isTooLate() {
        return this.lag >= MAX_LAG;
    }

    /** Begins anew at the live edge, with what was learnt about the line. @type {() => void} */
    restart() {
        const { reserve, lag } = this;
        Object.assign(this, new Pacer(), { reserve, lag: Math.min(lag, SLOW_LAG + MAX_LAG_STEP) });
    }

    /** Notes a change of the quality. The new one has its own edge, and a stall on the way says nothing about it. @type {(now: number) => void} */
    change(now) {
        this.arrivals = [];
        this.lag = 0;
        this.rest(now);
    }

    /** Notes a part: the time at which it ends, and how long it took to arrive. @type {(part: { end: number, transfer: number }, now: number) => void} */
    arrive({ end, transfer }, now) {
        const duration = end - this.end;
        if (duration > 0) this.lag = Math.max(0, this.lag + Math.min(transfer - duration, MAX_LAG_STEP));
        this.end = end;

        // The sender may have paused, which moves the edge. Late parts restore it.
        const since = this.isStalled ? now : now - EDGE_WINDOW;
        this.arrivals = this.arrivals.filter(({ at, offset }) => at > since && offset > end - now);
        this.arrivals.push({ at: now, offset: end - now });
    }

    /** The distance of a time in the stream from the live edge. @type {(time: number, now: number) => number} */
    distance(time, now) {
        return now + (this.arrivals[0]?.offset ?? NaN) - time;
    }

    /** The time in the stream that a player should be at. @type {(now: number) => number} */
    target(now) {
        return Math.min(this.distance(0, now) - PART, this.end) - this.reserve;
    }

    /** Whether only a jump would bring a player to its target. @type {(time: number, now: number) => boolean} */
    isFar(time, now) {
        return this.target(now) > time + JUMP;
    }

    /** Notes that the player pauses, jumps, or stays behind on purpose. @type {(now: number) => void} */
    rest(now) {
        this.speed = 1;
        this.stall = undefined;
        this.isStalled = false;
        this.settledAt = now + SETTLING_TIME;
    }

    /**
     * Sets the speed for a running player. Returns the time to jump to, if any.
     * @type {(player: { time: number, isWaiting: boolean }, now: number) => number | undefined}
     */
    steer({ time, isWaiting }, now) {
        const { isStarting } = this;
        this.isStarting = false;
        if (isStarting) this.rest(now);

        // With data in the buffer, a player waits for its decoder, which no reserve helps.
        const isStalled = isWaiting && (this.isStalled || this.end - time < PART);
        if (isStalled && now >= this.settledAt) this.noteStall(time, now);
        this.isStalled = isStalled;
        if (isStalled) return undefined;

        this.grow(now);
        this.shrink(this.end - time, now);

        const isJump = isStarting ? this.target(now) > time + FIRST_JUMP : this.isFar(time, now);
        if (isJump && now >= this.jumpedAt + JUMP_PAUSE) {
            this.jumpedAt = now;
            this.rest(now);
            return this.target(now);
        }

        const error = this.distance(time, now) - PART - this.reserve;
        if (Math.abs(error) > TOLERANCE) this.speed = 1 + Math.sign(error) * CORRECTION;
        else if (error * (this.speed - 1) <= 0) this.speed = 1;
        return undefined;
    }

    /** @type {(time: number, now: number) => void} */
    noteStall(time, now) {
        const before = (this.isStalled && this.stall) || { reserve: this.reserve, distance: this.distance(time, now) };
        this.stall = { ...before, time, at: now };
    }

    /** Keeps the distance that a stall has made, so that the same gap does not stall again. @type {(now: number) => void} */
    grow(now) {
        const { stall } = this;
        if (!stall) return;

        const distance = this.distance(stall.time, stall.at);
        const margin = Math.min(Math.max(0, distance - stall.distance), MAX_MARGIN);
        const needed = Math.max(stall.reserve + MIN_GROWTH, distance - PART + margin);
        // No reserve covers a longer outage, so the viewer does not pay for one.
        const isOutage = distance > PART + MAX_RESERVE;
        this.reserve = isOutage ? stall.reserve : Math.min(needed, MAX_RESERVE);

        this.period = { since: now, least: Infinity };
        if (isOutage || now > stall.at + LEARNING_TIME) this.stall = undefined;
    }

    /** @type {(buffered: number, now: number) => void} */
    shrink(buffered, now) {
        const { period } = this;
        period.least = Math.min(period.least, buffered);
        if (now < period.since + SHRINK_PERIOD) return;

        const unused = period.least - MIN_RESERVE - KEPT_SHARE * (this.reserve - MIN_RESERVE);
        if (unused > 0) this.reserve = Math.max(MIN_RESERVE, this.reserve - unused / 2);
        this.period = { since: now, least: Infinity };
    }
}
