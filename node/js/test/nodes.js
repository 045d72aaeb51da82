/**
 * Real nodes and other programs on loopback, for all JavaScript tests and benchmarks. `NSN_NODE` is the path of nsn-node.
 *
 * They run in `folder`. When this process exits, they are killed and the folder is deleted. After a failure, the ends
 * of their logs are printed first.
 */
import { execFile, spawn } from 'node:child_process';
import { once } from 'node:events';
import { chmodSync, closeSync, mkdtempSync, openSync, readFileSync, rmSync } from 'node:fs';
import { readFile, writeFile } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { basename, join, resolve } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';

/** @typedef {import('node:child_process').ChildProcess & { ended: Promise<unknown[]>, logFile: string, log: () => Promise<string> }} Child */

/**
 * @typedef {object} Options
 * @property {{ chainAddress: string, overlayAddress?: string }} [join] The node to connect to. Without it, the new one is a validator.
 * @property {string} [settings] The text of its settings file.
 * @property {string} [chain] A name or a file. Default: `dev-fast`.
 * @property {string} [program] Another nsn-node, such as a released one.
 */

const PORTS = join(import.meta.dirname, '../../../scripts/ports.py');
const POLL_MILLISECONDS = 50;
const MAX_OUTPUT_BYTES = 1 << 26;
const PRINTED_LINES = 25;
const ROUTINE_LINE = /Imported|Idle|Prepared|Pre-sealed|consensus/;

export const PROGRAM = process.env.NSN_NODE && resolve(process.env.NSN_NODE);

export const folder = mkdtempSync(join(tmpdir(), 'nsn-test.'));
// VLC and nginx run as other users.
chmodSync(folder, 0o755);

/** @type {Child[]} */
const children = [];

/** Kills all programs, so that this process can exit. */
export function stopAll() {
    for (const child of children) child.kill('SIGKILL');
}

function printLogs() {
    for (const file of new Set(children.map(({ logFile }) => logFile))) {
        const lines = readFileSync(file, 'utf8').split('\n').filter((line) => !ROUTINE_LINE.test(line));
        console.error(`---- ${basename(file)}\n${lines.slice(-PRINTED_LINES).join('\n')}`);
    }
}

process.on('exit', (status) => {
    stopAll();
    if (status !== 0) printLogs();
    rmSync(folder, { recursive: true, force: true, maxRetries: 5 });
});

/**
 * Waits for a value that is true. An error counts as false. The default limit only ends a test that hangs.
 * @type {<T>(what: string, condition: () => T | Promise<T>, seconds?: number) => Promise<T>}
 */
export async function until(what, condition, seconds = 90) {
    let failure = '';
    for (const end = Date.now() + seconds * 1000; Date.now() < end; await sleep(POLL_MILLISECONDS)) {
        try {
            const value = await condition();
            if (value) return value;
        } catch (error) {
            failure = ` (${error.message})`;
        }
    }
    throw new Error(`not within ${seconds} s: ${what}${failure}`);
}

/**
 * Runs a program to its end.
 * @type {(program: string, ...args: string[]) => Promise<{ stdout: string, stderr: string }>}
 */
export const run = (program, ...args) => promisify(execFile)(program, args, { cwd: folder, maxBuffer: MAX_OUTPUT_BYTES });

/**
 * Starts a program whose output goes to the file `NAME.log`.
 * @type {(name: string, program: string, args: string[], options?: import('node:child_process').SpawnOptions) => Child}
 */
export function start(name, program, args, options = {}) {
    const logFile = join(folder, `${name}.log`);
    const output = openSync(logFile, 'a');
    const child = spawn(program, args, { cwd: folder, stdio: ['ignore', output, output], ...options });
    closeSync(output);

    children.push(child);
    return Object.assign(child, { ended: once(child, 'exit'), logFile, log: () => readFile(logFile, 'utf8') });
}

/** @type {(count: number) => Promise<string[]>} */
export const freePorts = async (count) => (await run(PORTS, String(count))).stdout.trim().split(' ');

/**
 * The path of a released nsn-node, if `NSN_RELEASED` names their folder.
 * @type {(version: string) => string | undefined}
 */
export const released = (version) => (process.env.NSN_RELEASED ? resolve(process.env.NSN_RELEASED, version, 'nsn-node') : undefined);

/** A running super-node or relay. It keeps its ports across restarts. */
class Node {
    /**
     * @param {string} name
     * @param {string} program
     * @param {string[]} args
     * @param {Record<string, string | undefined>} ports
     */
    constructor(name, program, args, ports) {
        Object.assign(this, { name, program, args, ports });
        this.url = ports.http && `http://127.0.0.1:${ports.http}`;
        this.rpc = `http://127.0.0.1:${ports.rpc}`;
        this.ws = `ws://127.0.0.1:${ports.rpc}`;
    }

