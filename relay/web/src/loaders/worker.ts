/** The loader that reads through the service worker, which verifies each byte and changes the relay. */

import { PLAY_PATIENCE } from '../relays/attempts.js';
import { request } from '../relays/request.js';
import { requestPlaylist, type Loader } from './plain.js';

/** `address` makes the worker's address of a path. */
export function workerLoader(address: (path: string) => string): Loader {
    const timeout = PLAY_PATIENCE;
    return {
        address: (path) => Promise.resolve(address(path)),
        playlist: (path, signal) => requestPlaylist(address(path), { signal, timeout }),

        async *read(range, signal, onTransfer) {
            const answer = await request(address(range.path), { range, signal, timeout });
            try {
                for (let bytes; (bytes = await answer.read()); ) {
                    onTransfer?.(bytes.length);
                    yield bytes;
                }
            } finally {
                answer.cancel();
            }
        },
    };
}
