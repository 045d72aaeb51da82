/** The network, and what its operators do. It has three storage nodes, because a recording always gets three copies. */
import { mkdir, readFile, rm, symlink } from 'node:fs/promises';
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { keyFile, wallet } from '../publish/network.js';
import { makeCertificate } from './certificates.js';
import { folder, Host, laptop, logOf } from './hosts.js';
import { until } from './waiting.js';

/** The validator, and a storage node. */
export const founder = new Host('founder', 1);
const storage = [new Host('storage2', 2), new Host('storage3', 3)];

/** The node at which all films come in, and the other relay. */
export const first = new Host('first', 4);
export const partner = new Host('partner', 5);

export const servers = [founder, ...storage, first, partner];

const CAPACITY = ['--capacity', '64GiB'];

/** The accounts that pay for films. */
const PUBLISHERS = ['worker', 'command', 'wallet', 'streamer', 'stranger', 'dapp'];

/** @type {(account: string) => string} */
export const keyOf = (account) => join(folder, `${account}.key`);

/** @type {(account: string) => string} */
const addressOf = (account) => wallet(account).address;

/**
 * Runs a command on the laptop, signed by this account.
 * @type {(account: string, node: Host, ...args: string[]) => Promise<string>}
 */
export const signed = (account, node, ...args) => laptop.nsnNode(...args, '--key-file', keyOf(account), '--rpc', node.url);

/** @type {(name: string) => Promise<string>} */
export const invite = (name) => first.nsnNode('upload', 'invite', name);

/** @type {(page: string) => Promise<string>} */
export const readManual = (page) => readFile(new URL(`../../../../docs/${page}`, import.meta.url), 'utf8');

/** Puts a node's log where it outlives the node's folder. @param {Host} host */
async function redirectLog(host) {
    await mkdir(join(host.folder, 'nsn'));
    await symlink(logOf(host.name), join(host.folder, 'nsn/node.log'));
}

/** @type {(host: Host, ...args: string[]) => Promise<string>} */
async function setUp(host, ...args) {
    await redirectLog(host);
    const https = await makeCertificate(folder, host.ip);
    return host.nsnNode('network', ...args, '--host', host.ip, '--region', 'eu', '--key-file', keyOf(host.name), ...https);
}

/** Returns what `network join --uploads` has printed to standard output. */
export async function foundNetwork() {
    for (const account of ['root', ...PUBLISHERS, ...servers.map(({ name }) => name)]) await keyFile(folder, account);
    await setUp(founder, 'found', 'club', '--root', addressOf('root'), ...CAPACITY);

    const add = async (host, ...roles) => setUp(host, 'join', await signed('root', founder, 'network', 'invite', host.name), ...roles);
    const [printed] = await Promise.all([
        add(first, '--uploads', '2GiB', '--partner', addressOf(partner.name)),
        add(partner, '--relay', '--partner', addressOf(first.name)),
        ...storage.map((host) => add(host, ...CAPACITY)),
        ...PUBLISHERS.map((account) => signed(founder.name, founder, 'account', 'send', addressOf(account), '100')),
    ]);
    await waitForPartners();
    return printed;
}

/** Waits until the pages of each of the two relays name the other one. */
export async function waitForPartners() {
    const names = async (host, other) => /<meta name="partners"[^>]*/.exec(await (await fetch(host.url)).text())?.[0].includes(other.url);
    await until('the partners', async () => (await names(first, partner)) && names(partner, first));
}

/** The commands of docs/backup.md for the plain program. */
async function backupCommands() {
    const section = (await readManual('backup.md')).split('## Without the package')[1];
    const [save, unpack, start] = section.replaceAll('\\\n', '').match(/(?<=^\$ ).*/gm);
    return { save, unpack, start };
}

/** @type {(host: Host, signal?: string) => Promise<void>} */
async function stop(host, signal = 'SIGTERM') {
    const pid = Number(await readFile(join(host.folder, 'nsn/node.pid'), 'utf8'));
    process.kill(pid, signal);
    await until(`the end of ${host.name}`, async () => !existsSync(`/proc/${pid}/exe`));
}

/** @param {Host} host */
async function start(host) {
    await host.shell((await backupCommands()).start);
    await until(`the start of ${host.name}`, async () => (await fetch(`${host.url}/health`)).ok);
}

/** @param {Host} host */
export async function restart(host) {
    await stop(host);
    await start(host);
}

/** Restarts a relay without its cache, so that it knows neither films nor links from before. @param {Host} host */
export async function emptyCache(host) {
    await stop(host);
    await rm(join(host.folder, 'nsn/data/relay'), { recursive: true });
    await start(host);
}

/** @param {Host} host */
export async function backUp(host) {
    const { save } = await backupCommands();
    // The manual says to repeat it if a file has changed meanwhile.
    await until('the backup', () => host.shell(save).then(() => true));
}

/** Kills a node, and deletes its folder. @param {Host} host */
export async function destroy(host) {
    await stop(host, 'SIGKILL');
    await rm(join(host.folder, 'nsn'), { recursive: true, maxRetries: 5 });
}

/** @param {Host} host */
export async function restore(host) {
    await redirectLog(host);
    await host.shell((await backupCommands()).unpack);
    await start(host);
}

/** Starts the upload worker. Its folder is lost with the node's. @param {number} weeks */
export const startWorker = (weeks) =>
    first.start('worker', 'upload', 'work', '--key-file', keyOf('worker'), '--convert', '--weeks', String(weeks), '--folder', 'nsn/worker');
