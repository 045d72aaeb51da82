/**
 * Untidy encoders, broken lines and troubled disks, each of which must end in the right film: `scripts/live.sh`.
 * `NSN_LONG` adds what takes minutes or needs root, and `NSN_RELEASED` the programs of b303d338.
 */
/* global axe */
import assert from 'node:assert/strict';
import { mkdir, readdir, readFile, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import axeCore from 'axe-core';
import { folder, freePorts, released, run, start, startNode, stopAll, until } from '../nodes.js';
import { control } from '../pages/remote.js';
import { ALICE, startSender } from './network.js';

const X264 = '-c:v libx264 -preset ultrafast';
const LONG = { skip: !process.env.NSN_LONG };
const RELEASED = released('b303d338');

const words = (text) => text.split(' ').filter(Boolean);
const ffmpeg = (options) => run('ffmpeg', ...words(`-nostdin -v error -y ${options}`));
await ffmpeg(`-f lavfi -i testsrc2=s=160x90:r=30 -f lavfi -i anoisesrc=r=48000:seed=1 -t 40 ${X264} -g 30 -c:a aac a.flv`);

const node = await startNode('node', '--super-node');
after(stopAll);

const senders = [];
async function live(...options) {
    senders.push(await startSender(`sender ${senders.length}`, node, '--account', 'account.key', ...options));
    return senders.at(-1);
}

function check(name, options, body) {
    test(name, options, async (context) => {
        context.after(() => senders.forEach((sender) => sender.kill('SIGKILL')));
        await body(context);
    });
}

const printed = async (sender, pattern) => (await sender.log()).match(pattern) ?? [];
const films = (sender) => printed(sender, /^[0-9a-f]{64}$/gm);
const says = (sender, pattern, count = 1) => until(String(pattern), async () => (await printed(sender, pattern)).length >= count, 60);
const url = (sender, key = 'any') => `rtmp://127.0.0.1:${sender.port}/live/${key}`;
const inRealTime = (sender, options = '') => start('encoder', 'ffmpeg', words(`-nostdin -v error -re -i a.flv -c copy ${options} -f flv ${url(sender)}`));

async function send(sender, options = '', key) {
    const before = await printed(sender, /encoder disconnected/g);
    await ffmpeg(`-i a.flv -c copy ${options} -f flv ${url(sender, key)}`);
    await says(sender, /encoder disconnected/g, before.length + 1);
}

/** Ends the show, and returns the id of its film. */
async function endShow(sender) {
    const before = await films(sender);
    sender.kill('SIGUSR1');
    return until('the film', async () => (await films(sender))[before.length], 60);
}

async function end(sender) {
    sender.kill('SIGINT');
    assert.deepEqual(await sender.ended, [0, null]);
    return films(sender);
}

/** The times of the video frames, and of the audio frames that are not filled in. */
async function frames(source) {
    const input = source.includes('.') ? source : `${node.url}/v1/content/${source}`;
    const { stdout } = await run('ffprobe', ...words('-v error -of json -show_entries packet=codec_type,pts_time,size'), input);
    const { packets } = JSON.parse(stdout);
    const times = (type, least) => packets.filter((it) => it.codec_type === type && it.size > least).map((it) => Number(it.pts_time));
    return { video: times('video', 0), audio: times('audio', 40) };
}

const original = await frames('a.flv');

check('untidy encoders lose no frame and stay in step', {}, async () => {
    const sender = await live();
    const cases = [
        { options: `${X264} -g 30 -vf select='not(between(t,5.5,22))' -vsync passthrough -max_interleave_delta 0`, video: 705 },
        { options: `${X264} -r 5`, video: 201 },
        { options: '-bsf:v setts=pts=PTS+1500:dts=DTS+1500 -max_interleave_delta 1', lead: 1.5 },
        { options: '-bsf:a setts=ts=floor(TS/170)*170' },
        { options: '-bsf:a setts=ts=TS+5000 -max_interleave_delta 1' },
    ];
    for (const { options, video = original.video.length, lead = 0 } of cases) {
        await send(sender, options);
        const film = await frames(await endShow(sender));
        const found = `${options}: ${film.video.length} frames to ${film.video.at(-1)}, ${film.audio.length} to ${film.audio.at(-1)}`;
        assert.ok(Math.abs(film.video.length - video) <= 1, found);
        assert.ok(film.audio.length >= original.audio.length - 2, found);
        assert.ok(Math.abs(film.video.at(-1) - film.audio.at(-1) - lead) < 0.1, found);
    }
    await end(sender);
});

check('silence can be decoded in each layout of channels', {}, async () => {
    const sender = await live();
    for (const layout of ['stereo', '5.1', '5.1(side)', '7.1']) {
        await send(sender, `-t 3 -c:a aac -af aselect='not(between(t,1,2))',aformat=channel_layouts=${layout}`);
        const { stderr } = await ffmpeg(`-xerror -i ${node.url}/v1/content/${await endShow(sender)} -vn -f null -`);
        assert.equal(stderr, '', layout);
    }
    await says(sender, /with silence/g, 4);
    await end(sender);
});

check('a silent encoder is replaced in the same film, and the page describes the show', {}, async (context) => {
    const sender = await live('--title', '<i>News', '--chat', 'https://chat.example/"');
    const first = inRealTime(sender);
    await says(sender, /^live$/gm);
    await assert.rejects(send(sender), /another encoder is streaming/);
    const page = await (await fetch(`${node.url}/channel/${ALICE}`)).text();
    assert.ok(page.includes('&lt;i&gt;News') && page.includes('href="https://chat.example/&quot;"'));

    first.kill('SIGSTOP');
    const began = Date.now();
    const second = inRealTime(sender, '-t 1');
    await says(sender, /encoder connected/g, 2);
    context.diagnostic(`back after ${Date.now() - began} ms`);
    assert.ok(Date.now() - began < 5000);
    await second.ended;
    assert.equal((await end(sender)).length, 1);
    assert.match(await node.command('content', 'list'), /<i>News/);
});

check('a show is found, framed, and named by its film', {}, async (context) => {
    const sender = await live('--title', '<b>News', '--chat', 'https://chat.example/');
    const browser = await control('chromium', folder);
    context.after(() => browser.close());
    const shows = (pattern) => until(String(pattern), async () => pattern.test(await browser.run(() => document.body.innerText)), 60);
    const inspect = async (name) => {
        await browser.run(axeCore.source);
        assert.deepEqual(await browser.run(async () => (await axe.run({ preload: false })).violations.map(({ id }) => id)), [], name);
        if (process.env.NSN_SCREENSHOTS) await writeFile(join(process.env.NSN_SCREENSHOTS, `show-${name}.png`), await browser.screenshot());
    };

    const encoder = sender.encode();
    context.after(() => encoder.kill());
    await browser.goto(`${node.url}/embed/${ALICE}`);
    assert.doesNotMatch((await fetch(browser.page.url())).headers.get('content-security-policy'), /frame-ancestors/);
    await shows(/Turn the sound on[^]*<b>News[^]*Live now/);
    await inspect('frame');
    await browser.click('#unmute');
    assert.ok(await browser.run(() => !document.querySelector('video').muted));

    await browser.goto(node.url);
    await shows(/Live now[^]*<b>News/);
    await inspect('list');
    await browser.click('.shows a');
    await shows(/Live now\s+\d watching[^]*Chat/);
    await inspect('channel');
    encoder.kill();
    await shows(/The stream is paused/);

    await browser.goto(`${node.url}/watch/${await endShow(sender)}`);
    await shows(/Streamed by/);
    await until('the link', () => browser.page.reload().then(() => browser.run(() => document.querySelector('.by a').href.includes('/channel/'))));
    await inspect('film');
    await end(sender);
});

check('RTMPS arrives through nginx as the manual sets it up', {}, async (context) => {
    const sender = await live('--stream-key', 'secret');
    const [port] = await freePorts(1);
    await run('openssl', ...words('req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -keyout privkey.pem -out fullchain.pem'));
    const [, block] = /```nginx\n([^`]*)/.exec(await readFile(new URL('../../../../docs/live-server.md', import.meta.url), 'utf8'));
    const local = block.replace(' 1936', ` 127.0.0.1:${port}`).replace(':1935;', `:${sender.port};`).replaceAll(/\/etc\S*\//g, '');
    const main = `load_module modules/ngx_stream_module.so; daemon off; master_process off; pid ${folder}/pid; events {}`;
    await writeFile(join(folder, 'nginx.conf'), main + local);
    const nginx = start('nginx', '/usr/sbin/nginx', ['-e', 'stderr', '-c', join(folder, 'nginx.conf')]);
    context.after(() => nginx.kill('SIGKILL'));

    await until('nginx', () => ffmpeg(`-re -i a.flv -c copy -frames:v 60 -f flv rtmps://127.0.0.1:${port}/live/secret`));
    await says(sender, /encoder disconnected/g);
    assert.equal((await frames((await end(sender))[0])).video.length, 60);
});