    /** Starts the program, and waits for JSON-RPC, the overlay, the shard service and its HTTP front. */
    async start() {
        this.child = start(this.name, this.program, this.args);
        await until(`the start of ${this.name}`, () => this.child.exitCode !== null || this.#isReady());
        if (this.child.exitCode !== null) throw new Error(`${this.name} has exited:\n${await this.child.log()}`);

        /** The address of its shard service. */
        this.address = (await this.call('relay_v1_status')).listen_addrs[0];
        this.peer = this.address.split('/').at(-1);
        this.chainAddress = `/ip4/127.0.0.1/tcp/${this.ports.chain}/p2p/${this.peer}`;
        this.overlayAddress = `/ip4/127.0.0.1/udp/${this.ports.overlay}/quic-v1/p2p/${this.peer}`;
    }

    async #isReady() {
        const services = [await this.call('p2p_v1_status'), await this.call('relay_v1_status')];
        if (!services.every((status) => status?.listen_addrs.length > 0)) return false;

        return !this.url || (await fetch(`${this.url}/health`)).ok;
    }

    /** @param {NodeJS.Signals} signal */
    async stop(signal = 'SIGTERM') {
        this.child.kill(signal);
        await this.child.ended;
    }

    kill() {
        return this.stop('SIGKILL');
    }

    async restart() {
        await this.stop();
        await this.start();
    }

    /**
     * Calls a JSON-RPC method, with parameters by position or by name. Returns the response.
     * @type {(method: string, params: object) => Promise<{ result?: any, error?: any }>}
     */
    async request(method, params) {
        const headers = { 'content-type': 'application/json' };
        const body = JSON.stringify({ jsonrpc: '2.0', id: 1, method, params });
        return (await fetch(this.rpc, { method: 'POST', headers, body })).json();
    }

    /**
     * Like `request`, but returns the result, or undefined after an error.
     * @type {(method: string, ...params: unknown[]) => Promise<any>}
     */
    async call(method, ...params) {
        return (await this.request(method, params)).result;
    }

    /** Runs a command of `PROGRAM` at this node, and returns its standard output. @param {string[]} args */
    async command(...args) {
        return (await run(PROGRAM, ...args, '--rpc', this.rpc)).stdout.trim();
    }

    /** Runs `content publish`, and returns its last line: the content id or the private link. @param {string[]} args */
    async publish(...args) {
        return (await this.command('content', 'publish', ...args)).split('\n').at(-1);
    }

    /** The sum of a metric over its labels. @param {string} name */
    async metric(name) {
        const text = await (await fetch(`http://127.0.0.1:${this.ports.metrics}/metrics`)).text();
        const samples = [...text.matchAll(new RegExp(`^${name}(?:\\{.*\\})? (\\S+)$`, 'gm'))];
        return samples.reduce((sum, [, value]) => sum + Number(value), 0);
    }
}

/**
 * The arguments that give a node its chain and its peers, unless `flags` do so.
 * @type {(flags: string[], options: Options) => string[]}
 */
function networkArgs(flags, { join: peer, chain = 'dev-fast' }) {
    if (flags.includes('--dev')) return [];

    const args = [`--chain=${chain}`];
    if (peer) args.push(`--bootnodes=${peer.chainAddress}`);
    if (peer?.overlayAddress) args.push(`--overlay-bootnodes=${peer.overlayAddress}`);
    if (!peer && !flags.includes('--alice')) args.push('--alice', '--validator', '--force-authoring');
    return args;
}

/**
 * Starts a node with its data in `NAME` and its log in `NAME.log`.
 *
 * @param {string} name
 * @param {string} flags Separated by spaces, with `--super-node` or `--relay`.
 * @param {Options} options
 * @returns {Promise<Node>}
 */
export async function startNode(name, flags, options = {}) {
    const { settings = '', program = PROGRAM } = options;
    await writeFile(join(folder, `${name}.toml`), settings);

    // The first releases have no HTTP front.
    const hasHttp = program === PROGRAM || (await run(program, '--help')).stdout.includes('--http-listen-addr');
    const [rpc, chain, metrics, overlay, shards, http] = await freePorts(hasHttp ? 6 : 5);
    const args = [
        ...flags.split(' '),
        ...networkArgs(flags.split(' '), options),
        ...['--no-mdns', '--no-telemetry', '--unsafe-force-node-key-generation', '-lnsn::shards=info'],
        `--base-path=${join(folder, name)}`,
        `--nsn-config=${name}.toml`,
        `--rpc-port=${rpc}`,
        `--prometheus-port=${metrics}`,
        `--listen-addr=/ip4/127.0.0.1/tcp/${chain}`,
        `--overlay-listen-addr=/ip4/127.0.0.1/udp/${overlay}/quic-v1`,
        `--shard-listen-addr=127.0.0.1:${shards}`,
        ...(hasHttp ? [`--http-listen-addr=127.0.0.1:${http}`] : []),
    ];

    const node = new Node(name, program, args, { rpc, chain, metrics, overlay, shards, http });
    await node.start();
    return node;
}
