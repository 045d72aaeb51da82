/** A worker of the job market: `node worker.js BOARD_PEER_ID`. Its node is a super-node that is bound to an account. */
import { randomBytes } from 'node:crypto';
import { mkdtemp, rm, writeFile } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { argument, connect } from '../connect.js';
import { command, commitment, compute, notes, send } from './protocol.js';

/** Number of tasks that it remembers. */
const MAX_JOBS = 1000;

const board = argument('BOARD_PEER_ID');

const api = await connect();
const { account } = await api.rpc.p2p.reputation((await api.rpc.system.localPeerId()).toString());
await api.disconnect();
if (!account) throw new Error('bind the node to an account first: nsn-node peer bind');

/** @type {Map<string, { salt: string, hash: string, content?: Promise<string> | undefined }>} */
const jobs = new Map();

/** Publishes the result of a task, and returns its content id. @type {(task: string) => Promise<string>} */
async function publishResult(task) {
    const folder = await mkdtemp(join(tmpdir(), 'market.'));
    try {
        const file = join(folder, 'result.bin');
        await writeFile(file, compute(task));
        return JSON.parse(await command('content', 'publish', file, '--json')).content_id;
    } finally {
        await rm(folder, { recursive: true });
    }
}

for await (const { note, author } of notes()) {
    if (author !== board) continue;
    const { task } = note;

    if (note.kind === 'task' && !jobs.has(task)) {
        const salt = randomBytes(32).toString('hex');
        jobs.set(task, { salt, hash: commitment(task, account, salt, compute(task)) });
        if (jobs.size > MAX_JOBS) jobs.delete(jobs.keys().next().value ?? '');
    }
    const job = jobs.get(task);
    if (job && note.kind === 'task') send({ kind: 'commit', task, hash: job.hash });

    // Only now, since everybody can fetch what is published.
    if (job && note.kind === 'close' && note.hashes.includes(job.hash)) {
        job.content ??= publishResult(task);
        job.content.then(
            (content) => send({ kind: 'reveal', task, salt: job.salt, content }),
            (error) => {
                console.error(`not published: ${error.message}`);
                job.content = undefined;
            },
        );
    }
}