check('playlists keep their rules with uneven keyframes', LONG, async () => {
    const sender = await live();
    const encoder = inRealTime(sender, `${X264} -g 999 -force_key_frames 1,2,3,4,5,6,20,21,22,23,24,25,26`);
    const text = async (name) => (await fetch(`${node.url}/v1/live/${name}`)).text();
    const name = (await text(`${ALICE}.m3u8`)).trim().split('\n').at(-1);

    let newest = { name: '', at: Date.now() };
    for (; encoder.exitCode === null; await sleep(200)) {
        const playlist = await text(name);
        const segments = Array.from(playlist.matchAll(/#EXTINF:([\d.]+).*\n(.*)/g), ([, seconds, name]) => ({ seconds: Number(seconds), name }));
        assert.match(playlist, /TARGETDURATION:2\n/);
        assert.ok(segments.every(({ seconds }) => seconds < 2.5), playlist);
        assert.ok(/SEQUENCE:0\n/.test(playlist) || segments.reduce((sum, { seconds }) => sum + seconds, 0) >= 6, playlist);

        const last = segments.at(-1);
        if (last.name !== newest.name) newest = { name: last.name, at: Date.now() };
        assert.ok(Date.now() - newest.at <= 3000, playlist);

        const bytes = await (await fetch(`${node.url}/v1/live/${name.replace('live.m3u8', last.name)}`)).arrayBuffer();
        const [, bandwidth] = /:BANDWIDTH=(\d+).*CODECS=/.exec(await text(`${ALICE}.m3u8`));
        assert.ok(last.seconds < 1 || (8 * bytes.byteLength) / last.seconds <= Number(bandwidth) + 1);
    }
    await end(sender);
});

check('shows are recorded while the super-node hangs, and SIGTERM loses none', {}, async (context) => {
    const sender = await live();
    node.child.kill('SIGSTOP');
    context.after(() => node.child.kill('SIGCONT'));
    await send(sender, '-frames:v 300');
    sender.kill('SIGUSR1');
    await says(sender, /has ended/g);
    await send(sender, '-frames:v 600');

    const began = Date.now();
    sender.kill('SIGTERM');
    assert.deepEqual(await sender.ended, [1, null]);
    assert.ok(Date.now() - began < 10_000);
    node.child.kill('SIGCONT');

    // Nothing listens at this address.
    const offline = await startSender('offline', { rpc: `http://127.0.0.1:${(await freePorts(1))[0]}` });
    await send(offline, '-frames:v 90');
    await says(offline, /^live$/gm);
    offline.kill('SIGUSR1');
    await says(offline, /has ended/g);
    offline.kill('SIGKILL');
    await offline.ended;

    const found = await Promise.all((await end(await live())).map(frames));
    assert.deepEqual(found.map(({ video }) => video.length), [300, 600, 90]);
    assert.deepEqual(await readdir(join(folder, 'live')), []);
});

check('a show with a stream key is kept as a file, or not at all', {}, async () => {
    const listed = await node.command('content', 'list', '--json');
    for (const mode of ['keep', 'none']) {
        const sender = await live('--film', mode, '--folder', 'kept', '--stream-key-file', 'stream.key');
        await assert.rejects(send(sender), /the stream key is wrong/);
        await send(sender, '-frames:v 45', (await readFile(join(folder, 'stream.key'), 'utf8')).trim());
        assert.deepEqual(await end(sender), []);
    }
    const [file, ...others] = await readdir(join(folder, 'kept'));
    assert.deepEqual([(await frames(`kept/${file}`)).video.length, others], [45, []]);
    assert.equal(await node.command('content', 'list', '--json'), listed);
});

check('a super-node of b303d338 takes shows', { skip: !RELEASED }, async (context) => {
    const old = await startNode('old', '--super-node', { program: RELEASED });
    context.after(() => old.kill());
    const sender = await startSender('to old', old, '--account', 'account.key', '--title', 'News');
    senders.push(sender);
    for (const count of [30, 60]) {
        await send(sender, `-frames:v ${count}`);
        assert.equal((await frames(`${old.url}/v1/content/${await endShow(sender)}`)).video.length, count);
    }
    await end(sender);
});

check('a full disk at the sender splits the show', LONG, async (context) => {
    await mkdir(join(folder, 'small'));
    await run('mount', ...words('-t tmpfs -o size=300k tmpfs small'));
    context.after(() => run('umount', '-l', 'small'));
    const sender = await live('--folder', 'small');
    await inRealTime(sender, '-frames:v 600').ended;

    const found = await Promise.all((await end(sender)).map(frames));
    assert.ok(found.length > 1);
    assert.equal(found.flatMap(({ video }) => video).length, 600);
    await says(sender, /full in less than/g);
});

check('a full disk at the super-node holds no stream up', LONG, async (context) => {
    const full = await startNode('full', '--super-node', { settings: "shards.store.reserve = '1000TB'" });
    context.after(() => full.kill());
    const sender = await startSender('to full', full, '--account', 'account.key', '--folder', 'refused');
    senders.push(sender);
    await send(sender, '-t 3');
    sender.kill('SIGUSR1');
    await says(sender, /has not stored a film/g);

    inRealTime(sender);
    await ffmpeg(`-xerror -i ${full.url}/v1/live/${ALICE}.mp4 -t 3 -f null -`);
    assert.match(JSON.stringify(await full.call('node_v1_problems')), /live_not_stored/);
});

check('a show outlives its sender', LONG, async () => {
    const sender = await live('--title', 'Orphan', '--folder', 'lost');
    await inRealTime(sender, '-frames:v 150').ended;
    await sleep(2000);
    sender.kill('SIGKILL');

    const listed = async () => (await (await fetch(`${node.url}/channel/${ALICE}.json`)).json()).films;
    const film = await until('the film', async () => (await listed()).find(({ title }) => /^Orphan.*interrupted/.test(title)), 150);
    assert.equal((await frames(film.content_id)).video.length, 150);
    assert.deepEqual(await end(await live('--folder', 'lost')), [film.content_id]);
});
