/** `nsn-video/publish`: publishes a film from a page or from Node.js. Players do not load it. */

import { readAttachments } from './attachments.js';
import { check, prepare, type Job } from './film.js';
import { publishInvited } from './invitation.js';
import { gatewaysOf, placeLink, siteOf } from './site.js';
import type { FilmFile, Published, PublishOptions, Signer, Store } from './types.js';

export type * from './types.js';

const items = new Map<string, string>();
const memory: Store = { getItem: (name) => items.get(name) ?? null, setItem: (name, value) => items.set(name, value) };

function defaultStore(): Store {
    try {
        return 'document' in globalThis ? localStorage : memory;
    } catch {
        // Some browsers give a frame no storage.
        return memory;
    }
}

/** Publishes a film, and resolves once a node has all of it. After a failure, the same call goes on. */
export async function publish(file: FilmFile, signer: Signer, options: PublishOptions = {}): Promise<Published> {
    const { signal = new AbortController().signal, store = defaultStore() } = options;
    const job: Job = {
        ...options,
        signal,
        store,
        report(progress) {
            signal.throwIfAborted();
            options.onProgress?.(progress);
        },
    };
    const gateways = gatewaysOf(options);
    const given = options.site === undefined ? undefined : siteOf(options.site);
    const invited = 'token' in signer ? /^(.*)\/upload#/.exec(signer.token.trim())?.[1] : undefined;

    const attachments = await readAttachments(signer, options);
    if (!('token' in signer)) {
        check(options.register === undefined, 'register is only for invitations, since an account always registers its film: leave it out');
        check(gateways.length > 0, "an account needs a gateway: give a node's https:// address in gateways (--gateway)");
    }

    const film = await prepare(file, job);
    const { warnings: added = [], ...published } =
        'token' in signer
            ? await publishInvited(signer.token, gateways, film, attachments, job)
            : await (await import('./wallet.js')).publishRegistered(signer, gateways, film, job);

    const link = placeLink(published.link, { given, invited, gateways });
    const warnings = [...film.findings, ...added];
    return warnings.length > 0 ? { ...published, link, warnings } : { ...published, link };
}
