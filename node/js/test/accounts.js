/**
 * `overlay.users`: 500 accounts send through a validator, each from an address of its own, while one of them floods. A
 * reader at another node counts what arrives. `overlay.users.refusal`: the node's CPU time for a refusal, relative to that
 * for a message that passes.
 *
 * The argument is the duration of the first part in seconds. The exit status is 1 if a target is missed.
 */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import { WebSocket } from 'ws';
import { report } from '../../../relay/web/test/pages/results.js';
import { permit, sign, toBytes, toHex } from '../dist/gossip/proof.js';
import { startNode, stopAll, until } from './nodes.js';
import { emptySlots, usage } from './usage.js';
import { bind, CHAT, chainWith, keyOf, login, meshes } from './wallets.js';

const SECONDS = Number(process.argv[2] ?? 180);
const ACCOUNTS = 500;

/** Messages a second of the 499 others together, of the 160 that users may send. */
const RATE = 100;
const FLOOD_RATE = 1000;

/** Messages of each kind whose CPU time is measured. */
const SAMPLES = 1500;
const MAX_GROWTH_MIB = 128;

const sockets = [];

/** Opens a connection as a proxy does for a client. Returns a function that makes a call. */
async function open(node, number, onNotification) {
    const socket = new WebSocket(node.ws, { headers: { 'x-forwarded-for': `198.18.${number >> 8}.${number & 255}` } });
    sockets.push(socket);
    await once(socket, 'open');
    const calls = new Map();
    let lastId = 0;
    socket.on('message', (data) => {
        const answer = JSON.parse(data);
        if (answer.params) return onNotification(answer.params.result);
        calls.get(answer.id)(answer);
        calls.delete(answer.id);
    });
    return (method, ...params) => {
        socket.send(JSON.stringify({ jsonrpc: '2.0', id: ++lastId, method, params }));
        return new Promise((resolve) => calls.set(lastId, resolve));
    };
}

/** Calls `call` with the numbers from 0 at a rate, and returns all results. */
async function paced(count, rate, call) {
    const began = performance.now();
    const results = [];
    for (let number = 0; number < count; number++) {
        const early = began + (number * 1000) / rate - performance.now();
        if (early > 0) await sleep(early);
        results.push(call(number));
    }
    return Promise.all(results);
}

try {
    const keys = Array.from({ length: ACCOUNTS }, (_, number) => keyOf(number, 'ed25519'));
    const chain = await chainWith(keys, { name: 'dev' });
    const validator = await startNode('validator', '--super-node --rpc-max-connections=600', { chain, settings: CHAT });
    const other = await startNode('other', '--relay', { chain, join: validator });
    await bind(validator, 'Bob');
    await meshes(validator, other);

    const genesis = await validator.call('chain_getBlockHash', 0);
    const users = [];
    for (const [number, pair] of keys.entries()) users.push({ permission: await permit(genesis, login(pair)), call: await open(validator, number) });
    const payloadOf = ({ permission }, text, topic = 'tasks') => toHex(sign(permission, topic, toBytes(`chat/${text}`.padEnd(100)), Date.now()));
    const submit = (user, payload) => user.call('p2p_v1_submit', 'tasks', payload);
    const [flooder, ...others] = users;

    const delays = new Map();
    const reader = await open(other, 0, ({ id, payload, created_ms: created }) => delays.set(id ?? payload, Date.now() - created));
    await reader('p2p_v1_subscribe', 'tasks');
    // A node sends at its full rate only some seconds after its binding.
    await sleep(25_000);

    const slotsBefore = await emptySlots(validator);
    const before = await usage(validator);
    // This process cannot sign as fast as it floods. A new payload follows each that has passed.
    let flood = payloadOf(flooder, 'flood');
    async function floodOnce(number) {
        const payload = flood;
        const { result } = await submit(flooder, payload);
        if (result && payload === flood) flood = payloadOf(flooder, `flood ${number}`);
        return result;
    }
    const own = (number) => toHex(toBytes(`own/${number}`));
    const [answers, flooded, ownAnswers] = await Promise.all([
        paced(RATE * SECONDS, RATE, (number) => submit(others[number % others.length], payloadOf(others[number % others.length], number))),
        paced(FLOOD_RATE * SECONDS, FLOOD_RATE, floodOnce),
        paced(10 * SECONDS, 10, (number) => validator.request('p2p_v1_publish', ['tasks', own(number)])),
    ]);
    const expected = [...answers.map(({ result }) => result), ...ownAnswers.map((_, number) => own(number))];
    await until('the last message', () => expected.every((id) => delays.has(id)), 15).catch(() => {});

    const after = await usage(validator);
    const sorted = Float64Array.from(delays.values()).sort();
    const detail = {
        messages: expected.length,
        flood_passed: new Set(flooded.filter(Boolean)).size,
        p99_ms: sorted[Math.floor(sorted.length * 0.99)],
        cores: (after.cpuMs - before.cpuMs) / (SECONDS * 1000),
        growth_mib: after.mib - before.mib,
        slots_missed: (await emptySlots(validator)) - slotsBefore,
    };
    report('overlay.users', [{ value: expected.filter((id) => !delays.has(id)).length, unit: 'lost', atMost: 0, detail }]);
    if ((detail.slots_missed > 0 || detail.growth_mib > MAX_GROWTH_MIB) && !process.env.NSN_ALLOW_MISSES) process.exitCode = 1;

    /** The CPU time of the node for each call, in milliseconds, with its idle work. */
    async function cost(reason, make) {
        const { cpuMs } = await usage(validator);
        const answers = await paced(SAMPLES, RATE, (number) => submit(others[number % others.length], make(others[number % others.length], `cost ${number}`)));
        assert.deepEqual(new Set(answers.map(({ error }) => error?.data.reason)), new Set([reason]));
        return ((await usage(validator)).cpuMs - cpuMs) / SAMPLES;
    }
    const passed = await cost(undefined, payloadOf);
    // The dearest refusal: only the second signature is wrong.
    const forged = await cost('wrong_signature', ({ permission }, text) => {
        const fields = { ...permission.fields, accountSignature: flooder.permission.fields.accountSignature };
        return payloadOf({ permission: { ...permission, fields } }, text);
    });
    report('overlay.users.refusal', [{ value: forged / passed, unit: 'x', atMost: 1, detail: { passed_ms: passed, forged_ms: forged } }]);
} finally {
    for (const socket of sockets) socket.terminate();
    stopAll();
}
