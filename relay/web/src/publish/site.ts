/** Decides which site the link of a published film names. The script of that site reads the key of a private film. */

import { parseLink } from '../link.js';
import type { PublishOptions } from './types.js';

/** The sites that the publisher has named, each without a slash at its end. */
export interface Sites {
    /** The option `site`. */
    readonly given: string | undefined;
    /** The site in the link of the invitation. */
    readonly invited: string | undefined;
    readonly gateways: readonly string[];
}

/** An address in its usual form, without a slash at its end. */
export function siteOf(address: string): string {
    return new URL(address).href.replace(/\/+$/, '');
}

/** The gateways that the options name, or else the node at `rpc` if that is an HTTP address. */
export function gatewaysOf({ gateways = [], rpc = '' }: PublishOptions): string[] {
    return (gateways.length === 0 && /^https?:/i.test(rpc) ? [rpc] : gateways).map(siteOf);
}

/** The link at the site that it may name. A node's answer decides that only for a link without a key. */
export function placeLink(link: string, { given, invited, gateways }: Sites): string {
    const { site } = parseLink(link);
    if (!site) throw new Error('the node names no link');

    const named = invited ? [invited] : gateways;
    const allowed = !link.includes('#k=') || named.includes(site) ? site : (named[0] ?? '');
    return (given ?? allowed) + link.trim().slice(site.length);
}
