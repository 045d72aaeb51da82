/** The loader that reads through the service worker, which verifies each byte and changes the relay. */

import { NsnError } from '../error.js';
import { PLAY_PATIENCE } from '../relays/attempts.js';
import { request } from '../relays/request.js';
import { requestPlaylist, type Loader } from './plain.js';

/** `address` makes the worker's address of a path. */
export function workerLoader(address: (path: string) => string): Loader {
    const timeout = PLAY_PATIENCE;
    return {
        address: (path) => Promise.resolve(address(path)),
        playlist: (path, signal, limit) => requestPlaylist(address(path), { signal, timeout }, limit),

        async *read(range, signal, onTransfer) {
            const answer = await request(address(range.path), { range, signal, timeout });
            try {
                for (let bytes; (bytes = await answer.read()); ) {
                    onTransfer?.(bytes.length);
                    yield bytes;
                }
                // A browser may stop its worker in the middle of a response.
                if (answer.received < Number(answer.headers.get('content-length'))) throw new NsnError('unreachable', 'the worker has stopped');
            } finally {
                answer.cancel();
            }
        },
    };
}
