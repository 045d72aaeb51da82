/** The relays that a page knows, and which of them is asked next. */

import { NsnError } from './error.js';

/** Where relays are found. At least one of `relays` and `rpc` is needed. */
export interface Options {
    /** Addresses of relays, such as `https://203.0.113.7`. */
    readonly relays?: readonly string[] | undefined;
    /** JSON-RPC address of any node, which is asked for more relays. */
    readonly rpc?: string | undefined;
    /** Region whose relays are preferred, such as `eu`. Default: that of the node that is asked. */
    readonly region?: string | undefined;
}

/** Time after which a relay without data is left, in ms. */
export const PATIENCE = 3000;

/** Bytes per ms below which a relay is too slow for a film, if another one may do better. */
const SLOW = 1000;

/** How long a relay that was slow or failed comes after the others, and how long a list is used, in ms. */
const DOUBT_FOR = 60_000;
const LIST_FOR = 600_000;

/** Maximum relays of the region that are used, and of the other regions. */
const MAX_RELAYS = 8;

/** Pause after a first failure in ms, doubled with each further one up to the longest. */
const FIRST_PAUSE = 500;
const LONGEST_PAUSE = 10_000;

/** A relay and what is known of it. Times are those of `performance.now()`. */
export interface Relay {
    readonly url: string;
    /** Round-trip time in ms; `Infinity` before it is measured. */
    rtt: number;
    /** Bytes per ms if it was slow, 0 if it failed; without effect after `doubtUntil`. */
    rate: number;
    doubtUntil: number;
    /** Failures in a row, and when it may be asked again. */
    failures: number;
    pausedUntil: number;
}

/**
 * The relay to ask: the nearest of those that neither failed nor were slow lately; if there is none,
 * the fastest. Relays that are equally near stay in the order of their list.
 */
export function choose(relays: readonly Relay[], now: number): Relay | undefined {
    const rate = (relay: Relay): number => (relay.doubtUntil > now ? relay.rate : Infinity);
    return relays
        .filter((relay) => relay.pausedUntil <= now)
        .reduce<Relay | undefined>((best, relay) => {
            if (!best || rate(relay) > rate(best)) return relay;
            return rate(relay) === rate(best) && relay.rtt < best.rtt ? relay : best;
        }, undefined);
}

const pools = new Map<string, RelayPool>();

/** Relays of one set of options, shared by all requests of a page or worker. */
export class RelayPool {
    readonly relays: Relay[] = [];
    /** Addresses in other regions. They are not measured, and so come last. */
    private readonly reserve = new Set<string>();
    private listedAt = -Infinity;
    /** The running search for relays. */
    private listing: Promise<void> | undefined;

    private constructor(private readonly options: Options) {
        this.add(options.relays ?? []);
    }

    static of(options: Options): RelayPool {
        const key = JSON.stringify([options.relays, options.rpc, options.region]);
        const pool = pools.get(key) ?? new RelayPool(options);
        pools.set(key, pool);
        return pool;
    }

    /** Waits until a relay may be asked. `undefined` if there is none but those in `without`. */
    async next(without: ReadonlySet<Relay>, signal: AbortSignal): Promise<Relay | undefined> {
        if (this.relays.length === 0 || performance.now() - this.listedAt > LIST_FOR) {
            this.listing ??= this.discover().finally(() => (this.listing = undefined));
        }
        await this.listing;
        for (;;) {
            signal.throwIfAborted();
            const left = this.relays.filter((relay) => !without.has(relay));
            if (left.length === 0) return undefined;
            const now = performance.now();
            const relay = choose(left, now);
            if (relay) return relay;
            const wait = Math.min(...left.map(({ pausedUntil }) => pausedUntil)) - now;
            await new Promise((resolve) => setTimeout(resolve, Math.min(wait, FIRST_PAUSE)));
        }
    }

    /** Notes that a relay took `waited` ms for `bytes`. Returns whether it is too slow. */
    delivered(relay: Relay, bytes: number, waited: number): boolean {
        const [rate, now] = [bytes / waited, performance.now()];
        if (relay.failures > 0) relay.failures = relay.doubtUntil = 0;
        if (waited < 1000 || rate > SLOW) return false;
        // A first measurement stays, or two slow relays would take turns.
        if (relay.doubtUntil < now) {
            relay.rate = rate;
            relay.doubtUntil = now + DOUBT_FOR;
        }
        return true;
    }

