/** Accounts with keys of each kind, and nodes at which they can send. */
import { writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { Keyring } from '@polkadot/api';
import { u8aToHex, u8aWrapBytes } from '@polkadot/util';
import { cryptoWaitReady } from '@polkadot/util-crypto';
import { folder, PROGRAM, run, until } from './nodes.js';

await cryptoWaitReady();

/** The settings of a public node for the chat. */
export const CHAT = 'overlay.gossip.user_prefixes = ["tasks:chat/"]';

export const keyOf = (name, type = 'sr25519') => new Keyring({ type }).addFromUri(`//${name}`);

/** Signs as the polkadot.js extension does in `signRaw`. */
export const signRaw = (pair, data) => u8aToHex(pair.sign(u8aWrapBytes(data)));

/** The options of `signIn` for a key. */
export const login = (pair, prefix = 'chat/') => ({ address: pair.address, prefix, sign: (data) => signRaw(pair, data) });

/** Writes a test chain in which the keys have money, after `change` has had its genesis. Returns the file. */
export async function chainWith(pairs, { name = 'dev-fast', change, program = PROGRAM } = {}) {
    const chain = JSON.parse((await run(program, 'export-chain-spec', `--chain=${name}`)).stdout);
    const { patch } = chain.genesis.runtimeGenesis;
    patch.balances.balances.push(...pairs.map(({ address }) => [address, 1e15]));
    change?.(patch);

    const file = join(folder, 'chain.json');
    // Large balances must stay integers.
    await writeFile(file, JSON.stringify(chain).replace(/(?<=,)[\d.]+e\+\d+(?=\])/g, (number) => BigInt(Number(number))));
    return file;
}

/** Binds a node to a development account, and waits until the node knows it. */
export async function bind(node, name) {
    await until('the chain', async () => Number((await node.call('chain_getHeader')).number) > 0);
    await writeFile(join(folder, `${name}.key`), `//${name}`);
    await node.command('peer', 'bind', '--key-file', `${name}.key`);
    await until('the binding', async () => (await node.call('p2p_v1_reputation', node.peer)).account);
}

/** Waits until each node has a mesh. */
export const meshes = (...nodes) =>
    until('the meshes', async () => {
        const states = await Promise.all(nodes.map((node) => node.call('p2p_v1_status')));
        return states.every(({ topics }) => topics.every(({ mesh }) => mesh > 0));
    });
