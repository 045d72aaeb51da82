/**
 * Two users chat in Chromium, through two public nodes behind the nginx of docs/public-node.md. With `NSN_RELEASED`, the
 * third node is one of the last release.
 */
import assert from 'node:assert/strict';
import { execSync } from 'node:child_process';
import { cp, readFile, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import puppeteer from 'puppeteer-core';
import { folder, freePorts, released, run, start, startNode, stopAll, until } from './nodes.js';
import { CHAT, chainWith, keyOf, meshes, signRaw } from './wallets.js';

const DOCS = join(import.meta.dirname, '../../../docs');
const RELEASED = released('e4dc9869');

const keys = [keyOf('user', 'sr25519'), keyOf('user', 'ecdsa')];
const chain = await chainWith(keys, { program: RELEASED });
const hub = await startNode('hub', '--super-node', { chain, program: RELEASED });
const nodes = [];
for (const name of ['first', 'second']) nodes.push(await startNode(name, '--relay', { chain, settings: CHAT, join: hub }));

const site = join(folder, 'site');
await cp(join(DOCS, 'examples/chat/index.html'), join(site, 'index.html'));
await run(join(DOCS, 'examples/node_modules/.bin/esbuild'), join(DOCS, 'examples/chat/page.js'), '--bundle', '--format=esm', `--outdir=${site}`);

const [sitePort, ...ports] = await freePorts(4);
const [, location] = /```nginx\n([^]*?)```/.exec(await readFile(join(DOCS, 'public-node.md'), 'utf8'));
const servers = [...nodes, hub].map((node, index) => `server { listen 127.0.0.1:${ports[index]}; ${location.replace('9944', node.ports.rpc)} }`);
const temporary = ['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi'].map((it) => `${it}_temp_path ${it};`).join('');
const pages = `server { listen 127.0.0.1:${sitePort}; root ${site}; types { text/html html; text/javascript js; } }`;
await writeFile(join(folder, 'nginx.conf'), `daemon off; master_process off; pid nginx.pid; events {} http { ${temporary} access_log off; ${pages} ${servers.join('')} }`);
start('nginx', 'nginx', ['-e', 'stderr', '-p', folder, '-c', 'nginx.conf']);
await until('nginx', async () => (await fetch(`http://127.0.0.1:${sitePort}`)).ok);

const browser = await puppeteer.launch({
    executablePath: execSync('command -v chromium', { encoding: 'utf8' }).trim(),
    args: ['--disable-gpu', '--disable-background-networking', ...(process.getuid() === 0 ? ['--no-sandbox'] : [])],
});
after(async () => {
    await browser.close();
    stopAll();
});

/** Opens the chat at a port of nginx, with a wallet for the key if there is one. */
async function visit(port, pair) {
    const page = await (await browser.createBrowserContext()).newPage();
    const visitor = { signatures: 0, errors: [] };
    page.on('pageerror', (error) => visitor.errors.push(error));
    await page.exposeFunction('signRaw', ({ data }) => ({ signature: signRaw(pair, data), id: ++visitor.signatures }));
    await page.evaluateOnNewDocument((address) => {
        const wallet = { accounts: { get: async () => [{ address }] }, signer: { signRaw: (request) => window.signRaw(request) } };
        window.injectedWeb3 = { wallet: { enable: async () => wallet } };
    }, pair?.address);
    await page.goto(`http://127.0.0.1:${sitePort}/?node=ws://127.0.0.1:${port}`);
    if (pair) for (const button of ['#wallet', '#sign-in button']) await page.locator(button).click();

    return Object.assign(visitor, {
        async say(text) {
            await page.locator('#text').fill(text);
            await page.locator('#send button').click();
        },
        lines: () => page.$$eval('li', (lines) => lines.map((line) => [...line.children].map((it) => it.textContent).join(' '))),
        status: () => page.$eval('#status', (status) => status.textContent),
        elements: () => page.$$eval('li *', (all) => [...new Set(all.map(({ tagName }) => tagName))]),
    });
}

test('each message appears once, also across a restart', { timeout: 240_000 }, async () => {
    await meshes(...nodes);
    const users = [await visit(ports[0], keys[0]), await visit(ports[1], keys[1])];
    const said = [];
    async function say(index, text) {
        await users[index].say(text);
        said.push(`${keys[index].address} ${text}`);
    }
    const shown = async (reader) => (await reader.lines()).filter((line) => !line.startsWith('Messages may be missing'));
    const arrive = () => Promise.all(users.map((reader) => until('the messages', async () => (await shown(reader)).length >= said.length)));

    await say(0, 'hello');
    await say(1, '<img src=x onerror="throw 1"> & 0xcafe');
    await arrive();

    await nodes[1].stop();
    await say(0, 'while you were away');
    await say(1, 'hello');
    await nodes[1].start();
    await meshes(...nodes);
    await say(0, 'hello');
    await arrive();

    await sleep(8000);
    for (const reader of users) {
        assert.deepEqual((await shown(reader)).sort(), said.toSorted());
        assert.deepEqual([reader.errors, await reader.status(), await reader.elements()], [[], '', ['SMALL', 'BDI']]);
    }
    assert.deepEqual(users.map(({ signatures }) => signatures), [1, 1]);
});

test('a message passes through the third node, where a visitor without a wallet reads it', { timeout: 120_000 }, async () => {
    assert.ok(await nodes[0].call('p2p_v1_ban', nodes[1].peer, null, 'no direct way'));
    const readers = [await visit(ports[1]), await visit(ports[2])];
    await (await visit(ports[0], keys[0])).say('through');
    for (const reader of readers) await until('the message', async () => (await reader.lines()).includes(`${keys[0].address} through`));
});
