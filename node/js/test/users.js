/** The client of `@nsn/types/gossip` and the messages of users, at two real nodes: `NSN_NODE=PATH node --test test/users.js`. */
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { writeFile } from 'node:fs/promises';
import { connect as connectTcp, createServer } from 'node:net';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { connect } from '@nsn/types/gossip';
import { WebSocket } from 'ws';
import { permit, sign, toBytes, toHex, verify } from '../dist/gossip/proof.js';
import { folder, startNode, stopAll, until } from './nodes.js';
import { CHAT, chainWith, keyOf, login, meshes } from './wallets.js';

const KEYS = ['sr25519', 'ed25519', 'ecdsa'].map((type) => keyOf('user', type));
const [graylisted, flooder, quiet, traveller] = ['graylisted', 'flooder', 'quiet', 'traveller'].map((name) => keyOf(name));

const change = (genesis) => (genesis.reputation = { scores: [[graylisted.address, { director: 0, validator: 0, seeder: 0 }]] });
const chain = await chainWith([...KEYS, graylisted, flooder, quiet, traveller], { change });
const first = await startNode('first', '--super-node', { chain, settings: CHAT });
const second = await startNode('second', '--super-node', { chain, settings: CHAT, join: first });
await meshes(first, second);
const genesis = await first.call('chain_getBlockHash', 0);

const clients = [];
after(() => {
    for (const client of clients) client.close();
    stopAll();
});

function open(url) {
    clients.push(connect(url));
    return clients.at(-1);
}

/** The items of a prefix so far, in a list that grows. */
function collect(url, prefix, options) {
    const items = [];
    void (async () => {
        for await (const item of open(url).follow('tasks', { prefix, ...options })) items.push(item);
    })();
    return items;
}

const texts = (items) => items.filter(({ gap }) => !gap).map(({ text }) => text);
const page = async (node, prefix) => (await node.call('p2p_v1_messages', 'tasks', { prefix: toHex(toBytes(prefix)), own: true })).messages;

/** A payload of a user, with anything replaced. */
async function payloadOf(text, { pair = KEYS[0], chain = genesis, topic = 'tasks', prefix = 'chat/', createdMs = Date.now() } = {}) {
    return sign(await permit(chain, login(pair, prefix)), topic, toBytes(text), createdMs);
}

let lastAddress = 0;

/** Submits a payload as a proxy on the node's machine does, by default for a client that is new. */
async function submit(node, payload, { topic = 'tasks', address = `192.0.2.${++lastAddress}` } = {}) {
    const headers = { 'content-type': 'application/json', 'x-forwarded-for': address };
    const body = JSON.stringify({ jsonrpc: '2.0', id: 1, method: 'p2p_v1_submit', params: [topic, toHex(payload)] });
    return (await fetch(node.rpc, { method: 'POST', headers, body })).json();
}

test('accounts of each kind send, and readers at both nodes get the sender', async () => {
    const readers = [first, second].map(({ ws }) => collect(ws, 'chat/kind'));
    const sent = [];
    for (const pair of KEYS) {
        const user = await open(first.ws).signIn(login(pair));
        const text = `chat/kind ${pair.type} \u{1f600}`;
        sent.push({ id: await user.send('tasks', text), sender: pair.address, text, author: first.peer });
    }

    for (const items of readers) {
        await until('the messages', () => items.length >= sent.length);
        const got = items.map(({ id, sender, text, author }) => ({ id, sender, text, author }));
        assert.deepEqual(new Set(got), new Set(sent));
    }
    const said = (await page(second, 'chat/kind')).map(({ id, sender }) => `${id} ${sender}`);
    assert.deepEqual(said.sort(), sent.map(({ id, sender }) => `${id} ${sender}`).sort());
    const printed = await first.command('gossip', 'follow', 'tasks', '--prefix', 'chat/kind', '--count', '1');
    assert.equal(printed, `${sent[0].sender} ${sent[0].text}`);
    assert.equal(await first.metric('nsn_p2p_user_messages_total'), sent.length);
});

