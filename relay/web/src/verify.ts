/**
 * Checks the verified bodies of a shard service: the groups of 16 KiB of a blob, with the hashes
 * between them, in pre-order.
 */

import { hash, hashParent, leftLength } from './blake3.js';
import { NsnError } from './error.js';
import type { ByteReader } from './loaders/bytes.js';
import type { Octets } from './relays/request.js';

/** Bytes of a group, the unit that is verified on its own. */
export const GROUP = 16 * 1024;

const CHUNKS_PER_GROUP = 16;

interface Subtree {
    readonly expected: Uint8Array;
    /** Number of its first group, and how many it has. */
    readonly first: number;
    readonly count: number;
}

/**
 * Yields the groups `from` to `to` (exclusive) of a blob of `total` bytes, each once it is verified.
 * `bytes` is the response to a request for these groups, and maybe for further ones.
 */
export async function* verifiedGroups(
    bytes: ByteReader,
    id: Uint8Array,
    total: number,
    from = 0,
    to = Math.ceil(total / GROUP),
): AsyncGenerator<Octets, void, void> {
    const all = Math.ceil(total / GROUP);
    const pending: Subtree[] = [{ expected: id, first: 0, count: all }];
    for (let node = pending.pop(); node; node = pending.pop()) {
        const { expected, first, count } = node;
        if (first >= to || first + count <= from) continue;
        const isRoot = count === all;
        if (count === 1) {
            const group = await bytes.read(Math.min(GROUP, total - first * GROUP));
            check(hash(group, first * CHUNKS_PER_GROUP, isRoot), expected);
            yield group;
            continue;
        }
        const children = await bytes.read(64);
        check(hashParent(children, isRoot), expected);
        const left = leftLength(count);
        pending.push({ expected: children.slice(32), first: first + left, count: count - left });
        pending.push({ expected: children.slice(0, 32), first, count: left });
    }
}

function check(found: Uint8Array, expected: Uint8Array): void {
    if (found.some((byte, at) => byte !== expected[at])) {
        throw new NsnError('corrupt', 'the relay sent bytes that do not match their id');
    }
}
