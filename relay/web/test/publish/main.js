/**
 * `publish()`, its command and links, with real nodes: `npm run test:publish`.
 *
 * `NSN_NODE` is the program. With `NSN_RELEASED`, the storage nodes are those of b303d338.
 */
/* global window */
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { readdir, readFile, writeFile } from 'node:fs/promises';
import { createServer } from 'node:http';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { promisify } from 'node:util';
import { decrypt, DecryptingLoader } from '../../dist/nsn-private.js';
import { createClient } from '../../dist/nsn-video.js';
import { publish } from '../../dist/publish.js';
import { answer } from '../../examples/server.js';
import { detectType } from '../../src/upload/detect.js';
import { CASES, fileOf, withoutLocation } from '../media-cases.js';
import { folder, stopAll, until } from '../nodes.js';
import { publish as split } from '../relay.js';
import { run } from '../uploads/clients.js';
import { person } from '../uploads/page.js';
import { startLine } from '../uploads/proxies.js';
import { startFaultyRpc, startSocketProxy } from './faults.js';
import { hardwareWallet, keyFile, startNetwork, wallet } from './network.js';

const SAMPLE = join(import.meta.dirname, '../../../../scripts/media/sample.mp4');
const LONG_TITLE = 'Лекции <b>по истории древнего мира, осенний семестр, часть 1/2';

const SUBTITLES = '1\n00:00:00,000 --> 00:00:02,000\nGood evening\n';

/** Accounts that `funded` gives money. */
const NEWCOMERS = ['Faults', 'Reload', 'Spender', 'Parts', 'Ledger'];

/** The development chain has no funds for `Poor`. */
const PUBLISHERS = ['Alice', 'Bob', 'Charlie', 'Dave', 'Poor', ...NEWCOMERS];

let validator, gateway, storage, options;

const page = async (address) => (await fetch(address)).text();
const download = async (address) => Buffer.from(await (await fetch(address)).arrayBuffer());
const randomFile = (length) => new File([randomBytes(length)], 'film.mp4');

async function save(name, bytes) {
    await writeFile(join(folder, name), bytes);
    return join(folder, name);
}

/** Makes a file of the sample with these options of ffmpeg. */
async function convert(name, ...args) {
    await run('ffmpeg', '-v', 'error', '-i', SAMPLE, ...args, join(folder, name));
    return join(folder, name);
}

/** Runs `nsn-video publish`. */
const nsnVideo = (...args) => promisify(execFile)(process.execPath, [join(import.meta.dirname, '../../dist/cli.js'), 'publish', ...args], { env: { HOME: folder } });

/** A wallet with 10 UNIT. */
async function funded(name) {
    const account = wallet(name);
    await validator.command('account', 'send', account.address, '10', '--key-file', join(folder, 'Ferdie.key'));
    return account;
}

async function copies(id) {
    const isWhole = async (node) => (await download(`${node.url}/v1/content/${id}`)).length > 1000;
    await until('three copies', async () => (await Promise.all(storage.map(isWhole))).every(Boolean), 90);
}

