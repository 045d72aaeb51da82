/** Stock clients as they reach a node on another machine: over a slow uplink, and over HTTPS. */
/* global window */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { mkdtemp, readFile, writeFile } from 'node:fs/promises';
import { createServer } from 'node:http';
import { basename, join } from 'node:path';
import { test } from 'node:test';
import { build } from 'esbuild';
import { freePorts, startNode, until } from '../nodes.js';
import { control } from '../pages/remote.js';
import { bearer, idOf, run } from './clients.js';
import { startLine } from './proxies.js';

/** @typedef {import('node:test').TestContext} TestContext */

const NEW_CERTIFICATE = 'req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=node -addext subjectAltName=IP:127.0.0.1';

/** What Uppy uploads: the number of files, the bytes of each, and the uplink in kbit/s. */
const BATCHES = [
    { count: 10, size: 4_000_000, kbits: 10_000, protocol: 'http/1.1' },
    { count: 10, size: 4_000_000, kbits: 10_000, protocol: 'h2' },
    { count: 50, size: 20_000, kbits: 100_000, protocol: 'h2' },
    // Each of the 20 streams gets less than 64 KiB in 30 s.
    { count: 20, size: 70_000, kbits: 256, protocol: 'h2' },
];

/**
 * Starts a node that also serves HTTPS, in a new folder below `parent`.
 * @param {TestContext} context
 * @param {string} parent
 */
async function startHttpsNode(context, parent) {
    const folder = await mkdtemp(join(parent, 'https.'));
    const certificate = join(folder, 'certificate.pem');
    const key = join(folder, 'key.pem');
    await run('openssl', ...NEW_CERTIFICATE.split(' '), '-keyout', key, '-out', certificate);

    const [port] = await freePorts(1);
    const settings = `[http]\nupload.room = "1GiB"\nhttps_listen_addr = "127.0.0.1:${port}"\ncertificate = "${certificate}"\nkey = "${key}"`;
    const node = await startNode(basename(folder), '--dev --super-node', { settings });
    context.after(() => node.kill());

    /** @type {(quota: string) => Promise<string>} */
    const invite = async (quota) => (await node.command('upload', 'invite', 'guest', '--quota', quota)).split('#')[1];
    return { url: node.url, httpsUrl: `https://127.0.0.1:${port}`, folder, certificate, invite };
}

/**
 * Serves a page of another origin with Uppy and a file input, and returns its address.
 * @param {TestContext} context
 * @returns {Promise<string>}
 */
async function startUppySite(context) {
    const contents = "import Uppy from '@uppy/core'; import Tus from '@uppy/tus'; Object.assign(window, { Uppy, Tus });";
    const { outputFiles } = await build({ stdin: { contents, resolveDir: import.meta.dirname }, bundle: true, write: false });
    const html = `<input type="file" multiple><script>${outputFiles[0].text}</script>`;

    const site = createServer((_, response) => response.setHeader('content-type', 'text/html').end(html));
    await once(site.listen(0, '127.0.0.1'), 'listening');
    context.after(() => site.close().closeAllConnections());
    return `http://127.0.0.1:${site.address().port}`;
}

/**
 * Runs in that page, and uploads the chosen files.
 * @param {{ endpoint: string, headers: Record<string, string> }} options
 * @returns {Promise<{ errors: string[], uploads: { name: string, path: string }[] }>}
 */
async function uploadWithUppy(options) {
    // On a machine with only loopback, Uppy would wait for a network after each error.
    Object.defineProperty(window.navigator, 'onLine', { value: true });

    const uppy = new window.Uppy().use(window.Tus, options);
    for (const file of document.querySelector('input').files) uppy.addFile(file);

    const { successful, failed } = await uppy.upload();
    return {
        errors: failed.map(({ error }) => error),
        uploads: successful.map(({ name, uploadURL }) => ({ name, path: new URL(uploadURL).pathname })),
    };
}

/** @param {string} folder */
export function testUplinks(folder) {
    for (const { count, size, kbits, protocol } of BATCHES) {
        test(`Uppy with its defaults uploads ${count} files at ${kbits} kbit/s over ${protocol}`, async (context) => {
            const node = await startHttpsNode(context, folder);
            const line = await startLine(context, () => (protocol === 'h2' ? node.httpsUrl : node.url));
            line.rate = kbits / 8;
            const files = Array.from({ length: count }, (_, number) => join(node.folder, `${number}.webm`));
            for (const file of files) await writeFile(file, randomBytes(size));

            const browser = await control('chromium', node.folder);
            context.after(() => browser.close());
            const devTools = await browser.page.createCDPSession();
            await devTools.send('Security.setIgnoreCertificateErrors', { ignore: true });
            await devTools.send('Network.enable');
            const answers = [];
            devTools.on('Network.responseReceived', ({ type, response }) => type === 'XHR' && answers.push(`${response.protocol} ${response.status}`));

            await browser.goto(await startUppySite(context));
            await (await browser.page.$('input')).uploadFile(...files);
            const { errors, uploads } = await browser.run(uploadWithUppy, { endpoint: `${line.url}/v1/uploads`, headers: bearer(await node.invite('1GiB')) });
            assert.deepEqual(errors, []);
            assert.equal(uploads.length, count);

            await until('two answers for each file', async () => answers.length >= 2 * count);
            assert.deepEqual(new Set(answers), new Set([`${protocol} 201`, `${protocol} 204`]));

            for (const { name, path } of uploads) {
                const stored = await fetch(`${node.url}/v1/content/${await idOf(node.url + path)}`);
                assert.ok(Buffer.from(await stored.arrayBuffer()).equals(await readFile(join(node.folder, name))), name);
            }
        });
    }

    test('the curl command of the manual shows why an upload was refused', async (context) => {
        const node = await startHttpsNode(context, folder);
        await writeFile(join(node.folder, 'film.mp4'), Buffer.alloc(50_000_000));
        const manual = await readFile(new URL('../../../../docs/uploads.md', import.meta.url), 'utf8');
        const [, start, path] = /^\$ (curl .* -T film\.mp4 )http:\/\/127\.0\.0\.1:9080(\S+)$/m.exec(manual.replace(/\\\n\s*/g, ''));

        for (const { token, reason } of [
            { token: 'wrong', reason: /invitation is not valid/ },
            { token: await node.invite('1MiB'), reason: /exceeds the invitation's quota/ },
        ]) {
            const shell = ['--chdir', node.folder, `token=${token}`, `CURL_CA_BUNDLE=${node.certificate}`, 'sh', '-c'];
            // Whether curl loses an early answer is a matter of timing.
            for (let attempt = 0; attempt < 10; attempt++) {
                assert.match(await run('env', ...shell, start + node.httpsUrl + path).catch(({ stdout, stderr }) => stdout + stderr), reason);
            }
        }
    });
}
