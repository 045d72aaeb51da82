/**
 * Uploads to a real node with stock clients and browsers: `npm run test:uploads`.
 *
 * `NSN_NODE`, `NSN_BROWSERS` and `NSN_SCREENSHOTS` are as for `test:pages`. Needs curl, ffmpeg, nginx and Caddy.
 */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { mkdtemp, readdir, readFile, rm, writeFile } from 'node:fs/promises';
import { request } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { after, test } from 'node:test';
import { browsers } from '../browsers/launch.js';
import { startNode } from '../browsers/node.js';
import { until } from '../pages/remote.js';
import { bearer, clients, run } from './clients.js';
import { uploadInBrowser } from './page.js';
import { testPrivateFilms } from './private.js';
import { startLine, startProxy } from './proxies.js';

const SAMPLE = join(import.meta.dirname, '../../../../scripts/media/sample.mp4');
const TUS = { 'tus-resumable': '1.0.0' };

const folder = await mkdtemp(join(tmpdir(), 'nsn-uploads.'));
const base = join(folder, 'node');
const accessLog = join(folder, 'access.log');
const settings = await save('nsn.toml', `http.upload.room = "1GiB"\nhttp.access_log = true\nshards.server.access_log.file = "${accessLog}"`);
const start = () => startNode(process.env.NSN_NODE, folder, ['--base-path', base, '--nsn-config', settings]);
let node = await start();
after(async () => {
    node.kill();
    await rm(folder, { recursive: true, force: true, maxRetries: 5 });
});

async function save(name, bytes) {
    await writeFile(join(folder, name), bytes);
    return join(folder, name);
}

const command = (...args) => run(process.env.NSN_NODE, ...args, '--rpc', node.rpc);
const invite = async (name, room = '1GiB') => (await command('upload', 'invite', name, '--room', room)).split('#')[1];
const download = async (id) => Buffer.from(await (await fetch(`${node.url}/v1/content/${id}`)).arrayBuffer());
const remove = (token, id) => fetch(`${node.url}/v1/uploads/films/${id}`, { method: 'DELETE', headers: bearer(token) });
const spooled = async () => (await readdir(join(base, 'uploads'), { recursive: true })).sort();

/** Sends the headers of a request, and no byte of its body. Returns the status and the text of the answer. */
async function withoutBody(method, path, headers) {
    const sent = request(`${node.url}/v1/${path}`, { method, headers: { 'content-length': 1000, ...headers } });
    sent.on('error', () => undefined).flushHeaders();
    const [answer] = await once(sent, 'response');
    const said = `${answer.statusCode} ${await text(answer)}`;
    sent.destroy();
    return said;
}

for (const proxy of ['no proxy', 'nginx', 'caddy']) {
    test(`stock clients get the id of the command, with ${proxy}`, async (context) => {
        const site = proxy === 'no proxy' ? node.url : await startProxy(context, proxy, node.url, folder);
        const token = await invite('stock');

        for (const [name, client] of Object.entries(clients)) {
            const bytes = randomBytes(3_000_000);
            const file = await save(`${name} ü.webm`, bytes);
            const id = await client(site, token, file);
            assert.ok(bytes.equals(await download(id)), name);
            assert.match(await command('upload', 'list'), new RegExp(`${id} .* ${name} ü$`, 'm'));

            assert.equal(await node.publish(file, '--media-type=video/webm'), id);
            await remove(token, id);
            assert.ok(bytes.equals(await download(id)), 'the film is that of the operator now');
        }
    });
}

test('tus-js-client goes on after the node was killed', async (context) => {
    const line = Object.assign(await startLine(context, () => node.url), { rate: 4000 });
    const bytes = randomBytes(12 << 20);
    const offsets = [];
    const options = { chunkSize: 1 << 20, retryDelays: Array(200).fill(500), onChunkComplete: (_, offset) => offsets.push(offset) };
    const uploading = clients.tus(line.url, await invite('killed'), await save('killed.webm', bytes), options);

    await until('three chunks', async () => offsets.length >= 3);
    node.kill();
    await node.exited;
    node = await start();

    assert.ok(bytes.equals(await download(await uploading)));
    assert.ok(offsets.every((offset, index) => offset > (offsets[index - 1] ?? 0)), offsets.join());
});

