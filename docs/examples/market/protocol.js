/** What the board and the workers of the job market share. docs/referee.md explains it. */
import { execFile } from 'node:child_process';
import { createHash } from 'node:crypto';
import { promisify } from 'node:util';
import { connect } from '@nsn/types/gossip';

const TOPIC = 'tasks';
const PREFIX = 'market/';
const RESULT_BYTES = 5_000_000;

/**
 * A message. The board sends `task` and then `close`, with the hashes that it has taken. A worker answers them with
 * `commit` and `reveal`.
 * @typedef {{ task: string } & (
 *     { kind: 'task' } | { kind: 'commit', hash: string } | { kind: 'close', hashes: string[] } |
 *     { kind: 'reveal', salt: string, content: string }
 * )} Note
 */

export const URL = process.env.NODE ?? 'ws://127.0.0.1:9944';
export const node = connect(URL);

/** The work of this market: a long hash of the task's name. @type {(task: string) => Buffer} */
export const compute = (task) => createHash('shake256', { outputLength: RESULT_BYTES }).update(task).digest();

/**
 * The hash that binds a worker to its result. It is useless to another account, and the salt hides a short result.
 * @type {(task: string, account: string, salt: string, result: Buffer) => string}
 */
export const commitment = (task, account, salt, result) =>
    createHash('sha256').update(JSON.stringify([task, account, salt])).update(result).digest('hex');

/** Sends a message. A failure is only printed, since the board repeats its questions. @type {(note: Note) => void} */
export function send(note) {
    node.publish(TOPIC, PREFIX + JSON.stringify(note)).catch((error) => console.error(`not sent: ${error.message}`));
}

/** Whether a value is 32 bytes in hexadecimal digits, and so safe in a file name and a command. @type {(value: unknown) => boolean} */
const isHex = (value) => typeof value === 'string' && /^[0-9a-f]{64}$/.test(value);

/** Any node can send any text. @type {(text: string) => Note | undefined} */
function parse(text) {
    try {
        const note = JSON.parse(text.slice(PREFIX.length));
        const values = { task: [], commit: [note.hash], close: [...(note.hashes ?? [undefined])], reveal: [note.salt, note.content] };
        return [note.task, ...Reflect.get(values, note.kind)].every(isHex) ? note : undefined;
    } catch {
        return undefined;
    }
}

/** Yields the valid messages of other nodes. A gap needs no handling, since each message is repeated until it has done its job. */
export async function* notes() {
    for await (const item of node.follow(TOPIC, { prefix: PREFIX })) {
        if (item.gap) continue;
        const note = parse(item.text);
        if (note) yield { note, author: item.author, account: item.account };
    }
}

/** Runs a command of `nsn-node` at this program's node, and returns its output. @type {(...args: string[]) => Promise<string>} */
export async function command(...args) {
    const rpc = URL.replace(/^ws/, 'http');
    return (await promisify(execFile)(process.env.NSN_NODE ?? 'nsn-node', [...args, '--rpc', rpc])).stdout;
}
