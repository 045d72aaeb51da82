/** Finds and fetches contents in a page. */

import { contentId, workerPath } from './address.js';
import { asLink, resolveLink } from './link.js';
import { contentUrl } from './loaders/plain.js';
import { VerifyingLoader } from './loaders/verifying.js';
import { control, WORKER } from './playback/control.js';
import { bestRelay, relaysOf, type Options } from './relays/directory.js';
import { isFromStart, respond } from './respond.js';

export interface FetchOptions {
    /** Value of a `Range` header, such as `bytes=0-1023`. */
    readonly range?: string | null | undefined;
    readonly signal?: AbortSignal | undefined;
}

/** Each method takes a content id, or the link of a public film. */
export interface Client {
    /**
     * Address of a content at the best relay, for links and for players outside of the page. That
     * relay has verified the bytes; whoever does not trust it needs `playerUrl` or `fetch`.
     */
    url(id: string): Promise<string>;
    /**
     * Address of a content for any player in this page, such as `<video>` or hls.js. The service
     * worker `worker` answers there with bytes that it has verified. Rejects if the browser has none.
     */
    playerUrl(id: string, worker?: string): Promise<string>;
    /** A response with the bytes of a content, each verified in this page. */
    fetch(id: string, options?: FetchOptions): Promise<Response>;
}

/** A content, and the relays to ask for it. */
interface Target {
    readonly id: string;
    readonly options: Options;
}

export function createClient(given: Options = {}): Client {
    return {
        async url(film) {
            const { id, options } = await findTarget(film, given);
            return contentUrl(await bestRelay(options), id);
        },
        async playerUrl(film, worker = WORKER) {
            const { id, options } = await findTarget(film, given);
            await control(worker);
            return workerPath(id, options);
        },
        async fetch(film, { range = null, signal = new AbortController().signal } = {}) {
            const { id, options } = await findTarget(film, given, signal);
            const loader = new VerifyingLoader(relaysOf(options));
            const manifest = await loader.manifest(id, isFromStart(range), signal);
            return respond(loader.content(manifest), range, signal);
        },
    };
}

/** Resolves an id or a link. The site of a link is asked only if the options name no node. */
async function findTarget(film: string, given: Options, signal = new AbortController().signal): Promise<Target> {
    const link = asLink(film);
    if (!link) return { id: contentId(film), options: given };
    if (link.key !== undefined) throw new TypeError('the client cannot decrypt a private film: give its link to <nsn-video>');

    const hasNodes = given.rpc !== undefined || (given.relays ?? []).length > 0;
    const options = hasNodes || link.site === '' ? given : { ...given, relays: [link.site] };
    return { id: await resolveLink(link.name, options, signal), options };
}
