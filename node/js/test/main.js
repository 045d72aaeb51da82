/**
 * Checks the description of the methods, the examples of `docs/examples` and client libraries at real nodes:
 * `NSN_NODE=PATH npm test`. Each client decodes all blocks so far, and at least `NSN_BLOCKS`.
 * `NSN_SUBXT` is the path of the client in `scripts/subxt`.
 */
import assert from 'node:assert/strict';
import { execFile, spawn } from 'node:child_process';
import { readFile, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import { after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import { options } from '@nsn/types/polkadot';
import openrpc from '@open-rpc/meta-schema';
import { ApiPromise, Keyring, WsProvider } from '@polkadot/api';
import { Ajv } from 'ajv';
import { fill } from './fill.js';
import { startNetwork } from './network.js';
import { folder, PROGRAM, run as runProgram, stopAll, until } from './nodes.js';

const EXAMPLES = join(import.meta.dirname, '../../../docs/examples');

const { origin, relay } = await startNetwork();
const api = await ApiPromise.create({ provider: new WsProvider(origin.ws), ...options });
after(async () => {
    await api.disconnect();
    stopAll();
});

const bob = new Keyring({ type: 'sr25519' }).addFromUri('//Bob');

/** Runs a command at the super-node. */
const command = (...args) => origin.command(...args);

/** Publishes a new file on the super-node. Returns its content id. */
async function publish(name, ...options) {
    const file = join(folder, name);
    await writeFile(file, name.repeat(1000));
    return JSON.parse(await command('content', 'publish', file, '--json', ...options)).content_id;
}

/** Writes the key file of a development account. */
async function keyFile(name) {
    const file = join(folder, `${name}.json`);
    await writeFile(file, JSON.stringify({ secretPhrase: `//${name}` }));
    return file;
}

/** Runs a program at a node. Returns what it prints; fails if it warns of anything. */
async function run(node, program, ...args) {
    const env = { ...process.env, NODE: node.ws };
    const { stdout, stderr } = await promisify(execFile)(program, args, { env, maxBuffer: 1 << 26 });
    assert.equal(stderr, '');
    return stdout;
}

const hex = (text) => `0x${Buffer.from(text).toString('hex')}`;

const example = (node, name, ...args) => run(node, 'node', join(EXAMPLES, name), ...args);

/** Starts the example of js-libp2p with the relay as its only known peer. Returns a function for its next line. */
async function startPeer(context, genesis, id, file) {
    const { listen_addrs: addresses, peer_id: peerId } = await relay.call('p2p_v1_status');
    const address = `${addresses.find((it) => it.includes('/tcp/'))}/p2p/${peerId}`;
    const program = join(EXAMPLES, 'libp2p/peer.js');
    const peer = spawn('node', [program, genesis, address, id, file], { stdio: ['ignore', 'pipe', 'inherit'] });
    context.after(() => peer.kill());

    const lines = createInterface({ input: peer.stdout })[Symbol.asyncIterator]();
    return async () => (await lines.next()).value;
}

test('example follow.js prints known and new films, also after a restart', async () => {
    const known = await publish('known.txt');
    await until('the announcement', async () => (await relay.call('content_v1_announced')).length > 0);
    const env = { ...process.env, NODE: relay.ws };
    const follower = spawn('node', [join(EXAMPLES, 'follow.js')], { env, stdio: ['ignore', 'pipe', 'inherit'] });
    const lines = createInterface({ input: follower.stdout })[Symbol.asyncIterator]();
    assert.match((await lines.next()).value, new RegExp(`^${known}, `));
    const first = await publish('first.txt');
    assert.match((await lines.next()).value, new RegExp(`^${first}, `));
    await relay.restart();
    const second = await publish('second.txt');
    assert.match((await lines.next()).value, new RegExp(`^${second}, `));
    follower.kill();
});

test('js-libp2p fetches a film and exchanges gossip', { timeout: 120_000 }, async (context) => {
    const sample = join(EXAMPLES, '../../scripts/media/sample.mp4');
    const { content_id: id } = JSON.parse(await command('content', 'publish', sample, '--json'));
    await until('a provider', async () => (await relay.call('content_v1_findProviders', id))?.length > 0);
    const payloads = [];
    // polkadot.js resolves a subscription only with its first item.
    const subscribed = api.rpc.p2p.subscribe('tasks', ({ payload }) => payloads.push(payload));

    const file = join(folder, 'fetched.mp4');
    const nextLine = await startPeer(context, api.genesisHash.toHex(), id, file);
    assert.equal(await nextLine(), `provider ${await origin.call('system_localPeerId')}`);
    assert.equal(await nextLine(), `saved ${file}`);
    assert.ok((await readFile(file)).equals(await readFile(sample)));

    await until('the message of the peer', () => payloads.includes(hex('hello')));
    context.after(await subscribed);
    // The relay has `strict_sign = false`, so the peer drops its message.
    await relay.call('p2p_v1_publish', 'tasks', hex('dropped'));
    // The last one reaches the relay in pieces.
    for (const text of ['one', 'two', 'large'.repeat(40_000)]) {
        await origin.call('p2p_v1_publish', 'tasks', hex(text));
        assert.equal(await nextLine(), `received "${text}"`);
    }
});

test('ten js-libp2p listeners at one node get each message that it forwards', { timeout: 240_000 }, async (context) => {
    const id = await publish('small.txt');
    await until('a provider', async () => (await relay.call('content_v1_findProviders', id))?.length > 0);
    const listeners = [];
    for (let number = 0; number < 10; number++) {
        const file = join(folder, `small-${number}.txt`);
        const nextLine = await startPeer(context, api.genesisHash.toHex(), id, file);
        for (let line; line !== `saved ${file}`; ) assert.ok((line = await nextLine()));
        listeners.push(nextLine);
    }

    // They have fetched the film from the author, which would send them its messages itself.
    for (const { peer_id: peer } of await relay.call('p2p_v1_peers')) {
        if (peer !== origin.peer) assert.ok(await origin.call('p2p_v1_ban', peer, null, 'a listener'));
    }
    // Longer than an unused connection lasts.
    await sleep(30_000);
    assert.equal((await origin.call('p2p_v1_status')).connected_peers, 1);

    const texts = Array.from({ length: 100 }, (_, number) => `message ${number}`);
    for (const text of texts) assert.equal(await origin.call('p2p_v1_publish', 'tasks', hex(text)), null);
    for (const nextLine of listeners) {
        const missing = new Set(texts.map((text) => `received "${text}"`));
        while (missing.size > 0) missing.delete((await nextLine()) ?? assert.fail('a listener has ended'));
    }
});

test('js-libp2p of another chain is refused', async (context) => {
    const other = 'ab'.repeat(32);
    await startPeer(context, other, other, join(folder, 'nothing'));
    await until('the refusal', async () => (await relay.call('p2p_v1_status')).refused.other_chain > 0);
});

test('example bind.js binds a relay', async () => {
    assert.match(await example(relay, 'bind.js', await keyFile('Bob')), new RegExp(`is bound to ${bob.address}\n$`));
});

test('example films.js names films and relays', async () => {
    const alice = await keyFile('Alice');
    await command('peer', 'bind', '--key-file', alice);
    await command('storage', 'register', '--units', '1', '--key-file', alice);
    await publish('film.txt', '--register', alice);
    const { peer_id: peer } = await relay.call('relay_v1_status');
    const printed = await until('the relay', async () => {
        const printed = await example(origin, 'films.js', 'eu');
        return printed.includes(peer) && printed;
    });
    assert.match(printed, new RegExp(`^film.txt, 8000 bytes, [0-9a-f]{64}\n +${peer}, load \\d+ of 255$`, 'm'));
});

test('example score.js says why a score moved', async () => {
    const failed = api.tx.reputation.record([[bob.address, 'AuditFailed', 1]]);
    const alice = new Keyring({ type: 'sr25519' }).addFromUri('//Alice');
    await new Promise((resolve, reject) => {
        const follow = ({ status }) => status.isFinalized && resolve();
        api.tx.sudo.sudo(failed).signAndSend(alice, follow).catch(reject);
    });
    const printed = await example(origin, 'score.js', bob.address);
    // Audits of Bob's relay add to the score, at moments that depend on the machine's speed.
    assert.match(printed, /seeder: (?!500)\d{3}/);
    assert.match(printed, /^block \d+: Seeder -50 to \d+, cause: Governance$/m);
});

test('example scores.js prints all accounts', async () => {
    assert.match(await example(origin, 'scores.js'), new RegExp(`^${bob.address}: .*"seeder":(?!500)\\d{3}`, 'm'));
});

/** Arguments for each required parameter of the methods. */
async function parameters() {
    const film = await publish('film.txt');
    const { http } = await relay.call('relay_v1_status');
    assert.equal((await fetch(`http://${http.http}/v1/content/${film}`)).status, 200);
    await writeFile(join(await origin.call('content_v1_inbox'), 'inbox.txt'), 'a film');
    const { peer_id: peer } = await relay.call('p2p_v1_status');
    return {
        ...{ account: bob.address, blob: film, content_id: film, name: 'inbox.txt', nonce: 0, payload: '0x01', peer },
        ...{ address: peer, peer_id: peer, key: 'test/key' },
        ...{ jpeg: '0xffd8ffd9', offset: 0, seconds: 1, subscription: '1', target: '203.0.113.9', topic: 'tasks' },
    };
}

test('methods answer as described', async () => {
    const document = await origin.call('rpc.discover');
    assert.deepEqual(document, JSON.parse(await readFile(new URL('../openrpc.json', import.meta.url), 'utf8')));
    const ajv = new Ajv({ strict: false, validateFormats: false });
    // The schema of OpenRPC refers to that of JSON schemas on the internet.
    const schema = JSON.stringify(openrpc.openrpcDocument).replaceAll(/"\$(ref|schema)":"https:[^"]*"/g, '"title":""');
    assert.ok(ajv.validate(JSON.parse(schema), document), ajv.errorsText());
    ajv.addSchema(document, 'document');

    const groups = /^(content|live|network|node|p2p|relay|storage|upload)_/;
    const own = (await origin.call('rpc_methods')).methods.filter((name) => groups.test(name));
    assert.deepEqual(document.methods.map(({ name }) => name).sort(), own.sort());

    const known = { ...(await parameters()), link: '-/none', total_len: 1000 };
    // The methods of the overlay have another parameter of this name.
    const denied = { ...known, target: '0'.repeat(64) };
    const worker = { account: '5GrwvaEF5zXb26Fz9rcQpDWS57CtERHpNehXCPcNoHGKutQY', converts: false, takes_all: false };
    const report = { event: 'failed', message: '' };
    const invitation = { name: 'lectures', room: 1000, days: 1, worker, link: 'none', revision: 0, report, content_ids: [] };
    const last = ['network_v1_handover', 'content_v1_remove', 'relay_v1_drainWithin', 'relay_v1_drain'];
    const methods = [...document.methods.entries()].sort(([, a], [, b]) => last.indexOf(a.name) - last.indexOf(b.name));
    for (const [index, { name, params }] of methods) {
        // Only a WebSocket has subscriptions.
        if (/ubscribe$/.test(name)) continue;
        // It needs a signed payload, and users.js tests its answer.
        if (name === 'p2p_v1_submit') continue;
        // Only a node that leaves has a handover.
        if (name === 'network_v1_handover') await relay.command('peer', 'unbind', '--key-file', await keyFile('Bob'));

        const values = name.startsWith('upload_') ? invitation : name === 'relay_v1_deny' ? denied : known;
        const required = params.filter(({ required }) => required).map(({ name }) => [name, values[name]]);
        const named = Object.fromEntries(required);
        const results = await until(name, async () => {
            const responses = [await origin.request(name, named), await relay.request(name, named)];
            const results = responses.filter((response) => 'result' in response);
            return results.length > 0 && results;
        });
        const validate = ajv.compile({ $ref: `document#/methods/${index}/result/schema` });
        for (const { result } of results) assert.ok(validate(result), `${name}: ${ajv.errorsText(validate.errors)}`);
    }
});

test('misspelt parameters are refused by name', async () => {
    const { error } = await origin.request('relay_v1_find', { Region: 'eu' });
    assert.equal(error.code, -32602);
    assert.match(error.message, /no parameter "Region"; the nearest one is "region"/);
});

test('smoldot follows the chain to a finalised block', async () => {
    const file = join(folder, 'chain.json');
    await runProgram(PROGRAM, 'export-chain-spec', '--chain=dev', '--raw', '--output', file);
    const bootNodes = (await origin.call('system_localListenAddresses')).filter((address) => address.includes('/ws'));
    await writeFile(file, JSON.stringify({ ...JSON.parse(await readFile(file, 'utf8')), bootNodes }));

    const seen = JSON.parse(await run(origin, 'node', join(import.meta.dirname, 'clients/smoldot.js'), file));
    assert.equal(seen.hash, await origin.call('chain_getBlockHash', seen.number));
    assert.equal(seen.stored, seen.number);
    assert.ok(seen.number > 0 && seen.extrinsics > 0);
});

test('clients sign, and decode each call and event', async (context) => {
    const names = await fill(api);
    const height = async () => (await api.rpc.chain.getHeader()).number.toNumber();
    const blocks = Math.max(Number(process.env.NSN_BLOCKS ?? 0), await height());
    while ((await height()) < blocks) await new Promise((resolve) => setTimeout(resolve, 1000));
    const script = (name) => ['node', join(import.meta.dirname, 'clients', name)];
    const clients = { 'polkadot.js': script('polkadot.js'), 'polkadot-api': script('papi.js') };
    if (process.env.NSN_SUBXT) clients.subxt = [process.env.NSN_SUBXT];
    const hash = await readFile(new URL('../../../runtime/metadata-hash', import.meta.url), 'utf8');
    for (const [client, command] of Object.entries(clients)) {
        await context.test(client, async () => {
            const printed = await run(origin, ...command, origin.ws, String(blocks), hash);
            const decoded = new Set(JSON.parse(printed));
            assert.deepEqual(names.filter((name) => !decoded.has(name)), []);
        });
    }
});
