/**
 * Uploads to a real node with stock clients and browsers: `npm run test:uploads`.
 *
 * `NSN_NODE`, `NSN_BROWSERS` and `NSN_SCREENSHOTS` are as for `test:pages`. Needs curl, ffmpeg, openssl, nginx and Caddy.
 */
import assert from 'node:assert/strict';
import { createHash, randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { readdir, readFile, writeFile } from 'node:fs/promises';
import { request } from 'node:http';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { after, test } from 'node:test';
import { FileUrlStorage } from 'tus-js-client';
import { browsers } from '../browsers/launch.js';
import { folder, startNode, stopAll, until } from '../nodes.js';
import { testAdvice } from './advice.js';
import { bearer, clients, outcomeOf, putWithCurl, run, sendWithTus } from './clients.js';
import { person, uploadInBrowser } from './page.js';
import { testPrivateFilms } from './private.js';
import { startLine, startProxy } from './proxies.js';
import { testUplinks } from './uplink.js';

const SAMPLE = join(import.meta.dirname, '../../../../scripts/media/sample.mp4');
const TUS = { 'tus-resumable': '1.0.0' };

const base = join(folder, 'node');
const accessLog = join(folder, 'access.log');
const settings = `http.upload.room = "1GiB"\nhttp.access_log = true\nshards.server.access_log.file = "${accessLog}"`;
const node = await startNode('node', '--dev --super-node', { settings });
after(stopAll);

async function save(name, bytes) {
    await writeFile(join(folder, name), bytes);
    return join(folder, name);
}

const command = (...args) => node.command(...args);
const invite = async (name, room = '1GiB') => (await command('upload', 'invite', name, '--room', room)).split('#')[1];
const download = async (id) => Buffer.from(await (await fetch(`${node.url}/v1/content/${id}`)).arrayBuffer());
const remove = (token, id) => fetch(`${node.url}/v1/uploads/films/${id}`, { method: 'DELETE', headers: bearer(token) });
const spooled = async () => (await readdir(join(base, 'uploads'), { recursive: true })).sort();

/** Makes an MP4 file with bytes that no other test has. */
async function makeFilm(name) {
    const file = join(folder, `${name}.mp4`);
    await run('ffmpeg', '-i', SAMPLE, '-c', 'copy', '-metadata', `comment=${name}`, file);
    return file;
}

async function assertPlays(context, link) {
    const { browser, plays } = await person(context, 'chromium', folder);
    await browser.goto(link);
    await plays();
}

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
    await node.kill();
    await node.start();

    assert.ok(bytes.equals(await download(await uploading)));
    assert.ok(offsets.every((offset, index) => offset > (offsets[index - 1] ?? 0)), offsets.join());
});

test('tus extensions that are not offered are refused, unless the file arrives whole without them', async () => {
    const token = await invite('extensions');
    const bytes = randomBytes(100_000);
    const file = await save('extensions.webm', bytes);

    await assert.rejects(sendWithTus(node.url, token, file, { parallelUploads: 2 }), /POST.* 400.*without parallelUploads/);
    await assert.rejects(sendWithTus(node.url, token, file, { uploadLengthDeferred: true, chunkSize: 1 << 20 }), /POST.* 400.*creation-defer-length/);
    const { invitation } = await (await fetch(`${node.url}/v1/uploads`, { headers: bearer(token) })).json();
    assert.deepEqual(invitation.films, []);

    const checksum = { ...bearer(token), 'upload-checksum': `sha1 ${createHash('sha1').update(bytes).digest('base64')}` };
    for (const options of [{ uploadDataDuringCreation: true }, { headers: checksum }]) {
        assert.ok(bytes.equals(await download(await clients.tus(node.url, token, file, options))));
    }
});

test('tus-js-client with resuming uploads a removed film anew', async (context) => {
    const token = await invite('anew');
    const file = await makeFilm('anew');
    const urlStorage = new FileUrlStorage(await save('urls.json', '{}'));
    const send = () => sendWithTus(node.url, token, file, { urlStorage });

    const first = await send();
    const { content_id: id } = await outcomeOf(first);
    assert.equal(await send(), first, 'the client resumes');

    assert.equal((await remove(token, id)).status, 204);
    const second = await send();
    assert.notEqual(second, first);
    await assertPlays(context, (await outcomeOf(second)).link);
});

test('an MP4 without any metadata becomes a film', async (context) => {
    const upload = await sendWithTus(node.url, await invite('nameless'), await makeFilm('nameless'), { metadata: {} });
    const { content_id: id, link } = await outcomeOf(upload);

    assert.equal((await fetch(`${node.url}/v1/content/${id}`, { method: 'HEAD' })).headers.get('content-type'), 'video/mp4');
    await assertPlays(context, link);
});

test('a saved film file keeps its id with detect=yes, and is a plain MP4 with a note without it', async () => {
    const subtitles = await save('saved.vtt', 'WEBVTT\n\n00:00.000 --> 00:02.000\nHello\n');
    const id = await node.publish(await makeFilm('packed'), '--subtitles', `en=${subtitles}`);
    const file = await save('saved.mp4', await download(id));
    await command('content', 'remove', id);
    const token = await invite('saved');

    const plain = await putWithCurl(`${node.url}/v1/uploads/`, token, file);
    assert.equal(plain.slice(-64), await node.publish(file, '--media-type=video/mp4'));
    assert.notEqual(plain.slice(-64), id);
    assert.match(plain, /detect=yes/);

    const detected = await putWithCurl(`${node.url}/v1/uploads/saved.mp4?detect=yes`, token, file);
    assert.equal(detected.slice(-64), id);
    assert.match(await (await fetch(`${node.url}/v1/content/${id}/film.m3u8`)).text(), /TYPE=SUBTITLES/);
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
        ['POST', 'uploads', { ...creation, 'upload-concat': 'partial' }, /^400 .*concatenation/],
        ['POST', 'uploads', { ...TUS, ...bearer(token), 'upload-concat': `final;/v1/${path}` }, /^400 .*concatenation/],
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

testUplinks(folder);
testAdvice({ node: () => node, invite, folder });
testPrivateFilms({ node: () => node, command, invite, folder, sample: SAMPLE, logs: [base, accessLog, join(folder, 'node.log')] });
