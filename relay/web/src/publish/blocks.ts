/** Reads blocks by JSON-RPC. */

import { pause } from '../upload/request.js';
import type { Rpc } from './rpc.js';

/** Time in ms between two questions for the newest finalised block. */
const POLL_MS = 1000;

export interface Block {
    readonly hash: string;
    readonly number: number;
    readonly parent: string;
}

/** The place of a transaction: the hash of its block, and its index there. */
export interface Inclusion {
    readonly block: string;
    readonly index: number;
}

interface Header {
    readonly number: string;
    readonly parentHash: string;
}

export const bestBlock = (rpc: Rpc): Promise<Block> => newBlock(rpc, 'chain_getBlockHash');

/** The newest finalised block. With `known`, it waits for another one. */
export const finalBlock = (rpc: Rpc, known?: Block): Promise<Block> => newBlock(rpc, 'chain_getFinalizedHead', known);

async function newBlock(rpc: Rpc, method: string, known?: Block): Promise<Block> {
    for (;;) {
        const hash = await rpc.call<string>(method);
        // After a failover, the next node may not have the block yet.
        const header = hash === known?.hash ? null : await rpc.call<Header | null>('chain_getHeader', hash);
        if (header) return { hash, number: Number(header.number), parent: header.parentHash };

        await pause(POLL_MS);
    }
}

/** Searches the finalised blocks with the numbers from `first` to `last` for a transaction. */
export async function findTransaction(rpc: Rpc, transaction: string, first: number, last: number): Promise<Inclusion | undefined> {
    for (let number = first; number <= last; number++) {
        const hash = await rpc.call<string | null>('chain_getBlockHash', number);
        const found = hash && (await rpc.call<{ block: { extrinsics: string[] } } | null>('chain_getBlock', hash));
        if (!found) throw new Error(`the node lacks block ${String(number)}: publish the film again to go on`);

        const index = found.block.extrinsics.indexOf(transaction);
        if (index >= 0) return { block: hash, index };
    }
    return undefined;
}
