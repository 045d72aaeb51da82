/**
 * The job market of docs/referee.md with two honest workers and one that copies, beside an application at its full rate.
 * One worker's node restarts, and the other's is cut off for 30 s. It changes the firewall, so it runs only in a network
 * namespace of its own: `scripts/clients.sh market`.
 */
import assert from 'node:assert/strict';
import { writeFile } from 'node:fs/promises';
import { networkInterfaces } from 'node:os';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { connect } from '@nsn/types/gossip';
import { folder, run, start, startNode, stopAll, until } from './nodes.js';
import { bind, keyOf, meshes } from './wallets.js';

const MARKET = join(import.meta.dirname, '../../../docs/examples/market');
const TASKS = 10;
const CUT_MS = 30_000;

/** Time in which the copier takes an answer for its own copy. */
const ECHO_MS = 3000;

/** The rate limit of a bound node. */
const MESSAGES_A_SECOND = 320;

assert.ok(process.env.NSN_ISOLATED && Object.keys(networkInterfaces()).join() === 'lo', 'run scripts/clients.sh market');

const board = await startNode('board', '--super-node');
const names = ['Charlie', 'Dave', 'Ferdie'];
const workers = await Promise.all(names.map((name) => startNode(name, '--super-node', { join: board })));
await Promise.all(workers.map((node, index) => bind(node, names[index])));
const [restarted, cut, copier] = workers;

const client = connect(copier.ws);
after(() => {
    client.close();
    stopAll();
});

const program = (name, node, file, ...args) => start(name, 'node', [join(MARKET, file), ...args], { env: { ...process.env, NODE: node.ws } });

/** Repeats the answers of the others as its own, also when they answer again because the board could not fetch a result. */
async function copy() {
    const copiedAt = new Map();
    for await (const { text } of client.follow('tasks', { prefix: 'market/' })) {
        if (!/"(commit|reveal)"/.test(text) || Date.now() - (copiedAt.get(text) ?? 0) < ECHO_MS) continue;
        copiedAt.set(text, Date.now());
        await client.publish('tasks', text);
    }
}

/** Sends on the market's topic until `signal` aborts. Returns the number of messages a second. */
async function flood(signal) {
    const began = performance.now();
    let sent = 0;
    while (!signal.aborted) {
        const due = Math.floor(((performance.now() - began) / 1000) * MESSAGES_A_SECOND) - sent;
        await Promise.all(Array.from({ length: Math.min(due, MESSAGES_A_SECOND) }, () => client.publish('tasks', `other/${sent++}`)));
        await sleep(20);
    }
    return sent / ((performance.now() - began) / 1000);
}

async function cutOff({ ports }) {
    const all = `{ ${ports.overlay}, ${ports.shards}, ${ports.chain} }`;
    await run('nft', `table inet cut { chain input { type filter hook input priority 0; th dport ${all} drop; th sport ${all} drop; }; }`);
    await sleep(CUT_MS);
    await run('nft', 'delete table inet cut');
}

test('each task is done, honest workers gain, and the copier loses', { timeout: 480_000 }, async (context) => {
    await writeFile(join(folder, 'root.key'), '//Alice');
    await writeFile(join(folder, 'referee.key'), '//Eve');
    await board.command('root', 'referee', keyOf('Eve').address, '--key-file', 'root.key');
    await meshes(board, ...workers);

    const stop = new AbortController();
    const flooding = flood(stop.signal);
    copy().catch(() => {});
    for (const node of [restarted, cut]) program(`${node.name}-worker`, node, 'worker.js', board.peer);
    const referee = program('referee', board, 'board.js', 'referee.key', String(TASKS), '3');

    await until('a verdict', async () => (await referee.log()).includes('TaskDone'), 120);
    await Promise.all([restarted.restart(), cutOff(cut)]);
    const [status] = await referee.ended;
    stop.abort();
    const rate = await flooding;
    context.diagnostic(`the neighbour has sent ${rate.toFixed()} messages a second`);

    const log = await referee.log();
    assert.equal(status, 0, log);
    assert.match(log, new RegExp(`^${TASKS} of ${TASKS} tasks are done, and ${3 * TASKS} verdicts are recorded$`, 'm'));
    assert.ok(rate > 0.9 * MESSAGES_A_SECOND, String(rate));
    const scores = () => Promise.all(workers.map(async ({ peer }) => (await board.call('p2p_v1_reputation', peer)).best.peer.scores.director));
    await until('the scores', async () => (await scores())[0] !== 500);
    assert.deepEqual(await scores(), [500 + 5 * TASKS, 500 + 5 * TASKS, 500 - 10 * TASKS]);
});