test('a wrong message is refused with its cause, and gets no sender if a node publishes it', async () => {
    const altered = await payloadOf('chat/bad altered');
    altered[10] ^= 1;
    const claimed = await payloadOf('chat/bad claimed');
    claimed.set(quiet.addressRaw, 'chat/bad claimed'.length + 1);
    const narrowed = await payloadOf('chat/bad prefix');
    narrowed['chat/bad prefix'.length] -= 1;
    const wrongly = [
        ['wrong_signature', altered],
        ['wrong_signature', claimed],
        ['wrong_signature', narrowed],
        ['wrong_signature', await payloadOf('chat/bad chain', { chain: `0x${'00'.repeat(32)}` })],
        ['wrong_signature', await payloadOf('chat/bad topic', { topic: 'recipes' })],
        ['expired', await payloadOf('chat/bad expired', { createdMs: Date.now() + 13 * 3600_000 })],
        ['wrong_time', await payloadOf('chat/bad old', { createdMs: Date.now() - 61_000 })],
        ['malformed', toBytes('chat/bad plain')],
    ];
    const byChain = [
        ['unknown_account', await payloadOf('chat/bad poor', { pair: keyOf('poor') })],
        ['graylisted', await payloadOf('chat/bad gray', { pair: graylisted })],
    ];
    for (const [, payload] of wrongly) assert.equal(verify(payload, genesis, 'tasks', Date.now()), undefined);

    const cases = [...wrongly, ...byChain];
    const items = collect(second.ws, 'chat/bad');
    for (const [reason, payload] of cases) {
        const { error } = await submit(first, payload);
        assert.deepEqual([error.code, error.data.reason], [-33003, reason]);
        await open(first.ws).publish('tasks', payload);
    }
    await until('the messages', () => items.length === cases.length);
    const all = [...items, ...(await page(first, 'chat/bad')), ...(await page(second, 'chat/bad'))];
    assert.deepEqual(all.map(({ sender }) => sender), Array(3 * cases.length).fill(null));
});

test('no user speaks where the operator has not allowed it', async () => {
    for (const [topic, text] of [['tasks', 'market/task'], ['tasks', 'chat'], ['recipes', 'chat/'], ['bft', 'chat/']]) {
        const { error } = await submit(first, await payloadOf(text, { topic, prefix: text }), { topic });
        assert.equal(error.data.reason, 'not_allowed');
    }
});

test('a replayed message is published once by a node, and shown once by the client', async () => {
    const items = collect(second.ws, 'chat/replay');
    const payload = await payloadOf('chat/replay one', { pair: quiet });
    const ids = new Set();
    for (let copy = 0; copy < 15; copy++) ids.add((await submit(first, payload)).result);
    ids.add((await submit(second, payload)).result);
    assert.equal(ids.size, 1);
    await until('both copies', async () => (await page(second, 'chat/replay')).length === 2);

    assert.ok((await submit(first, await payloadOf('chat/replay two', { pair: quiet }))).result, 'the copies have cost its account');
    await until('the next message', () => texts(items).includes('chat/replay two'));
    assert.deepEqual(texts(items), ['chat/replay one', 'chat/replay two']);
});

test('a flood of one account or address is told to wait, and leaves room for others', async () => {
    const payloads = await Promise.all(Array.from({ length: 30 }, (_, number) => payloadOf(`chat/flood ${number}`, { pair: flooder })));
    const refusals = async (answers) => (await Promise.all(answers)).flatMap(({ error }) => error ?? []);

    const ofAccount = await refusals(payloads.map((payload) => submit(second, payload)));
    assert.ok(ofAccount.length >= 15 && ofAccount.every(({ data }) => data.reason === 'account_limit' && data.retry_after_ms > 0));
    const forged = await payloadOf('chat/flood', { pair: quiet, topic: 'recipes' });
    const ofAddress = await refusals(payloads.map(() => submit(second, forged, { address: '198.51.100.1' })));
    assert.ok(ofAddress.filter(({ data }) => data.reason === 'address_limit').length >= 5);

    assert.ok((await submit(second, await payloadOf('chat/flood quiet', { pair: quiet }))).result);
    const user = await open(second.ws).signIn(login(flooder));
    assert.ok(await user.send('tasks', 'chat/flood patient'), 'the client waits');
});

test('a device whose clock is an hour off can send', async (context) => {
    const now = Date.now;
    context.mock.method(Date, 'now', () => now() + 3600_000);
    const user = await open(second.ws).signIn(login(KEYS[1]));
    assert.match(await user.send('tasks', 'chat/late'), /^0x[0-9a-f]{64}$/);
});

