/**
 * Sidecar, the Python client and Subsquid, as they are published, read the same calls as polkadot.js from blocks with audit
 * reports. `NSN_CHAIN_TOOLS` is the folder into which `scripts/setup.sh --chain-tools` has installed them.
 */
import assert from 'node:assert/strict';
import { writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { options } from '@nsn/types/polkadot';
import { ApiPromise, WsProvider } from '@polkadot/api';
import { folder, freePorts, run, start, startNode, stopAll, until } from './nodes.js';

const BLOCKS = 100;
const TOOLS = process.env.NSN_CHAIN_TOOLS;

const node = await startNode('node', '--super-node --state-pruning=archive');
const api = await ApiPromise.create({ provider: new WsProvider(node.ws), ...options });
after(async () => {
    await api.disconnect();
    stopAll();
});

// A validator audits itself as a storage node.
await writeFile(join(folder, 'bob.key'), '//Bob');
await node.command('peer', 'bind', '--key-file', 'bob.key');
await node.command('storage', 'register', '--capacity', '64GiB', '--key-file', 'bob.key');
await node.publish(join(import.meta.dirname, '../../../scripts/media/sample.mp4'), '--register-key-file', 'bob.key');
await until('the blocks', async () => (await api.derive.chain.bestNumberFinalized()).toNumber() >= BLOCKS, 3 * BLOCKS);

/** The names of the calls in all blocks, which `read` returns for one. */
async function callsOf(read) {
    const names = [];
    for (let number = 1; number <= BLOCKS; number++) names.push(...(await read(number)));
    return names;
}

const expected = await callsOf(async (number) => {
    const { block } = await api.rpc.chain.getBlock(await api.rpc.chain.getBlockHash(number));
    return Array.from(block.extrinsics, ({ method }) => `${method.section}.${method.method}`);
});

function check(names) {
    const plain = (name) => name.replaceAll('_', '').toLowerCase();
    assert.ok(expected.filter((name) => name === 'audits.report').length >= 3, 'too few reports');
    assert.deepEqual(names.map(plain), expected.map(plain));
}

async function checkScript(program, name) {
    const { stdout } = await run(program, join(import.meta.dirname, 'clients', name), node.ws, String(BLOCKS));
    check(JSON.parse(stdout));
}

test('the Python client reads each block', () => checkScript(join(TOOLS, 'python/bin/python'), 'substrate_interface.py'));

test('Subsquid reads each block', () => checkScript('node', 'subsquid.js'));

test('Sidecar reads each block', async () => {
    const [port] = await freePorts(1);
    const types = join(import.meta.dirname, '../../../docs/examples/sidecar.json');
    const env = { ...process.env, SAS_SUBSTRATE_URL: node.ws, SAS_SUBSTRATE_TYPES_BUNDLE: types, SAS_EXPRESS_PORT: port };
    start('sidecar', join(TOOLS, 'node_modules/.bin/substrate-api-sidecar'), [], { env });
    await until('Sidecar', async () => (await fetch(`http://127.0.0.1:${port}/`)).ok);

    const names = await callsOf(async (number) => {
        const block = await (await fetch(`http://127.0.0.1:${port}/blocks/${number}`)).json();
        assert.ok(block.extrinsics, JSON.stringify(block));
        return block.extrinsics.map(({ method }) => `${method.pallet}.${method.method}`);
    });
    check(names);
});
