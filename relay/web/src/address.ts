/** Ids of contents, and the addresses at which the service worker answers for them. */

import { parseChannel, type Channel } from './loaders/head.js';
import type { Options } from './relays/directory.js';

const PREFIX = '/nsn/';

/** Reads `ID`, `0xID` and `ID.mp4`; `undefined` if it is something else. */
export function parseId(text: string): string | undefined {
    return /^(?:0x)?([0-9a-f]{64})(?:\.\w+)?$/i.exec(text.trim())?.[1]?.toLowerCase();
}

/** Like `parseId`, but an error names the text. */
export function contentId(text: string): string {
    const id = parseId(text);
    if (id === undefined) throw new TypeError(`"${text}" is not a content id, which has 64 hexadecimal digits`);
    return id;
}

/** What a path of the worker names. */
export interface WorkerPath {
    readonly id: string;
    /** Name of a part of a film file. */
    readonly part: string | undefined;
    readonly options: Options;
    /** The element that is to get events; empty if there is none. */
    readonly player: string;
    /** Set if the path names a live stream, as `ADDRESS/LIVE_KEY`. The id is the address then. */
    readonly channel?: Channel;
}

/**
 * The path of a content on the page's own site. It holds the options, so that the worker needs no
 * memory, and before the id, so that the relative addresses in a playlist lead to the same relays.
 */
export function workerPath(id: string, { relays = [], rpc, region }: Options, player = ''): string {
    const query = new URLSearchParams(relays.map((relay) => ['relay', relay]));
    if (player !== '') query.set('player', player);
    if (rpc !== undefined) query.set('rpc', rpc);
    if (region !== undefined) query.set('region', region);
    return `${PREFIX}${query.toString()}/${id}`;
}

/** Reads a path that `workerPath` made, or one of a part below it; `undefined` if it is another one. */
export function parseWorkerPath(path: string): WorkerPath | undefined {
    const [query, name = '', part, ...more] = path.startsWith(PREFIX) ? path.slice(PREFIX.length).split('/') : [];
    const channel = parseChannel(`${name}/${part ?? ''}`);
    const id = channel?.address ?? parseId(name);
    if (id === undefined || more.length > 0) return undefined;
    const parameters = new URLSearchParams(query);
    const [rpc, region] = [parameters.get('rpc') ?? undefined, parameters.get('region') ?? undefined];
    const options = { relays: parameters.getAll('relay'), rpc, region };
    return { id, part, options, player: parameters.get('player') ?? '', ...(channel && { channel }) };
}