test('a message whose answer is lost is sent once, and its reader goes on', async (context) => {
    // Breaks all connections when the first two messages have passed it.
    const sockets = new Set();
    let cuts = 0;
    const proxy = createServer((client) => {
        const node = connectTcp(first.ports.rpc, '127.0.0.1');
        for (const socket of [client, node]) sockets.add(socket.on('error', () => {}));
        client.pipe(node);
        // A client waits for the answer to its close, and would keep this process alive.
        node.on('close', () => client.destroy());
        node.on('data', (bytes) => {
            const isAnswer = /"result":"0x[0-9a-f]{64}"/.test(bytes) && !bytes.includes(genesis);
            if (isAnswer && cuts++ < 2) sockets.forEach((socket) => socket.destroy());
            else client.write(bytes);
        });
    });
    await once(proxy.listen(0, '127.0.0.1'), 'listening');
    context.after(() => proxy.close());

    const url = `ws://127.0.0.1:${proxy.address().port}`;
    const items = collect(url, 'chat/cut');
    const user = await open(url).signIn(login(traveller));
    const sent = ['chat/cut same', 'chat/cut same', 'chat/cut last'];
    for (const text of sent) await user.send('tasks', text);
    await until('the last message', () => texts(items).includes(sent.at(-1)));
    assert.deepEqual([items.map(({ text }) => text), (await page(first, 'chat/cut')).length, cuts], [sent, 3, 5]);
});

test('a burst within the limit waits, and the largest payload passes', async () => {
    const client = open(first.ws);
    const items = collect(second.ws, 'large');
    const burst = Array.from({ length: 160 }, (_, number) => ({ jsonrpc: '2.0', id: number, method: 'p2p_v1_publish', params: ['recipes', toHex(Uint8Array.of(number))] }));
    const socket = new WebSocket(first.ws);
    await once(socket, 'open');
    const answers = [];
    socket.on('message', (data) => answers.push(JSON.parse(data)));
    for (const request of burst) socket.send(JSON.stringify(request));

    await client.publish('tasks', 'large'.padEnd(1 << 20));
    await assert.rejects(client.publish('video', new Uint8Array(8 << 20)), /too big/);
    await until('the burst', () => answers.length === burst.length && items.length === 1);
    socket.close();
    assert.deepEqual([answers.filter(({ error }) => error), items[0].bytes.length], [[], 1 << 20]);
});

test('more iterators than subscriptions get their messages', async () => {
    const client = open(second.ws);
    const rooms = Array.from({ length: 8 }, (_, number) => `room${number}/`);
    const firsts = rooms.map(async (prefix) => (await client.follow('tasks', { prefix }).next()).value.text);
    await sleep(500);
    for (const room of rooms) await open(first.ws).publish('tasks', room);
    assert.deepEqual(await Promise.all(firsts), rooms);
});

test('subscriptions that end during a large message leave the connection usable', async () => {
    const socket = new WebSocket(second.ws);
    await once(socket, 'open');
    const call = (method, ...params) => socket.send(JSON.stringify({ jsonrpc: '2.0', id: method, method, params }));
    let ended = 0;
    const { next: after } = await first.call('p2p_v1_messages', 'tasks');
    const subscribe = () => call('p2p_v1_subscribe', 'tasks', { prefix: toHex(toBytes('large')), after });
    socket.on('message', (data) => {
        const { id, result } = JSON.parse(data);
        if (id === 'p2p_v1_subscribe') call('p2p_v1_unsubscribe', result);
        if (id === 'p2p_v1_unsubscribe' && ++ended < 20) subscribe();
    });
    subscribe();
    await until('the subscriptions', () => ended === 20);
    await until('an empty budget', async () => (await second.metric('nsn_rpc_unsent_message_bytes')) === 0, 10);
    socket.close();
});

test('content get finds a result through a node that lacks it', async () => {
    await writeFile(join(folder, 'result.bin'), 'a result');
    const id = await first.publish('result.bin');
    const printed = await until('the result', () => second.command('content', 'get', id, '--find', '-o', '-'));
    assert.equal(printed, 'a result');
    await assert.rejects(second.command('content', 'get', id, '-o', '-'), 'only on request');
    await assert.rejects(second.command('content', 'get', '0'.repeat(64), '--find'), /found no provider/);
});

test('a reader learns of a restart, and gets no message twice', async () => {
    const items = collect(second.ws, 'restart');
    const client = open(first.ws);
    await client.publish('tasks', 'restart before');
    await until('the first message', () => items.length === 1);
    await second.stop();
    await client.publish('tasks', 'restart during', { allowNoPeers: true });
    await second.start();

    await until('the second message', () => texts(items).length === 2);
    assert.deepEqual(items.map(({ gap, text }) => gap || text), ['restart before', true, 'restart during']);
});

test('example hello.js prints its message', async (context) => {
    const env = { ...process.env, NODE: first.ws };
    const hello = spawn('node', [join(import.meta.dirname, '../../../docs/examples/hello.js')], { env, stdio: ['ignore', 'pipe', 'inherit'] });
    context.after(() => hello.kill());
    let printed = '';
    hello.stdout.on('data', (bytes) => (printed += bytes));
    await until('the message', () => printed.includes('chat/hello\n'));
});
