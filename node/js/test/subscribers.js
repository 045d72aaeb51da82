/**
 * `overlay.subscribers`: 1,000 WebSockets at a validator get 10 messages a second from another node, beside a subscriber
 * that has stalled. `overlay.subscribers.stalled`: then 200 more stall, and ask for more than the node's budget.
 *
 * The argument is the duration of the first part in seconds. The exit status is 1 if a target is missed.
 */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { performance } from 'node:perf_hooks';
import { clearInterval, setInterval } from 'node:timers';
import { setTimeout as sleep } from 'node:timers/promises';
import { WebSocket } from 'ws';
import { report } from '../../../relay/web/test/pages/results.js';
import { startNode, stopAll, until } from './nodes.js';
import { emptySlots, usage } from './usage.js';
import { bind } from './wallets.js';

const SECONDS = Number(process.argv[2] ?? 60);
const STALLED_SECONDS = 40;
const SUBSCRIBERS = 1000;
const STALLED_SUBSCRIBERS = 200;
const INTERVAL_MS = 100;
const PAYLOAD_BYTES = 256;

const MIB = 1 << 20;
const BUDGET_MIB = 256;
/** Messages of 1 MiB that a stalled subscriber asks for. They are more than its socket's buffers hold. */
const LARGE_MESSAGES = 12;

const sockets = [];

/** Subscribes on a new connection. Without `onMessage`, the connection then reads nothing. */
async function subscribe(node, subscriptions, onMessage) {
    const socket = new WebSocket(node.ws);
    sockets.push(socket.on('error', () => {}));
    await once(socket, 'open');

    for (const params of subscriptions) {
        socket.send(JSON.stringify({ jsonrpc: '2.0', id: 1, method: 'p2p_v1_subscribe', params }));
        const [answer] = await once(socket, 'message');
        assert.equal(JSON.parse(answer).error, undefined);
    }
    if (onMessage) socket.on('message', (data) => onMessage(JSON.parse(data).params.result));
    else socket.pause();
}

async function publish(node, topic, payload) {
    assert.equal((await node.request('p2p_v1_publish', [topic, `0x${payload.toString('hex')}`])).error, undefined);
}

/** Publishes small messages beside `disturb`, and prints what `readers` have got of them. */
async function measure(bench, { validator, author, readers, seconds, disturb }) {
    for (const reader of readers) reader.clear();
    const count = (seconds * 1000) / INTERVAL_MS;
    const slotsBefore = await emptySlots(validator);
    const before = await usage(validator);
    const began = performance.now();

    const samples = [];
    const sample = async () => ({ ...(await usage(validator)), unsent: await validator.metric('nsn_rpc_unsent_message_bytes') });
    const sampler = setInterval(() => samples.push(sample()), 1000);
    const calls = [disturb?.()];
    for (let number = 0; number < count; number++) {
        await sleep(Math.max(0, began + number * INTERVAL_MS - performance.now()));
        calls.push(publish(author, 'tasks', Buffer.from(String(number).padEnd(PAYLOAD_BYTES))));
    }
    await Promise.all(calls);
    await until('the last message', () => readers.every(({ size }) => size === count), 10).catch(() => {});
    clearInterval(sampler);

    const after = await usage(validator);
    const elapsed = performance.now() - began;
    const taken = await Promise.all(samples);
    const delays = Float64Array.from(readers.flatMap((reader) => [...reader.values()])).sort();
    const lost = count * SUBSCRIBERS - delays.length;
    const detail = {
        deliveries: delays.length,
        p99_ms: delays[Math.floor(delays.length * 0.99)],
        cores: Number(((after.cpuMs - before.cpuMs) / elapsed).toFixed(2)),
        memory_mib: before.mib,
        growth_mib: Math.max(...taken.map(({ mib }) => mib)) - before.mib,
        unsent_mib: Math.round(Math.max(...taken.map(({ unsent }) => unsent)) / MIB),
        slots_missed: (await emptySlots(validator)) - slotsBefore,
    };
    report(bench, [{ value: lost, unit: 'lost', atMost: 0, detail }]);

    assert.ok(detail.unsent_mib > 0, 'no subscriber has stalled');
    // The allocator keeps some of what the node has freed.
    const isBounded = detail.unsent_mib <= BUDGET_MIB && detail.growth_mib <= 2 * BUDGET_MIB;
    if ((lost + detail.slots_missed > 0 || !isBounded) && !process.env.NSN_ALLOW_MISSES) process.exitCode = 1;
}

try {
    const validator = await startNode('validator', '--super-node --rpc-max-connections=1300', { chain: 'dev' });
    const author = await startNode('author', '--relay', { join: validator, chain: 'dev' });
    await bind(author, 'Bob');

    const publishLarge = async () => {
        for (let number = 0; number < LARGE_MESSAGES; number++) await publish(author, 'recipes', Buffer.alloc(MIB, number));
    };
    const stall = () => subscribe(validator, [['tasks'], ['recipes']]);

    // Each reader has the delay of each message, by the first bytes of the payload.
    const readers = Array.from({ length: SUBSCRIBERS }, () => new Map());
    for (const reader of readers) {
        await subscribe(validator, [['tasks']], (message) => reader.set(Number(message.payload.slice(0, 14)), Date.now() - message.created_ms));
    }
    await stall();
    await publishLarge();
    await measure('overlay.subscribers', { validator, author, readers, seconds: SECONDS });

    for (let number = 0; number < STALLED_SUBSCRIBERS; number++) await stall();
    await measure('overlay.subscribers.stalled', { validator, author, readers, seconds: STALLED_SECONDS, disturb: publishLarge });

    for (const socket of sockets) socket.terminate();
    await until('an empty budget', async () => (await validator.metric('nsn_rpc_unsent_message_bytes')) === 0, 30);
} finally {
    for (const socket of sockets) socket.terminate();
    stopAll();
}
