/** The choice of a relay by distance, load and failures. It has no clock and no I/O; times are milliseconds. */

/** Time without data after which a request fails. It doubles while no relay delivers, since the viewer's line may be the cause. */
const TIMEOUT = 2500;
const MAX_TIMEOUT = 16_000;

/** The same without a second relay, when giving up early gains little. */
const ONLY_RELAY_TIMEOUT = 6000;

/** Backoff after a first failure, doubled with each further one, and the longest one that a relay can ask for. */
const FIRST_BACKOFF = 500;
const MAX_BACKOFF = 4000;
const MAX_RETRY_AFTER = 10_000;

/** Time for which a relay that has failed or was slow comes after the others. */
const DOUBT_TIME = 60_000;

/** Bytes per ms below which another relay is worth a try, and the time that such a measurement needs. */
const SLOW = 1000;
const MIN_MEASURED = 1000;

/** Factor by which a relay has to be faster than another to count as faster. */
const MIN_SPEEDUP = 1.5;

/** Time by which a relay has to be nearer than the current one. It also needs half of the round-trip time. */
const MIN_GAIN = 40;

/** A relay, and what is known of it. */
export class Relay {
    /** Round-trip time; `Infinity` unless it has answered the last check. */
    rtt = Infinity;
    /** Whether it sends new viewers elsewhere. */
    isBusy = false;
    /** Bytes per ms if it was slow, 0 if it has failed; without effect after `doubtUntil`. */
    rate = 0;
    doubtUntil = 0;
    /** Failures in a row, and when it may be asked again. */
    failures = 0;
    retryAt = 0;

    /** @param {string} url */
    constructor(url) {
        this.url = url;
    }

    /** The rate to expect of it. @type {(now: number) => number} */
    rateAt(now) {
        return now < this.doubtUntil ? this.rate : Infinity;
    }
}

/** @type {(one: Relay, other: Relay, now: number) => boolean} */
const isFaster = (one, other, now) => one.rateAt(now) > MIN_SPEEDUP * other.rateAt(now);

/** @type {(one: Relay, other: Relay) => boolean} */
const isMuchNearer = (one, other) => other.rtt < Infinity && one.rtt <= Math.min(other.rtt / 2, other.rtt - MIN_GAIN);

/** The order of relays: answering, faster, not busy, nearer. @type {(one: Relay, other: Relay, now: number) => boolean} */
function isBetter(one, other, now) {
    if (Number.isFinite(one.rtt) !== Number.isFinite(other.rtt)) return one.rtt < other.rtt;
    if (isFaster(one, other, now)) return true;
    if (isFaster(other, one, now)) return false;
    // Relays that have all failed take turns.
    if (one.rateAt(now) === 0) return one.doubtUntil < other.doubtUntil;
    return one.isBusy === other.isBusy ? one.rtt < other.rtt : other.isBusy;
}

export class Pool {
    /** @type {Relay[]} */
    relays = [];
    /** The relay in use; unset after its failure. @type {Relay | undefined} */
    current;
    /** Failures since any relay has delivered. */
    failures = 0;

    /** Adds relays until it has `limit`, and returns the new ones. @type {(urls: readonly string[], limit?: number) => Relay[]} */
    add(urls, limit = Infinity) {
        const before = this.relays.length;
        for (const text of urls) {
            const url = text.replace(/\/+$/, '');
            if (this.relays.length < limit && !this.relays.some((relay) => relay.url === url)) this.relays.push(new Relay(url));
        }
        return this.relays.slice(before);
    }

    /**
     * The relay to ask now; unset if all are in `without` or in their backoff. A change costs a connection and may meet an
     * empty cache, so the current relay stays unless another is faster or much nearer.
     * @type {(without: ReadonlySet<Relay>, now: number) => Relay | undefined}
     */
    choose(without, now) {
        const ready = this.relays.filter((relay) => !without.has(relay) && relay.retryAt <= now);
        if (ready.length === 0) return undefined;

        const { current } = this;
        const best = ready.reduce((chosen, relay) => (isBetter(relay, chosen, now) ? relay : chosen));
        if (!current || !ready.includes(current)) return best;
        return isFaster(best, current, now) || (!best.isBusy && isMuchNearer(best, current)) ? best : current;
    }

    /** Whether any relay could be much nearer than the current one. @type {() => boolean} */
    canApproach() {
        return (this.current?.rtt ?? 0) > MIN_GAIN;
    }

    /** Time without data after which a request fails. @type {() => number} */
    timeout() {
        const least = this.relays.length > 1 ? 0 : ONLY_RELAY_TIMEOUT;
        return Math.max(least, Math.min(TIMEOUT * 2 ** this.failures, MAX_TIMEOUT));
    }

    /** @type {(relay: Relay, now: number) => void} */
    recordDelivery(relay, now) {
        this.failures = 0;
        // A response that began before the failure does not clear it.
        if (relay.failures > 0 && relay === this.current && relay.retryAt <= now) relay.failures = relay.doubtUntil = 0;
    }

    /**
     * Notes how long a response has taken so far. Returns whether the relay is slow.
     * @type {(relay: Relay, response: { received: number, waited: number }, now: number) => boolean}
     */
    recordRate(relay, { received, waited }, now) {
        const rate = received / waited;
        if (waited < MIN_MEASURED || rate > SLOW) return false;

        // The first measurement stays, or two slow relays would take turns.
        if (relay.doubtUntil <= now) Object.assign(relay, { rate, doubtUntil: now + DOUBT_TIME });
        return true;
    }

    /**
     * Notes a failure. Requests that fail together count once.
     * @type {(relay: Relay, now: number, retryAfter?: number) => void}
     */
    recordFailure(relay, now, retryAfter = 0) {
        if (now < relay.retryAt) return;

        const backoff = Math.min(FIRST_BACKOFF * 2 ** relay.failures, MAX_BACKOFF);
        relay.retryAt = now + Math.max(backoff, Math.min(retryAfter, MAX_RETRY_AFTER));
        relay.rate = 0;
        relay.doubtUntil = now + DOUBT_TIME;
        relay.failures++;
        this.failures++;
        if (relay === this.current) this.current = undefined;
    }
}
