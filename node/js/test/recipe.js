/** Runs the commands of docs/indexing.md in a temporary folder. Only the node's ports and base path differ from the page. */
import assert from 'node:assert/strict';
import { execFile, spawn } from 'node:child_process';
import { once } from 'node:events';
import { existsSync } from 'node:fs';
import { cp, readFile, symlink } from 'node:fs/promises';
import { basename, join } from 'node:path';
import { promisify } from 'node:util';
import { PROGRAM, startNode, until } from './nodes.js';

const ROOT = join(import.meta.dirname, '../../..');
const EXAMPLE = 'docs/examples/indexer';
const GENERATED = ['dist', 'index.json', 'node_modules'];
const PAGE = await readFile(join(ROOT, 'docs/indexing.md'), 'utf8');

/** Returns the commands below a heading of the page. */
export function readCommands(heading) {
    const section = PAGE.split('\n## ').find((text) => text.startsWith(`${heading}\n`));
    const commands = section?.match(/^```sh\n(.*?)\n```$/ms)?.[1];
    assert.ok(commands, `docs/indexing.md has no commands below "${heading}"`);

    return commands;
}

/** The node, the files and the indexer of a reader of the page. */
export class Recipe {
    constructor(folder) {
        this.folder = folder;
        this.project = join(folder, EXAMPLE);
        this.file = join(this.project, 'index.json');
    }

    /** Copies the example, and starts the node. */
    async start() {
        await cp(join(ROOT, EXAMPLE), this.project, { recursive: true, filter: (path) => !GENERATED.includes(basename(path)) });
        await symlink(join(ROOT, 'scripts'), join(this.folder, 'scripts'));

        const [, chain, options] = /^nsn-node --chain (\S+) --tmp (.*)$/.exec(readCommands('Start a node'));
        this.node = await startNode('node', options, { chain });
    }

    /** Runs the commands below a heading. Returns what they print. */
    async run(heading, cwd = this.folder) {
        const wrapper = `nsn-node() { "$NSN_NODE" "$@" --rpc-url ${this.node.rpc}; }`;
        const env = {
            ...process.env,
            NSN_NODE: PROGRAM,
            npm_config_audit: 'false',
            npm_config_prefer_offline: 'true',
        };

        const { stdout } = await promisify(execFile)('bash', ['-ec', `${wrapper}\n${readCommands(heading)}`], { cwd, env });
        return stdout;
    }

    /** Starts the indexer. Its messages go to `log`, and `exit` resolves when it has ended. */
    startIndexer() {
        const [program, ...args] = readCommands('Run it').replace('127.0.0.1:9944', new URL(this.node.rpc).host).split(' ');
        this.indexer = spawn(program, args, { cwd: this.project, stdio: ['ignore', 'ignore', 'pipe'] });
        this.exit = once(this.indexer, 'close');

        this.log = '';
        this.indexer.stderr.on('data', (text) => (this.log += text));
    }

    /** Ends the indexer as a crash would. */
    async killIndexer() {
        this.indexer?.kill('SIGKILL');
        await this.exit;
    }

    /** Waits until the index meets a condition, and returns it. Fails if the indexer exits. */
    async waitFor(what, condition) {
        const found = await until(what, async () => {
            if (this.indexer.exitCode !== null) return true;

            const index = existsSync(this.file) && (await this.readIndex());
            return index && condition(index) && index;
        });
        assert.equal(this.indexer.exitCode, null, this.log);

        return found;
    }

    /** Waits until the index includes a block, and returns the index. */
    waitForBlock(height) {
        return this.waitFor(`block ${height} in the index`, ({ head }) => head.height >= height);
    }

    async readIndex() {
        return JSON.parse(await readFile(this.file, 'utf8'));
    }

    async stop() {
        await this.killIndexer();
        await this.node?.stop();
    }
}
