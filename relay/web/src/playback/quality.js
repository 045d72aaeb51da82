/** Chooses the quality of a film by the rate of the connection and by the buffer. No clock and no I/O. */

/** @typedef {{ peak: number, average: number }} Rates Of a quality with its sound, in bit/s. */

/** Seconds of buffer from which it covers the peaks of a quality, and the errors of a measurement. */
const SAFE_BUFFER = 6;

/** Part of the connection's rate that a quality may need: with less buffer than that, and with more. */
const CAUTIOUS_SHARE = 0.8;
const SHARE = 0.95;

/** Milliseconds over which the present rate of a response is measured. */
const WINDOW = 700;

/** Seconds of buffer that should be left when a segment is complete. */
const RESERVE = 2;

/**
 * The qualities that save bits. One with fewer pixels and a higher rate than another helps no viewer.
 * @template {Rates & { side?: number }} T
 * @param {T[]} qualities
 * @returns {T[]}
 */
export const usefulQualities = (qualities) =>
    qualities.filter(({ side = 0, average }) => !qualities.some((other) => (other.side ?? 0) > side && other.average <= average));

/**
 * The best quality that the connection carries, or else the smallest.
 * @template {Rates} T
 * @param {T[]} qualities The best first; not empty.
 * @param {number} rate In bit/s.
 * @param {number} buffered Seconds.
 */
export function chooseQuality(qualities, rate, buffered) {
    /** @param {T} quality */
    const fits = ({ peak, average }) => (buffered < SAFE_BUFFER ? peak < rate * CAUTIOUS_SHARE : average < rate * SHARE);
    return /** @type {T} */ (qualities.find(fits) ?? qualities.at(-1));
}

/**
 * The estimate after a measurement. A slower connection counts at once, a faster one by half.
 * @param {number} estimate
 * @param {number} measured
 */
export const nextEstimate = (estimate, measured) => Math.min(measured, (estimate + measured) / 2);

/**
 * Whether a segment should be given up: its rest would come too late, and a smaller quality sooner.
 * @param {{ missing: number, instead: number }} bits Of its rest, and of all of it in the other quality.
 * @param {number} rate In bit/s.
 * @param {number} buffered Seconds.
 */
export const shouldAbandon = ({ missing, instead }, rate, buffered) => instead < missing && missing / rate > buffered - RESERVE;

/** Measures the rate of one response. Times are milliseconds. */
export class RateMeter {
    bits = 0;

    /** @param {number} began Time of the request. */
    constructor(began) {
        this.began = began;
        /** The bits so far at each arrival, from the last one before the window on. */
        this.arrivals = [{ at: began, bits: 0 }];
    }

    /** @param {number} bytes @param {number} now */
    add(bytes, now) {
        this.bits += 8 * bytes;
        this.arrivals.push({ at: now, bits: this.bits });
        while ((this.arrivals[1]?.at ?? now) <= now - WINDOW) this.arrivals.shift();
    }

    /** Bit/s since the request. @param {number} now */
    mean(now) {
        return (1000 * this.bits) / (now - this.began + 1);
    }

    /** Bit/s within the window; unknown until that has passed. @param {number} now */
    recent(now) {
        const [first] = this.arrivals;
        return first && first.at <= now - WINDOW ? (1000 * (this.bits - first.bits)) / (now - first.at) : undefined;
    }
}

/** Milliseconds of arriving data that suffice for a first estimate. */
export const PROBE_TIME = 300;

/** Measures a connection with one short response. Times are milliseconds. */
export class Probe {
    bits = 0;
    /** The first arrival. The time before it is mostly the round trip. @type {{ at: number, bits: number } | undefined} */
    first;
    /** Time from the first arrival to the last one. */
    duration = 0;

    /** @param {number} began Time of the request. */
    constructor(began) {
        this.began = began;
    }

    /** @type {(bytes: number, now: number) => void} */
    add(bytes, now) {
        this.bits += 8 * bytes;
        this.first ??= { at: now, bits: this.bits };
        this.duration = now - this.first.at;
    }

    /** In bit/s; unset without data. @type {(now: number) => number | undefined} */
    rate(now) {
        const { first, bits } = this;
        if (!first) return undefined;

        // Verified bytes arrive in groups, so the time after the last one counts only if it is long.
        const duration = Math.max(this.duration, (now - first.at) / 2);
        // A fast connection delivers all at once.
        return 1000 * Math.max((bits - first.bits) / (duration + 1), bits / (now - this.began + 1));
    }
}