test('refusals come before the body, and leave nothing', { timeout: 60_000 }, async () => {
    const token = await invite('small', '2000');
    const creation = { ...TUS, ...bearer(token), 'upload-length': '1000' };
    const path = (await fetch(`${node.url}/v1/uploads`, { method: 'POST', headers: creation })).headers.get('location');
    const patch = { ...TUS, 'content-type': 'application/offset+octet-stream', 'upload-offset': 0 };
    await until('an empty spool', async () => (await readdir(join(base, 'uploads/spool'))).length === 0);
    const before = await spooled();

    for (const [method, target, headers, expected] of [
        ['PUT', 'uploads/a.mp4', {}, /^401 .*invitation/],
        ['PUT', 'uploads/a.mp4', { ...bearer(token), 'content-length': 2 ** 40 }, /^413 .*536870912/],
        ['PUT', 'uploads/a.mp4', { ...bearer(token), 'content-length': 2001 }, /^413 .*quota, of which 2000 bytes/],
        ['PUT', 'uploads/a.mp4', { ...bearer(token), 'content-length': 1001 }, /^503 .*other uploads/],
        ['PUT', `uploads/a.mp4?title=${'x'.repeat(401)}`, bearer(token), /^400 .*401 bytes, limit 400/],
        ['PUT', 'uploads/a.mp4?location=no', bearer(token), /^400 .*keep or remove/],
        ['PUT', 'uploads/a.mp4?link=other', bearer(token), /^404 .*link/],
        ['PUT', `uploads/films/${'0'.repeat(64)}`, {}, /^403 .*no gateway/],
        ['POST', 'uploads', { ...creation, 'tus-resumable': '0.2.2' }, /^412/],
        ['POST', 'uploads', { ...creation, 'upload-length': 0 }, /^400 .*empty/],
        ['POST', 'uploads', { ...creation, 'upload-metadata': 'x'.repeat(4097) }, /^400 .*4096/],
        ['PATCH', `uploads/${'0'.repeat(32)}`, patch, /^404/],
        ['PATCH', path, { ...patch, 'upload-offset': 1 }, /^409 .*byte 0/],
        ['PATCH', path, { ...patch, 'content-length': 1001 }, /^413/],
        ['PATCH', path, { ...patch, 'content-type': 'video/mp4' }, /^415/],
        ['PUT', `${path}/data`, {}, /^400 .*attachment/],
        ['PUT', `${path}/poster.jpg`, { 'content-length': 2 << 20 }, /^413/],
    ]) {
        assert.match(await withoutBody(method, target, headers), expected);
    }
    assert.deepEqual(await spooled(), before);

    await until('the access log', async () => (await readFile(accessLog, 'utf8')).includes('PUT'));
    const secrets = ['-e', token, '-e', path.slice(-32)];
    await assert.rejects(run('grep', '-r', ...secrets, accessLog, join(folder, 'node.log'), join(base, 'uploads')), { code: 1 });

    assert.equal((await fetch(`${node.url}/v1/${path}`, { method: 'DELETE', headers: TUS })).status, 204);
    assert.equal((await spooled()).length, before.length - 1);
});

test('wrong tokens of one address are limited', async () => {
    const attempt = () => fetch(`${node.url}/v1/uploads`, { headers: { ...bearer('wrong'), 'x-forwarded-for': '203.0.113.7' } });
    const statuses = (await Promise.all(Array.from({ length: 40 }, attempt))).map(({ status }) => status);
    assert.deepEqual(new Set(statuses), new Set([401, 503]));
});

test('pages and pictures with scripts are only downloads', async () => {
    const token = await invite('scripts');
    for (const [name, filetype] of [['a.html', 'text/html'], ['a.svg', 'image/svg+xml'], ['a', 'video/x+xml']]) {
        const file = await save(name, `<svg xmlns="http://www.w3.org/2000/svg"><script>alert('${name}')</script></svg>`);
        const id = await clients.tus(node.url, token, file, { metadata: { filename: name, filetype } });

        const { headers } = await fetch(`${node.url}/v1/content/${id}.svg`);
        assert.deepEqual([headers.get('content-type'), headers.get('content-security-policy')], ['application/octet-stream', 'sandbox']);
    }
    assert.match(await command('upload', 'revoke', 'scripts', '--remove'), /3 films removed/);
});

test('a location is named or removed, and a denied film refused', async () => {
    const file = join(folder, 'located.mp4');
    await run('ffmpeg', '-i', SAMPLE, '-c', 'copy', '-metadata', 'location=+48.8583+002.2945/', file);
    const options = { method: 'PUT', headers: bearer(await invite('phone')), body: await readFile(file) };
    const put = async (location) => (await (await fetch(`${node.url}/v1/uploads/a.mp4?location=${location}`, options)).text()).trim();

    assert.match(await put('keep'), /every viewer can read/);
    const id = (await put('remove')).slice(-64);
    assert.ok(options.body.includes('loci') && !(await download(id)).includes('loci'));

    await command('relay', 'deny', id);
    assert.match(await put('remove'), /withholds/);
});

// WebDriver has no `page`, with which the test chooses files.
for (const name of browsers().filter((it) => it !== 'webkit')) {
    test(`${name} uploads across an outage and a reload`, async (context) => {
        const film = join(folder, `${name}.mp4`);
        await run('ffmpeg', '-stream_loop', '49', '-i', SAMPLE, '-c', 'copy', '-t', String(200 + name.length), film);
        const subtitles = await save('film.srt', '1\r\n00:00:00,000 --> 00:00:09,000\r\nHello\r\n');

        const line = await startLine(context, () => node.url);
        await uploadInBrowser(context, name, { line, token: await invite(name), film, subtitles, folder });
    });
}

testPrivateFilms({ node: () => node, command, invite, folder, sample: SAMPLE, logs: [base, accessLog, join(folder, 'node.log')] });
