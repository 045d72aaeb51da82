/**
 * Service worker that answers the requests of players for `/nsn/OPTIONS/ID[/PART]` with verified bytes.
 *
 * Copy the built `sw.js` to the root of the site, since a worker serves pages below its own folder
 * only. A site with a worker of its own imports it there: `importScripts('/sw.js')`.
 */

import { parseWorkerPath, type WorkerPath } from './address.js';
import { NsnError, type Code } from './error.js';
import { findPart, PLAYLIST, readTable, WHOLE, type Readable, type Table } from './loaders/parts.js';
import { VerifyingLiveLoader } from './loaders/verifying-live.js';
import { VerifyingLoader } from './loaders/verifying.js';
import type { Manifest } from './manifest.js';
import { isMedia } from './media.js';
import type { Message } from './messages.js';
// It also takes over the site's pages.
import './private/worker.js';
import type { Observer } from './relays/attempts.js';
import { relaysOf } from './relays/directory.js';
import { isFromStart, respond, respondLive } from './respond.js';

declare const self: ServiceWorkerGlobalScope;

const tables = new WeakMap<Manifest, Table>();

/** The part of this name; `undefined` if there is none, or if the content is no film file. */
async function partOf(loader: VerifyingLoader, manifest: Manifest, name: string, signal: AbortSignal): Promise<Readable | undefined> {
    const content = loader.content(manifest);
    if (name === WHOLE) return content;

    const table = tables.get(manifest) ?? (await readTable(content, signal));
    tables.set(manifest, table);
    return findPart(content, table, name);
}

async function answer(event: FetchEvent, { id, part: name, options, player, channel }: WorkerPath): Promise<Response> {
    // To all pages: sent to `event.clientId` alone, messages got lost in Firefox 153. Others ignore them.
    const notify = (message: Message): void => {
        void self.clients.matchAll().then((clients) => {
            for (const client of clients) client.postMessage(message);
        });
    };
    const fail = (error: unknown): Code => {
        const { code, message: reason } = NsnError.from(error);
        notify({ player, type: 'nsn-error', detail: { id, code, reason } });
        return code;
    };
    const onRelay: Observer['onRelay'] = (relay, error) => {
        const detail = { id, relay, code: error?.code, reason: error?.message };
        notify({ player, type: 'nsn-relay', detail });
    };
    const { headers, signal, url } = event.request;
    const range = headers.get('range');
    if (channel) return respondLive(new VerifyingLiveLoader(relaysOf(options), channel, { onRelay }), range);

    const loader = new VerifyingLoader(relaysOf(options), { onRelay });
    try {
        const wantsPlaylist = name === undefined && new URL(url).pathname.endsWith('.m3u8');
        const isWhole = name === undefined && !wantsPlaylist;
        const manifest = await loader.manifest(id, isWhole && isFromStart(range), signal);
        // Its addresses are relative to its own.
        if (wantsPlaylist && (await partOf(loader, manifest, PLAYLIST, signal))) {
            return Response.redirect(new URL(`${id}/${PLAYLIST}`, url));
        }
        const part = await partOf(loader, manifest, name ?? WHOLE, signal);
        if (!part) throw new NsnError('not_found', 'the content has no such part');
        // Anybody can publish a page with scripts, which would run with the rights of this site.
        if (!isMedia(part.type)) throw new NsnError('bad_request', 'this content is no film');
        return respond(part, range, signal, fail);
    } catch (error) {
        if (signal.aborted) return Response.error();
        const code = fail(error);
        return new Response(code, { status: code === 'not_found' ? 404 : 502 });
    }
}

self.addEventListener('fetch', (event) => {
    const url = new URL(event.request.url);
    const found = url.origin === self.location.origin ? parseWorkerPath(url.pathname) : undefined;
    if (found && event.request.method === 'GET') event.respondWith(answer(event, found));
});
