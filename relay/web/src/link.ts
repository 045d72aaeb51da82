/** Links of films: their addresses, and what they lead to. */

import { parseId } from './address.js';
import { NsnError } from './error.js';
import { relaysOf, type Options } from './relays/directory.js';
import type { Relay } from './relays/pool.js';

/** Time for the answer of one relay, in ms, and the number of relays that are asked. */
const TIMEOUT = 5000;
const MAX_RELAYS = 4;

/** The address of a film's page, frame or bytes. Its groups are the site and the film's name. */
const FILM_URL = /^(https?:.*?)\/(?:film|private(?:\/embed)?|watch|embed|v1\/(?:content|link))\/((?:(?:-|\w{40,})\/)?[^/.]+)(?:\.\w+)?\/?$/;

const LINK_NAME = /^(-|\w{46,50})\/[a-z0-9-]{1,32}$/;

/** What a tracker or the end of a sentence appends to a link. */
const SUFFIX = /(&[^/]*|[.,;:!)\]>"']+)$/;

export interface LinkAddress {
    /** The site before it; empty if there is none. */
    readonly site: string;
    /** `ADDRESS/NAME`, `-/NAME` or a content id. */
    readonly name: string;
    readonly key: string | undefined;
}

/** Reads the address of a film as people paste it, or its end. */
export function parseLink(text: string): LinkAddress {
    // Mail programs may encode the mark before a key, which must not reach a relay as part of the name.
    const pasted = text.trim().replace(/%23k(=|%3D)/i, '#k=');
    const [, path = '', key] = /^([^?#]*)[^#]*(?:#(?:.*?&)??k=([\w-]*))?/.exec(pasted) ?? [];
    // A bare name is typed, not pasted. Shortening it could name another link.
    const address = path.includes('/') ? path.replace(SUFFIX, '') : path;

    const [, site = '', name = address] = FILM_URL.exec(address) ?? [];
    return { site, name, key };
}

/** Reads a link where an id is expected; `undefined` if the text is no link. */
export function asLink(text: string): LinkAddress | undefined {
    const link = parseLink(text);
    return link.site !== '' || link.key !== undefined || LINK_NAME.test(link.name) ? link : undefined;
}

/** The content that a link leads to, by the word of the first relay that knows it. */
export async function resolveLink(name: string, options: Options, signal: AbortSignal): Promise<string> {
    let id = parseId(name);
    let error = new NsnError('unreachable', 'no relay answers');
    for (const asked = new Set<Relay>(); id === undefined; ) {
        const relay = asked.size < MAX_RELAYS && (await relaysOf(options).next(signal, asked));
        if (!relay) throw error;
        asked.add(relay);

        const answer = await fetch(`${relay.url}/v1/link/${name}`, { signal: AbortSignal.timeout(TIMEOUT) }).catch(() => undefined);
        if (answer?.ok) id = parseId(String(((await answer.json()) as { content_id?: unknown }).content_id));
        else if (answer && answer.status < 500) error = new NsnError('not_found', 'there is no such link');
    }
    return id;
}