// They wait for blocks most of the time.
describe('publishing with an account', { concurrency: true, timeout: 600_000 }, () => {
    before(async () => {
        ({ validator, gateway, storage } = await startNetwork(PUBLISHERS.map((name) => wallet(name).address)));
        options = { gateways: [gateway.url], weeks: 2 };
    });
    after(stopAll);

    test('a wrong shard and a lost gateway cost one signature', async (context) => {
        const account = wallet('Alice');
        const file = randomFile(20 << 20);
        const line = await startLine(context, () => validator.url);

        const changing = { name: file.name, size: file.size, slice: (start, end) => (account.signer.count && start > 0 ? randomFile(end - start) : file.slice(start, end)) };
        await assert.rejects(publish(changing, account, { ...options, gateways: [line.url] }), /byte 8388608 is not that of the manifest/);

        const sent = [];
        const onProgress = ({ stage, done }) => stage === 'sending' && sent.push(done) && line.cut();
        const published = await publish(file, account, { ...options, gateways: [line.url, gateway.url], onProgress });
        assert.deepEqual(sent.map((bytes) => bytes >> 20), [16, 8, 16, 20]);
        await copies(published.id);
        assert.ok(Buffer.from(await file.arrayBuffer()).equals(await download(`${published.link.replace('/film/', '/v1/link/')}.mp4`)));

        await until('an empty spool', async () => (await readdir(join(folder, 'gateway/uploads/spool'))).length === 0, 90);
        assert.deepEqual(await publish(file, account, { ...options, onProgress }), published);
        assert.deepEqual([account.signer.count, sent.length], [1, 4]);
    });

    test('refusals come before the signature', async () => {
        for (const [name, more, expected] of [
            ['Eve', {}, /no gateway for that account/],
            ['Alice', { rpc: storage[0].url }, /does not answer JSON-RPC.*json_rpc = true/],
            ['Poor', {}, /has 0 UNIT/],
            ['Alice', { confirm: () => false }, /nothing was published or paid/],
            ['Alice', { title: 'я'.repeat(201) }, /400 bytes/],
            ['Alice', { link: `${wallet('Bob').address}/a` }, /not one of/],
        ]) {
            const account = wallet(name);
            await assert.rejects(publish(randomFile(9), account, { ...options, ...more }), expected);
            assert.equal(account.signer.count, 0);
        }
        assert.equal((await fetch(`${gateway.url}/v1/uploads?account=${wallet('Bob').address}&length=99000000`)).status, 413);
        assert.equal((await fetch(`${gateway.url}/v1/uploads/films/${'0'.repeat(64)}`, { method: 'PUT', body: 'x' })).status, 402);
    });

    test('rate limits, lost responses and an emptied pool at an older front cost no further signature', async (context) => {
        const account = await funded('Faults');
        const faults = { state_getMetadata: ['limit', 'limit'], author_submitExtrinsic: ['lose'], chain_getBlock: ['lose'] };
        const isRecent = ({ method, params }) => method === 'system_properties' || params[0] === 'Metadata_metadata_at_version';
        const rpc = await startFaultyRpc(context, gateway.url, (call) => (isRecent(call) ? 'refuse' : faults[call.method]?.shift()));
        const file = randomFile(5000);

        const published = await publish(file, account, { ...options, rpc });
        faults.author_submitExtrinsic.push('drop');
        await publish(file, account, { ...options, rpc, title: 'Corrected' });
        assert.equal((await gateway.call('content_v1_link', published.id)).title, 'Corrected');
        assert.deepEqual(Object.values(faults).flat(), []);

        assert.deepEqual(await publish(file, account, { ...options, rpc: await startSocketProxy(context, new URL(validator.rpc).host) }), published);
        assert.equal(account.signer.count, 2);
    });

    test('two calls for one film that sign at the same time pay once', async () => {
        const { address, signer } = await funded('Reload');
        const waiting = [];
        const signPayload = async (payload) => {
            waiting.push(payload);
            await until('both signatures', async () => waiting.length === 2, 60);
            return signer.signPayload(payload);
        };
        const file = randomFile(5000);

        const [one, other] = await Promise.all([gateway, validator].map(({ url }) => publish(file, { address, signer: { signPayload } }, { gateways: [url], rpc: gateway.url })));
        assert.equal(one.id, other.id);
        assert.equal(await validator.call('system_accountNextIndex', address), 1);
    });

    test('a signer of the metadata hash publishes at the front', async () => {
        const { address } = await funded('Ledger');
        const { link } = await publish(randomFile(5000), hardwareWallet('Ledger'), { rpc: `${gateway.url}/`, link: 'talk' });
        assert.equal(link, `${gateway.url}/film/${address}/talk`);
    });

    test('a call that the pool or the chain refuses names the reason', async () => {
        const account = await funded('Spender');
        await assert.rejects(publish(randomFile(9), { ...account, signer: wallet('Poor').signer }, options), /the node refuses the call: .*bad signature/);

        const confirm = async () => validator.command('account', 'send', wallet('Ferdie').address, '9.9', '--key-file', await keyFile(folder, 'Spender'));
        await assert.rejects(publish(randomFile(9), account, { ...options, confirm }), /the chain refuses the call: FundsUnavailable/);
    });

    test('an invitation takes a poster and subtitles, and the saved film file keeps them with detectType', async () => {
        const token = (await validator.command('upload', 'invite', 'parts')).trim();
        const poster = await convert('poster.jpg', '-frames:v', '1');
        const subtitles = await save('talk.srt', SUBTITLES);

        await assert.rejects(nsnVideo(SAMPLE, '--invitation', token, '--subtitles', `en=${poster}`), /the node refuses subtitles.en: /);
        const { stdout, stderr } = await nsnVideo(SAMPLE, '--invitation', token, '--poster', poster, '--subtitles', `en=${subtitles}`, '--register');
        const [, id] = stdout.split('\n');
        const content = `${validator.url}/v1/content/${id}`;
        assert.match(await page(`${content}/subtitles.en.vtt`), /Good evening/);
        assert.deepEqual(await download(`${content}/poster.jpg`), await readFile(poster));
        assert.match(stderr, /not registered.*no upload worker/);

        const saved = new File([await download(content)], 'saved.mp4');
        const registered = await publish(saved, await funded('Parts'), { ...options, detectType: true });
        assert.deepEqual([registered.id, registered.warnings], [id, undefined]);

        const secret = await publish(saved, { token }, { private: true, detectType: true });
        const ciphertext = await download(`${validator.url}/v1/content/${secret.id}`);
        const decrypted = await decrypt(ciphertext.length, (start, end) => [ciphertext.subarray(start, end)], secret.link.split('#k=')[1]);
        const loader = new DecryptingLoader(decrypted, { signal: new AbortController().signal });
        assert.match(await page(await loader.address(`${secret.id}/subtitles.en.vtt`)), /Good evening/);

        const plain = await publish(saved, { token });
        assert.equal(plain.id, split(await download(content), 'video/mp4').id);
        assert.match(plain.warnings.join('\n'), /^This is a film file.*detectType.*$/);
        await assert.rejects(publish(saved, { token }, { detectType: true, subtitles: { de: new Blob([SUBTITLES]) } }), /could lose its own parts/);

        assert.equal((await publish(saved, { token }, { detectType: true })).id, id);
        assert.equal((await publish(new Blob([saved]), { token })).id, id);
    });

    test('a page of another origin repacks and publishes a private film across a reload', async (context) => {
        const account = wallet('Bob');
        const recording = await convert('recording.mkv', '-c', 'copy');
        const line = Object.assign(await startLine(context, () => gateway.url), { rate: 100 });
        const site = createServer((request, response) => answer(request, response, line.url, ''));
        await once(site.listen(0, 'localhost'), 'listening');
        context.after(() => site.close().closeAllConnections());

        const { browser, shows, inspect, plays } = await person(context, 'chromium', folder);
        browser.page.on('dialog', (dialog) => dialog.accept());
        await browser.page.exposeFunction('signPayload', (payload) => account.signer.signPayload(payload));
        const begin = async () => {
            await browser.goto(`http://localhost:${site.address().port}/wallet.html`);
            await browser.run((address) => {
                window.injectedWeb3 = { test: { enable: () => ({ accounts: { get: () => [{ address }] }, signer: { signPayload: window.signPayload } }) } };
            }, account.address);
            await (await browser.page.$('[name=film]')).uploadFile(recording);
            await browser.click('[name=repack]');
            await browser.click('[name=private]');
            await browser.click('button');
        };

        await begin();
        await shows(/sending/);
        line.cut();
        Object.assign(line, { isCut: false, rate: Infinity });
        await begin();
        const [link] = await shows(/http:\S+#k=\S+/);
        await plays();
        await inspect('wallet');
        assert.equal(account.signer.count, 1);
        assert.equal((await gateway.call('content_v1_link', /private\/(.*)#/.exec(link)[1])).title, '');

        await gateway.command('content', 'get', link, '-o', join(folder, 'repacked'));
        const probed = await run('ffprobe', '-v', 'error', '-show_entries', 'stream=codec_name:format=format_name', '-of', 'csv', join(folder, 'repacked'));
        assert.match(probed, /h264[^]*aac[^]*mp4/);

        // The upload worker gives the type of a private film a parameter.
        const ciphertext = await save('ciphertext', await download(link.replace('/private/', '/v1/link/').replace(/#.*/, '.mp4')));
        const { content_id: id } = JSON.parse(await validator.command('content', 'publish', ciphertext, '--media-type', 'application/vnd.nsn.private;v=a.1', '--json'));
        for (const src of [`${link}.`, `${validator.url}/private/${id}${new URL(link).hash}&utm_source=x`]) {
            await browser.run((src) => document.querySelector('nsn-video').replaceWith(Object.assign(document.createElement('nsn-video'), { src })), src);
            await plays();
        }

        // The command makes a new version under the same key.
        const key = await keyFile(folder, 'Bob');
        await gateway.command('content', 'publish', SAMPLE, '--key-file', key, '--link', link, '--title', LONG_TITLE);
        await browser.goto(link);
        await shows(new RegExp(LONG_TITLE));
        await plays();
    });

    test('title and film change under one address', async () => {
        const key = ['--key-file', await keyFile(folder, 'Charlie')];
        const name = `${wallet('Charlie').address}/lecture`;
        const frame = `${gateway.url}/embed/${name}`;
        const found = async (words) => (await page(`${gateway.url}/?q=${words}`)).match(/href="\.\/(film|watch)\/[^"]*/g) ?? [];
        const shows = (text) => until(text, async () => (await page(frame)).includes(text), 30);

        const first = JSON.parse(await validator.command('content', 'publish', SAMPLE, ...key, '--link=lecture', '--title', LONG_TITLE, '--json'));
        assert.ok(first.link.endsWith(`/film/${name}`));
        await shows('осенний семестр, часть 1/2');
        await until('the search', async () => (await found('осенний')).length === 1);

        const stranger = validator.command('link', 'set', 'lecture', '--content', first.content_id, '--key-file', await keyFile(folder, 'Eve'));
        await Promise.all([
            assert.rejects(stranger, /another account|NotPublisher/),
            validator.command('link', 'set', 'lecture', ...key, '--title', 'Лекции, весенний семестр', '--description', '<b>New'),
        ]);
        await shows('весенний');
        await until('the new title', async () => (await found('весенний')).length === 1 && (await found('осенний')).length === 0);

        const second = await publish(randomFile(5000), wallet('Charlie'), { ...options, rpc: validator.ws, link: `${first.link}.` });
        await shows(second.id);
        assert.equal(await createClient().url(`${second.link}&utm_source=x`), `${gateway.url}/v1/content/${second.id}`);
        assert.equal((await (await createClient({ relays: [gateway.url] }).fetch(name)).blob()).size, 5000);
        assert.match(await page(second.link), /весенний[^]*Replaced on[^]*&lt;b&gt;New/);
        await until('one entry', async () => (await found('Лекции')).join() === `href="./film/${name}`);
        assert.match(await page(`${gateway.url}/v1/oembed?url=${second.link}`), new RegExp(`embed/${name}`));
        assert.match(await page(`${gateway.url}/watch/${first.content_id}`), new RegExp(`content/${first.content_id}`));
        assert.match(await validator.command('link', 'list', wallet('Charlie').address), new RegExp(`${second.id}  lecture  Лекции`));
        assert.match(await validator.command('account', 'balance', ...key), /deposited for links: 0\.5/);

        await gateway.command('relay', 'deny', second.id);
        for (const path of ['film', 'embed', 'private', 'v1/link']) {
            const refusal = await fetch(`${gateway.url}/${path}/${name}`);
            assert.deepEqual([refusal.status, (await refusal.text()).includes('Лекции')], [451, false]);
        }
        assert.equal((await gateway.call('content_v1_link', second.id)).title, '');
        await validator.command('link', 'remove', 'lecture', ...key);
        assert.equal(await validator.call('content_v1_link', name), null);
    });

    test('an invitation removes the location, and each warning is returned once', async () => {
        const token = (await validator.command('upload', 'invite', 'warnings')).trim();
        const row = CASES.find(({ name }) => name === 'location in Matroska');
        const bytes = fileOf(row);
        const file = new File([bytes], 'phone.mkv');
        const uploads = [];
        const store = { getItem: () => null, setItem: (name, url) => uploads.push(url) };

        const removed = await publish(file, { token }, { store });
        assert.ok(withoutLocation(bytes, row).equals(await download(`${validator.url}/v1/content/${removed.id}`)));
        assert.match(removed.warnings.join('\n'), /^.*Matroska.*\n.*is removed\.$/);
        const { headers } = await fetch(uploads[0], { method: 'HEAD', headers: { 'tus-resumable': '1.0.0' } });
        assert.ok(headers.get('upload-metadata').includes(`location ${Buffer.from('remove').toString('base64')}`));

        await validator.command('content', 'publish', await save(file.name, bytes));
        const kept = await publish(file, { token }, { location: 'keep' });
        assert.match(kept.warnings.join('\n'), /^.*Matroska.*\n.*every viewer.*\nThis node had the film already[^.]*\.$/);
    });

    test('the package and nsn-node detect the same types', async () => {
        const sound = await convert('sound.m4a', '-vn', '-c', 'copy');
        const cover = await convert('cover.jpg', '-frames:v', '1');
        const publishFile = async (...args) => JSON.parse(await validator.command('content', 'publish', ...args, '--json')).content_id;

        const filmId = await publishFile(sound, '--poster', cover);
        const filmFile = await download(`${validator.url}/v1/content/${filmId}`);
        assert.equal(split(filmFile, await detectType(new Blob([filmFile]))).id, filmId);

        for (const extension of ['mp4', 'm4a', 'mov', 'webm', 'mkv', 'ts', 'm2ts', 'ogg', 'mp3', 'flac', 'wav']) {
            const bytes = await readFile(await convert(`short.${extension}`, '-t', '0.2', '-vn'));
            const type = await detectType(new Blob([bytes]));
            assert.equal(await publishFile(await save(`unnamed-${extension}`, bytes), '--detect-type'), split(bytes, type).id, extension);
        }
    });

    test('further media types change an id only on request', async () => {
        const invitation = (await validator.command('upload', 'invite', 'types')).trim();
        const file = await save('song.FLAC', Buffer.alloc(5000));
        const command = (...more) => nsnVideo(file, '--invitation', invitation, ...more);
        const idOf = async (...more) => JSON.parse(await validator.command('content', 'publish', file, '--json', ...more)).content_id;

        // First, since a node keeps the type of bytes that it has already.
        const id = await idOf();
        assert.ok((await command()).stdout.includes(await idOf('--media-type', 'application/octet-stream')));

        const { stdout, stderr } = await command('--all-media-types');
        assert.ok(stdout.includes(id));
        assert.match(stderr, /had the film already/);
    });

    test('the packed command publishes with a key or an invitation', async () => {
        const packed = join(folder, (await run('npm', 'pack', '--silent', '--ignore-scripts', '--pack-destination', folder)).split('\n').at(-1));
        const environment = { cwd: folder, env: { PATH: process.env.PATH, HOME: folder } };
        const command = async (...args) => {
            const { stdout } = await promisify(execFile)('npx', ['--offline', '--yes', '--package', packed, 'nsn-video', 'publish', ...args], environment);
            return stdout.trim().split('\n');
        };
        const file = await save('two words.webm', randomBytes(2_500_000));
        const key = await save('notepad.key', Buffer.from('\ufeff//Dave\r\n', 'utf16le'));
        const invitation = (await validator.command('upload', 'invite', 'command')).trim();

        const [, id] = await command(file, '--key-file', key, '--rpc', gateway.url);
        await copies(id);
        assert.equal((await command(file, '--key-file', key, '--rpc', validator.ws, '--gateway', gateway.url))[1], id);
        const [link, same] = await command(file, '--invitation', invitation);
        assert.equal(same, id);
        assert.match(await page(link), /<h1><bdi>two words</);

        const [secret] = await command(file, '--invitation', invitation, '--private');
        await validator.command('content', 'get', secret, '-o', join(folder, 'copy'));
        assert.ok((await readFile(file)).equals(await readFile(join(folder, 'copy'))));
    });
});
