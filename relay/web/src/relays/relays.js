/**
 * The I/O around a pool of relays: checks of their health, and waiting for the next one.
 * @import { NsnError } from '../error.js'
 * @import { Relay } from './pool.js'
 */
import { sleep } from '../tasks.js';
import { Pool } from './pool.js';

/** Milliseconds for an answer of `/health`. */
const TIMEOUT = 2500;

/** Load from which a relay sends new viewers elsewhere, of 255. */
const BUSY = 224;

/** Milliseconds for which a better relay is awaited after the answer of one that is busy or has failed lately. */
const HANDICAP = 500;

/** Milliseconds by which a silent relay is asked before the others, and for which it is awaited after them. */
const HEAD_START = 300;

/** Measurements of a relay's distance, and the milliseconds between them. A page that is still starting measures too much. */
const SAMPLES = 4;
const SAMPLE_INTERVAL = 600;

/** Milliseconds between two looks at relays that are all in their backoff. */
const LOOK = 100;

/** @type {(relay: Relay) => Promise<Response>} */
const askHealth = ({ url }) => fetch(`${url}/health`, { cache: 'no-store', signal: AbortSignal.timeout(TIMEOUT) });

/** Measures the distance and load of a relay. Rejects unless it serves. @type {(relay: Relay) => Promise<void>} */
async function ping(relay) {
    const began = performance.now();
    const answer = await askHealth(relay);
    if (!answer.ok) throw new Error(`${relay.url} does not serve`);

    relay.rtt = Math.min(relay.rtt, performance.now() - began);
    relay.isBusy = Number(answer.headers.get('nsn-load')) >= BUSY;
}

/** The relays of a page or worker. The event `change` follows each choice of another one. */
export class Relays extends EventTarget {
    pool = new Pool();
    /** Whether these are a node and its partners. A page of the node shows nothing that the relay in use withholds. */
    arePartners = false;
    /** The check that the next choice waits for. @type {Promise<boolean> | undefined} */
    search;

    /** @returns {boolean} */
    get hasSeveral() {
        return this.pool.relays.length > 1;
    }

    /**
     * Waits until a relay may be asked. Unset if there is none but those in `without`.
     * @param {AbortSignal} [signal]
     * @param {ReadonlySet<Relay>} [without]
     * @returns {Promise<Relay | undefined>}
     */
    async next(signal, without = new Set()) {
        const { pool } = this;
        for (; pool.relays.some((relay) => !without.has(relay)); await sleep(LOOK, signal)) {
            await this.search;
            signal?.throwIfAborted();
            const relay = pool.choose(without, performance.now());
            if (!relay) continue;
            // What one reader misses at the current relay does not move the others.
            if (pool.current && without.has(pool.current)) return relay;

            const isChange = relay !== pool.current;
            pool.current = relay;
            if (isChange) this.dispatchEvent(new Event('change'));
            return relay;
        }
        return undefined;
    }

    /** Makes a function that says whether another relay has become the current one since now. @type {() => () => boolean} */
    watchChange() {
        const { pool } = this;
        const before = pool.current;
        return () => pool.current !== undefined && pool.current !== before;
    }

    /**
     * Asks relays for their health, all at once, so that dead ones cost no time. Resolves with the first good answer, and
     * with false if none serves.
     * @type {(relays: readonly Relay[]) => Promise<boolean>}
     */
    check(relays) {
        const answers = relays.map(async (relay) => {
            relay.rtt = Infinity;
            await ping(relay);
            // The first time includes the handshake.
            ping(relay).catch(() => undefined);
            if (relay.isBusy || relay.failures > 0) await sleep(HANDICAP);
        });
        return Promise.any(answers).then(() => true, () => false);
    }

    /** Measures all relays on open connections, and changes to one that is much nearer. @type {() => Promise<void>} */
    async approach() {
        const { relays, current } = this.pool;
        const present = current && ping(current).then(() => ping(current));
        /** @type {(relay: Relay) => Promise<void>} */
        const measure = async (relay) => {
            await Promise.all([present, ping(relay)]);
            for (let sample = 0; sample < SAMPLES && this.pool.canApproach(); sample++) {
                await ping(relay);
                await this.next();
                await sleep(SAMPLE_INTERVAL);
            }
        };
        await Promise.allSettled([present, ...relays.filter((relay) => relay !== current).map(measure)]);
    }

    /**
     * Notes a failure, and looks for the next relay. Resolves with whether any may serve.
     * @type {(relay: Relay, error?: NsnError) => Promise<boolean>}
     */
    async fail(relay, error) {
        const { pool } = this;
        pool.recordFailure(relay, performance.now(), 1000 * (error?.retryAfter ?? 0));
        if (pool.current || !this.hasSeveral) return true;

        this.search ??= this.check(pool.relays).finally(() => (this.search = undefined));
        return this.search;
    }

    /** Whether another relay answers and this one does not. Then the viewer's line is not at fault. @type {(relay: Relay) => Promise<boolean>} */
    async isLost(relay) {
        const own = askHealth(relay).then(() => true, () => false);
        const hasAnswered = () => Promise.race([own, sleep(HEAD_START)]);
        if (await hasAnswered()) return false;

        return (await this.check(this.pool.relays.filter((other) => other !== relay))) && !(await hasAnswered());
    }
}
