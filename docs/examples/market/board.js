/**
 * The board and referee of the job market: `node board.js KEY_FILE [TASKS] [WORKERS]`. It prints each verdict, records them
 * on the chain, and fails if a task has got no right result.
 */
import { randomBytes } from 'node:crypto';
import { mkdtemp, readFile, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { Keyring } from '@polkadot/api';
import { argument, connect } from '../connect.js';
import { command, commitment, compute, node, notes, send } from './protocol.js';

/** Time between two tasks, and between two copies of a question, in milliseconds. */
const INTERVAL_MS = 5000;

/** Time for which each of the two rounds waits for slow workers, in milliseconds. */
const ROUND_MS = 120_000;

/** Longest result that the board fetches, in bytes. */
const MAX_RESULT = 10_000_000;

/** Number of verdicts that one call can record. */
const MAX_ENTRIES = 256;

const secret = (await readFile(argument('KEY_FILE [TASKS] [WORKERS]'), 'utf8')).trim();
const taskCount = Number(process.argv[3] ?? 3);
const workerCount = Number(process.argv[4] ?? 1);

/** A task with what each account has done for it. */
class Task {
    name = randomBytes(32).toString('hex');
    isClosed = false;
    /** @type {Map<string, string>} */
    hashes = new Map();
    /** The accounts whose results are being fetched. @type {Set<string>} */
    checking = new Set();
    /** @type {Map<string, 'TaskDone' | 'TaskFailed'>} */
    verdicts = new Map();
}

/** Repeats a question until it is answered or the round ends. @type {(note: import('./protocol.js').Note, isAnswered: () => boolean) => Promise<void>} */
async function ask(note, isAnswered) {
    for (const end = Date.now() + ROUND_MS; !isAnswered() && Date.now() < end; await sleep(INTERVAL_MS)) send(note);
}

/** @type {(task: Task) => Promise<void>} */
async function run(task) {
    await ask({ kind: 'task', task: task.name }, () => task.hashes.size >= workerCount);
    task.isClosed = true;
    await ask({ kind: 'close', task: task.name, hashes: [...task.hashes.values()] }, () => task.verdicts.size === task.hashes.size);
}

/** Fetches a result from whichever node provides it. Returns no bytes if it is too long. @type {(content: string) => Promise<Buffer>} */
async function fetchResult(content) {
    const { total_len: length } = JSON.parse(await command('content', 'show', content, '--find', '--json'));
    if (length > MAX_RESULT) return Buffer.alloc(0);

    const folder = await mkdtemp(join(tmpdir(), 'market.'));
    try {
        const file = join(folder, 'result.bin');
        await command('content', 'get', content, '--find', '--output', file);
        return await readFile(file);
    } finally {
        await rm(folder, { recursive: true });
    }
}

/** @type {(task: Task, account: string, salt: string, content: string) => Promise<void>} */
async function judge(task, account, salt, content) {
    task.checking.add(account);
    try {
        const result = await fetchResult(content);
        const isOwn = commitment(task.name, account, salt, result) === task.hashes.get(account);
        task.verdicts.set(account, isOwn && result.equals(compute(task.name)) ? 'TaskDone' : 'TaskFailed');
        console.log(`${task.name.slice(0, 8)} ${account} ${task.verdicts.get(account)}`);
    } catch {
        // The fault may be the network's. The worker reveals again after the next question.
        console.error(`${task.name.slice(0, 8)}: the result of ${account} cannot be fetched yet`);
    }
    task.checking.delete(account);
}

/** @type {(tasks: Task[]) => Promise<void>} */
async function listen(tasks) {
    for await (const { note, account } of notes()) {
        const task = tasks.find(({ name }) => name === note.task);
        if (!task || !account) continue;

        if (note.kind === 'commit' && !task.isClosed) task.hashes.set(account, note.hash);
        const isDue = task.isClosed && task.hashes.has(account) && !task.verdicts.has(account) && !task.checking.has(account);
        if (note.kind === 'reveal' && isDue) void judge(task, account, note.salt, note.content);
    }
}

/** Records verdicts as root's referee, and waits until they are final. @type {(entries: [string, string, number][]) => Promise<void>} */
async function record(entries) {
    const api = await connect();
    const { proxy, reputation, sudo } = api.tx;
    const root = (await api.query.sudo.key()).toString();
    const call = proxy.proxy(root, 'Referee', sudo.sudo(reputation.recordLimited(entries)));
    const referee = new Keyring({ type: 'sr25519' }).addFromUri(secret);

    /** @type {import('@polkadot/api').SubmittableResult} */
    const { events, dispatchError } = await new Promise((resolve, reject) => {
        call.signAndSend(referee, (result) => {
            if (result.isError) reject(new Error(`the transaction was ${result.status.type}`));
            if (result.isFinalized) resolve(result);
        }).catch(reject);
    });
    await api.disconnect();

    // The transaction succeeds even if the call inside it fails.
    const results = events.filter(({ event }) => ['ProxyExecuted', 'Sudid'].includes(event.method));
    const failure = dispatchError ?? results.map(({ event }) => event.data[0]).find((result) => Reflect.get(result, 'isErr'));
    if (failure) throw new Error(`the verdicts were not recorded; is ${referee.address} a referee? ${failure.toString()}`);
}

const tasks = Array.from({ length: taskCount }, () => new Task());
void listen(tasks);
await Promise.all(tasks.map((task, number) => sleep(number * INTERVAL_MS).then(() => run(task))));
node.close();

/** @type {[string, string, number][]} */
const entries = tasks.flatMap(({ verdicts }) => [...verdicts].map(([account, outcome]) => /** @type {[string, string, number]} */ ([account, outcome, 1])));
for (let first = 0; first < entries.length; first += MAX_ENTRIES) await record(entries.slice(first, first + MAX_ENTRIES));

const done = tasks.filter(({ verdicts }) => [...verdicts.values()].includes('TaskDone')).length;
console.log(`${done} of ${taskCount} tasks are done, and ${entries.length} verdicts are recorded`);
process.exitCode = done === taskCount ? 0 : 1;