    failed(relay: Relay, error: NsnError): void {
        const now = performance.now();
        const pause = Math.min(FIRST_PAUSE * 2 ** relay.failures, LONGEST_PAUSE);
        relay.failures++;
        relay.pausedUntil = now + Math.max(pause, (error.retryAfter ?? 0) * 1000);
        relay.rate = 0;
        relay.doubtUntil = now + DOUBT_FOR;
    }

    private add(urls: readonly string[], limit = MAX_RELAYS): void {
        for (const text of urls) {
            const url = text.replace(/\/+$/, '');
            if (this.relays.length < limit && !this.relays.some((relay) => relay.url === url)) {
                const [rate, doubtUntil, failures, pausedUntil] = [0, 0, 0, 0];
                this.relays.push({ url, rtt: Infinity, rate, doubtUntil, failures, pausedUntil });
            }
        }
    }

    /**
     * Looks for more relays and measures all. Done once there is a relay to begin with: the only one,
     * or the first that answers.
     */
    private async discover(): Promise<void> {
        this.listedAt = performance.now();
        const listed = this.list().then(({ near, far }) => {
            this.add(near.length + this.relays.length > 0 ? near : far);
            for (const url of far) if (!this.relays.some((relay) => relay.url === url)) this.reserve.add(url);
            this.add(far, 2 * MAX_RELAYS);
        });
        const measured = (): Relay[] => this.relays.filter(({ url }) => !this.reserve.has(url));
        if (this.relays.length === 0) await listed;
        const known = measured();
        if (known.length > 1) await Promise.any(known.map(measure)).catch(() => undefined);
        void listed.then(() => {
            if (this.relays.length === 1) return;
            const others = measured().filter((relay) => known.length === 1 || !known.includes(relay));
            void Promise.allSettled(others.map(measure));
        });
    }

    /** Relays that the node at `rpc`, or else the first relays, know in the region and elsewhere. */
    private async list(): Promise<{ near: string[]; far: string[] }> {
        const { rpc, region } = this.options;
        const signal = AbortSignal.timeout(PATIENCE);
        const query = new URLSearchParams({ ...(region === undefined ? {} : { region }), others: '1' }).toString();
        const answers =
            rpc === undefined
                ? this.relays.slice(0, 2).map(({ url }) => fetch(`${url}/v1/relays?${query}`, { signal }))
                : [call('relay_v1_find', region), call('network_v1_relays', undefined)].map((it) => fetch(rpc, { ...it, signal }));
        const lists = answers.map(async (answer) => {
            const list: unknown = await (await answer).json();
            const relays = (rpc === undefined ? list : (list as { result?: unknown }).result) as Listed[];
            return relays.flatMap(({ urls = [], region }) => urls.map((url) => ({ url, region })));
        });
        const all = await Promise.all(lists.map((list) => list.catch(() => [])));

        // A list may come from anybody, so it must not lead the page to a device of the home network.
        const found = all.flat().filter(({ url }) => url.startsWith('https://'));
        const own = region ?? found[0]?.region;
        const isNear = (relay: Listed): boolean => relay.region === undefined || relay.region === own;
        return { near: found.filter(isNear).map(({ url }) => url), far: found.filter((it) => !isNear(it)).map(({ url }) => url) };
    }
}

interface Listed {
    readonly urls?: readonly string[];
    /** Missing in the lists of earlier versions, which have one region. */
    readonly region?: string | null | undefined;
}

/** A JSON-RPC request. */
function call(method: string, parameter: string | undefined): RequestInit {
    const params = parameter === undefined ? [] : [parameter];
    return {
        method: 'POST',
        headers: { 'content-type': 'application/json' },
        body: JSON.stringify({ jsonrpc: '2.0', id: 1, method, params }),
    };
}

/** Measures the round-trip time on an open connection. */
async function measure(relay: Relay): Promise<void> {
    const ping = async (): Promise<number> => {
        const began = performance.now();
        const signal = AbortSignal.timeout(PATIENCE);
        const answer = await fetch(`${relay.url}/health`, { signal, cache: 'no-store' });
        if (!answer.ok) throw new NsnError('shutting_down', `${relay.url} does not serve`);
        return performance.now() - began;
    };
    try {
        relay.rtt = await ping();
        void ping().then(
            (rtt) => (relay.rtt = rtt),
            () => undefined,
        );
    } catch (error) {
        relay.pausedUntil = performance.now() + LONGEST_PAUSE;
        throw error;
    }
}
