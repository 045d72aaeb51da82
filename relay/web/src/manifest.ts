/** The manifest: the list of a content's shards, in SCALE. */

import { hash } from './blake3.js';
import { NsnError } from './error.js';
import { toHex } from './loaders/bytes.js';

export interface Shard {
    /** BLAKE3 hash, 32 bytes. */
    readonly id: Uint8Array;
    readonly length: number;
    /** Position of its first byte in the content. */
    readonly offset: number;
}

export interface Manifest {
    /** Media type that the publisher chose. */
    readonly type: string;
    readonly total: number;
    readonly shards: readonly Shard[];
}

/** Reads a manifest that was received for the content `id`. */
export function readManifest(bytes: Uint8Array, id: string): Manifest {
    if (toHex(hash(bytes)) !== id) {
        throw new NsnError('corrupt', 'the relay sent a manifest that does not match the content id');
    }
    const invalid = new NsnError('not_found', 'this is the id of a shard or another blob, not of a content');
    const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength);
    let at = 1;
    /** The number in SCALE's compact form, which takes 1, 2 or 4 bytes. */
    const compact = (): number => {
        const mode = view.getUint8(at) & 3;
        const length = 1 << mode;
        const value =
            length === 1
                ? view.getUint8(at)
                : length === 2
                  ? view.getUint16(at, true)
                  : view.getUint32(at, true);
        at += length;
        return value >>> 2;
    };
    try {
        if (bytes[0] !== 1) throw invalid;
        const typeLength = compact();
        const type = String.fromCharCode(...bytes.subarray(at, at + typeLength));
        at += typeLength;
        const total = Number(view.getBigUint64(at, true));
        at += 8;
        const shards: Shard[] = [];
        let offset = 0;
        for (let left = compact(); left > 0; left--) {
            const length = view.getUint32(at + 32, true);
            shards.push({ id: bytes.subarray(at, at + 32), length, offset });
            offset += length;
            at += 36;
        }
        if (offset !== total || at !== bytes.length) throw invalid;
        return { type, total, shards };
    } catch {
        // Also a read beyond the end.
        throw invalid;
    }
}
