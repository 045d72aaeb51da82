/** Where the element reads contents: through the service worker, or else from a relay as it is. */

import { workerPath } from '../address.js';
import { NsnError } from '../error.js';
import { contentUrl, PlainLoader, type Loader } from '../loaders/plain.js';
import { workerLoader } from '../loaders/worker.js';
import { control } from '../playback/control.js';
import type { Observer } from '../relays/attempts.js';
import { bestRelay, relaysOf, type Options } from '../relays/directory.js';

export interface Source {
    /** The address of a content. */
    readonly address: (id: string) => string;
    readonly loader: (observer: Observer) => Loader;
    /** The relay that is read first without the worker, and why there is no worker. */
    readonly plain?: { readonly relay: string; readonly reason: string };
}

/** Finds the service worker at `script`, or else the best relay. `player` gets the worker's messages. */
export async function findSource(options: Options, script: string, player: string): Promise<Source> {
    try {
        await control(script);
        const address = (path: string): string => workerPath(path, options, player);
        return { address, loader: () => workerLoader(address) };
    } catch (error) {
        const relays = relaysOf(options);
        const first = await bestRelay(options);
        return {
            address: (id) => contentUrl(relays.pool.current ?? first, id),
            loader: (observer) => new PlainLoader(relays, observer),
            plain: { relay: first.url, reason: NsnError.from(error).message },
        };
    }
}
