/**
 * Reading from one relay after the other, and what a player learns of that.
 * @import { Relay } from './pool.js'
 * @import { Relays } from './relays.js'
 *
 * @typedef {object} Observer
 * @property {(relay: string, error: NsnError | undefined) => void} [onRelay] Gets the relay that delivers, and why the one before was left.
 * @property {(error: NsnError | undefined) => void} [onOutage] Gets why no relay delivers, and no error when one does again.
 */
import { NsnError } from '../error.js';

/** Milliseconds of failures in a row after which a read fails: before a film has begun, and in its middle. */
export const START_PATIENCE = 10_000;
export const PLAY_PATIENCE = 60_000;

/** Milliseconds of failures in a row that count as an outage. */
const OUTAGE = 5000;

/** Tells an observer about the reads of one loader. */
export class Reporter {
    /** The relay that has delivered last. @type {Relay | undefined} */
    relay;
    /** @type {NsnError | undefined} */
    error;
    failingSince = Infinity;
    isOutage = false;

    /** @param {Observer} observer */
    constructor(observer) {
        this.observer = observer;
    }

    /** @type {(relay: Relay) => void} */
    reportDelivery(relay) {
        this.endOutage();
        this.reportRelay(relay);
    }

    /** @type {() => void} */
    endOutage() {
        if (this.isOutage) this.observer.onOutage?.(undefined);
        this.isOutage = false;
        this.failingSince = Infinity;
    }

    /** @type {(relay: Relay) => void} */
    reportRelay(relay) {
        if (relay === this.relay) return;

        this.relay = relay;
        this.observer.onRelay?.(relay.url, this.error);
        this.error = undefined;
    }

    /** @type {(error: NsnError) => void} */
    reportFailure(error) {
        const now = performance.now();
        this.error = error;
        this.failingSince = Math.min(this.failingSince, now);
        this.isOutage = now >= this.failingSince + OUTAGE;
        if (this.isOutage) this.observer.onOutage?.(error);
    }
}

/** The attempts of one read: which relay is next, and when to stop. */
export class Attempts {
    /** Relays that do not have what is wanted. @type {Set<Relay>} */
    without = new Set();
    /** Why the last attempt has failed. @type {NsnError | undefined} */
    error;
    failingSince = Infinity;

    /**
     * @param {{ relays: Relays, reporter: Reporter }} loader
     * @param {number} patience Milliseconds of failures in a row after which the read fails.
     * @param {AbortSignal} signal
     */
    constructor({ relays, reporter }, patience, signal) {
        this.relays = relays;
        this.reporter = reporter;
        this.patience = patience;
        this.signal = signal;
    }

    /** The relay to ask. Throws the last error if there is none, or if the time is up. @type {() => Promise<Relay>} */
    async next() {
        const isOver = performance.now() > this.failingSince + this.patience;
        const relay = isOver ? undefined : await this.relays.next(this.signal, this.without);
        if (relay) return relay;
        throw this.error ?? new NsnError('unreachable', 'no relay is known');
    }

    /** @type {(relay: Relay) => void} */
    succeed(relay) {
        this.error = undefined;
        this.failingSince = Infinity;
        this.relays.pool.recordDelivery(relay, performance.now());
    }

    /** Notes a failure. Throws if the read was cancelled, or if no other relay may be asked. @type {(relay: Relay, cause: unknown) => void} */
    fail(relay, cause) {
        this.signal.throwIfAborted();
        const error = NsnError.from(cause);
        if (error.isWithheld && this.relays.arePartners) throw error;

        this.error = error;
        this.failingSince = Math.min(this.failingSince, performance.now());
        this.reporter.reportFailure(error);
        if (error.code === 'not_found') this.without.add(relay);
        else void this.relays.fail(relay, error);
    }

    /** Makes a request at one relay after the other. @type {<T>(ask: (relay: Relay) => Promise<T>) => Promise<T>} */
    async run(ask) {
        for (;;) {
            const relay = await this.next();
            try {
                return await ask(relay);
            } catch (error) {
                this.fail(relay, error);
            }
        }
    }
}
