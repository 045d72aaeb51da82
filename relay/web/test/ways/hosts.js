/** Machines as network namespaces around one router. The test itself is the laptop of operators and viewers. */
import assert from 'node:assert/strict';
import { execFile, spawn } from 'node:child_process';
import { openSync } from 'node:fs';
import { mkdir, readFile, symlink, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { run } from '../uploads/clients.js';

export const PROGRAM = process.env.NSN_NODE;
export const folder = process.env.NSN_WAYS;
assert.ok(folder, 'only main.js gives the test its own network');

/** Milliseconds after which a command counts as hanging. */
const COMMAND_TIMEOUT = 600_000;

export class Host {
    /**
     * @param {string} name
     * @param {number} number Part of its address. That looks public, so the nodes need no `--local`.
     */
    constructor(name, number) {
        this.name = name;
        this.ip = `11.${number}.0.1`;
        this.gateway = `11.${number}.0.254`;
        this.url = `https://${this.ip}`;
        this.folder = join(folder, name);
        this.namespace = join(folder, `${name}.net`);
    }

    /** Runs a program here, and returns its standard output. @param {string[]} command */
    async run(...command) {
        const options = { cwd: this.folder, timeout: COMMAND_TIMEOUT };
        return (await promisify(execFile)('setsid', this.#entered(command), options)).stdout.trim();
    }

    /** @param {string} script */
    shell(script) {
        return this.run('bash', '-ec', script);
    }

    /** @param {string[]} args */
    nsnNode(...args) {
        return this.run(PROGRAM, ...args);
    }

    /**
     * Starts a command of `nsn-node` that keeps running.
     * @param {string} name Of its log.
     * @param {string[]} args
     */
    start(name, ...args) {
        const log = logOf(name);
        const output = openSync(log, 'a');
        const child = spawn('setsid', this.#entered([PROGRAM, ...args]), { cwd: this.folder, stdio: ['ignore', output, output] });
        child.unref();
        return Object.assign(child, { log: () => readFile(log, 'utf8') });
    }

    /** Linux shares CPU time between sessions. Without one of its own, a node's threads of low priority starve. */
    #entered(command) {
        return ['nsenter', `--net=${this.namespace}`, ...command];
    }
}

/** @type {(name: string) => string} */
export const logOf = (name) => join(folder, 'logs', `${name}.log`);

const router = new Host('router', 0);
export const laptop = new Host('laptop', 100);

/** Creates the servers, and connects them and the laptop. @param {Host[]} servers */
export async function connect(servers) {
    await mkdir(join(folder, 'logs'));
    await mkdir(laptop.folder);
    await symlink(`/proc/${process.pid}/ns/net`, laptop.namespace);
    for (const host of [router, ...servers]) {
        await mkdir(host.folder);
        await writeFile(host.namespace, '');
        await run('unshare', `--net=${host.namespace}`, 'true');
    }

    await router.shell('echo 1 >/proc/sys/net/ipv4/ip_forward');
    for (const host of [laptop, ...servers]) {
        await router.run('ip', 'link', 'add', 'name', host.name, 'type', 'veth', 'peer', 'name', 'eth0', 'netns', host.namespace);
        await router.shell(`ip address add ${host.gateway}/24 dev ${host.name}; ip link set dev ${host.name} up`);
        // Chromium aborts its requests when an IPv6 address appears.
        await host.shell(`ip link set eth0 addrgenmode none; ip address add ${host.ip}/24 dev eth0`);
        await host.shell(`ip link set lo up; ip link set eth0 up; ip route add 11.0.0.0/8 via ${host.gateway}`);
    }
}

/**
 * Runs `work` while the laptop receives at this rate from all servers together.
 * @type {<T>(mbit: number, work: () => Promise<T>) => Promise<T>}
 */
export async function withSlowConnection(mbit, work) {
    await router.shell(`tc qdisc add dev ${laptop.name} root tbf rate ${mbit}mbit burst 8k latency 100ms`);
    return work().finally(() => router.shell(`tc qdisc del dev ${laptop.name} root`));
}
