/** Finds the relays of the element, the worker and the client: those that a site names, and those that its nodes know. */

import { NsnError } from '../error.js';
import type { Relay } from './pool.js';
import { Relays } from './relays.js';

/** Where relays are found. At least one of `relays` and `rpc` is needed. */
export interface Options {
    /** Addresses of relays, such as `https://203.0.113.7`. */
    readonly relays?: readonly string[] | undefined;
    /** JSON-RPC address of any node, which is asked for more relays. */
    readonly rpc?: string | undefined;
    /** Region whose relays are preferred, such as `eu`. Default: that of the node that is asked. */
    readonly region?: string | undefined;
}

/** Time for the answer with a list of relays, and for which the list is used, in ms. */
const TIMEOUT = 3000;
const LIST_FOR = 600_000;

/** Maximum relays of the region that are used, and of the other regions. */
const MAX_RELAYS = 8;

const known = new Map<string, ListedRelays>();

/** The relays of one set of options, shared by all requests of a page or worker. */
export function relaysOf(options: Options): Relays {
    const key = JSON.stringify([options.relays, options.rpc, options.region]);
    const relays = known.get(key) ?? new ListedRelays(options);
    known.set(key, relays);
    return relays;
}

/** The best relay, or an error if none is known. */
export async function bestRelay(options: Options): Promise<Relay> {
    const relay = await relaysOf(options).next();
    if (!relay) throw new NsnError('unreachable', 'no relay is known');
    return relay;
}

class ListedRelays extends Relays {
    /** The relays of the region. Those of other regions are checked only after a failure, and so come last. */
    private readonly near: Relay[];
    private listedAt = -Infinity;
    /** The running search for relays. */
    private listing: Promise<void> | undefined;

    constructor(private readonly options: Options) {
        super();
        this.near = this.pool.add(options.relays ?? [], MAX_RELAYS);
    }

    override async next(signal?: AbortSignal, without?: ReadonlySet<Relay>): Promise<Relay | undefined> {
        if (this.near.length === 0 || performance.now() - this.listedAt > LIST_FOR) {
            this.listing ??= this.discover().finally(() => (this.listing = undefined));
        }
        if (!this.pool.current) await this.listing;
        return super.next(signal, without);
    }

    /** Looks for more relays. Done once there is a relay to begin with: the only one, or the first that answers. */
    private async discover(): Promise<void> {
        const { pool, near } = this;
        this.listedAt = performance.now();
        const listed = this.list().then((found) => {
            near.push(...pool.add(found.near.length + near.length > 0 ? found.near : found.far, MAX_RELAYS));
            pool.add(found.far, 2 * MAX_RELAYS);
        });
        if (near.length === 0) await listed;

        const checked = near.length > 1 ? [...near] : [];
        await this.check(checked);
        void listed.then(() => near.length > 1 && this.check(near.filter((relay) => !checked.includes(relay))));
    }

    /** Relays that the node at `rpc`, or else the first relays, know in the region and elsewhere. */
    private async list(): Promise<{ near: string[]; far: string[] }> {
        const { rpc, region } = this.options;
        const signal = AbortSignal.timeout(TIMEOUT);
        const query = new URLSearchParams({ ...(region === undefined ? {} : { region }), others: '1' }).toString();
        const answers =
            rpc === undefined
                ? this.near.slice(0, 2).map(({ url }) => fetch(`${url}/v1/relays?${query}`, { signal }))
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
