/** The wait that Subsquid needs before it resumes with a store of finalised blocks. */

import { setTimeout as sleep } from 'node:timers/promises';
import { RpcClient } from '@subsquid/rpc-client';
import type { HashAndHeight } from '@subsquid/util-internal-processor-tools';

/**
 * Waits until the node has finalised a block after `head`. Without one, Subsquid's processor 8.5 turns to
 * unfinalised blocks and fails an assertion. Fails if the node does not have `head`.
 */
export async function waitForNextBlock(url: string, head: HashAndHeight): Promise<void> {
    if (head.height < 0) return;

    const rpc = new RpcClient({ url, retryAttempts: Number.MAX_SAFE_INTEGER });
    try {
        if ((await rpc.call('chain_getBlockHash', [head.height])) !== head.hash) {
            throw new Error(`${url} lacks the indexed block ${head.height}; let it sync, or delete the index of another chain`);
        }

        while ((await readFinalisedHeight(rpc)) <= head.height) {
            console.error(`waiting for a finalised block after ${head.height}`);
            await sleep(3000);
        }
    } finally {
        rpc.close();
    }
}

async function readFinalisedHeight(rpc: RpcClient): Promise<number> {
    const hash = await rpc.call<string>('chain_getFinalizedHead');
    const header = await rpc.call<{ number: string }>('chain_getHeader', [hash]);
    return Number(header.number);
}
