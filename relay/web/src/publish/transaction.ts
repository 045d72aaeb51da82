/**
 * Signs a call once, and follows it into a finalised block. The nonce is that of the best block and ignores the node's pool,
 * so of the calls before and after a reload the chain executes only one.
 */

import { Blake2256, u32 } from '@polkadot-api/substrate-bindings';
import type { getTxCreator } from 'polkadot-api/tx-creator';
import { fromHex, toHex } from 'polkadot-api/utils';
import { defer, NEVER, of, startWith } from 'rxjs';
import { bestBlock, finalBlock, findTransaction, type Block, type Inclusion } from './blocks.js';
import { RpcError, type Rpc } from './rpc.js';
import type { Call, EventRecord, Runtime, Variant } from './runtime.js';

/** Least number of blocks for which a signature is valid, and the most that its encoding states exactly. */
const MIN_LIFETIME = 48;
const MAX_LIFETIME = 4096;

/** The pool's errors for a transaction that it has seen already, or whose nonce another one there has. */
const KNOWN_TO_POOL = [1012, 1013, 1014];

export type Creator = ReturnType<typeof getTxCreator>;

/** An account and its connection to the chain. */
export interface Sender {
    readonly rpc: Rpc;
    readonly runtime: Runtime;
    readonly creator: Creator;
    readonly address: string;
}

interface Transaction {
    readonly hex: string;
    readonly nonce: number;
    /** The finalised block after which it is valid, and the number of the block at which that ends. */
    readonly birth: Block;
    readonly death: number;
}

/** Resolves when the call has succeeded in a finalised block. */
export async function execute(sender: Sender, call: Call): Promise<void> {
    const transaction = await sign(sender, call);
    await submit(sender, transaction);

    const { block, index } = await awaitInclusion(sender, transaction);
    const failure = failureOf(await sender.runtime.events(block), index);
    if (failure) throw new Error(`the chain refuses the call: ${nameOf(failure)}`);
}

async function sign({ rpc, runtime, creator, address }: Sender, call: Call): Promise<Transaction> {
    const genesisHash = await rpc.call<string>('chain_getBlockHash', 0);
    const birth = await finalBlock(rpc);
    const best = await bestBlock(rpc);
    const { nonce } = await runtime.account(address, best.hash);
    const period = Math.min(MAX_LIFETIME, 2 ** Math.ceil(Math.log2(best.number - birth.number + MIN_LIFETIME)));

    const context = { metadata: runtime.metadata, bestBlockHash: best.hash, bestBlockHeight: best.number, genesisHash, token: null };
    const hex = await creator(
        { version: 1, signer: null, callData: runtime.encode(call), extensions: [], txExtVersion: null, context },
        { nonce, mortality: { mortal: true, period, at: birth } },
        {
            blocks: NEVER.pipe(startWith({ type: 'finalized' as const, finalized: birth, tips: [best] })),
            hasher: (payload) => of(Blake2256(payload)),
            // For signers that ignore the option `nonce`. An HTTPS front does not pass their call on.
            call: (name, input, at) =>
                name === 'AccountNonceApi_account_nonce' ? of(u32.enc(nonce)) : defer(async () => fromHex(await rpc.call('state_call', name, toHex(input), at))),
        },
        false,
    );
    return { hex: hex.toLowerCase(), nonce, birth, death: birth.number + period };
}

/** Gives the transaction to the node. After a lost response it is sent twice, so a nonce in use is no failure yet. */
async function submit({ rpc, runtime, address }: Sender, { hex, nonce }: Transaction): Promise<void> {
    try {
        await rpc.call('author_submitExtrinsic', hex);
    } catch (error) {
        if (!(error instanceof RpcError)) throw error;

        const isNonceInUse = KNOWN_TO_POOL.includes(error.code) || (await runtime.account(address)).nonce > nonce;
        if (!isNonceInUse) throw new Error(`the node refuses the call: ${error.message}`, { cause: error });
    }
}

/** Waits until a finalised block has used the nonce. Only then it reads blocks, which are large. */
async function awaitInclusion({ rpc, runtime, address }: Sender, { hex, nonce, birth, death }: Transaction): Promise<Inclusion> {
    for (let checked = birth; checked.number < death; ) {
        const newest = await finalBlock(rpc, checked);
        if ((await runtime.account(address, newest.hash)).nonce > nonce) {
            const inclusion = await findTransaction(rpc, hex, checked.number + 1, Math.min(newest.number, death));
            if (!inclusion) throw new Error(`the call has lost its nonce to another transaction of ${address}: publish the film again to go on`);
            return inclusion;
        }

        // A node loses its pool when it restarts.
        await rpc.tryCall('author_submitExtrinsic', hex);
        checked = newest;
    }
    throw new Error('the call has expired before it was in a block: publish the film again to go on');
}

function failureOf(records: EventRecord[], index: number): Variant | undefined {
    const events = records.filter(({ phase }) => phase.type === 'ApplyExtrinsic' && phase.value === index).map(({ event }) => event);
    return events.find(({ type, value }) => type === 'System' && value.type === 'ExtrinsicFailed')?.value.value?.dispatch_error;
}

function nameOf(error: Variant): string {
    return error.value?.type ? nameOf(error.value) : (error.type ?? '');
}
