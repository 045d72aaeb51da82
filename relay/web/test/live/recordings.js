/**
 * Recordings are film files: `scripts/live.sh recordings`. `NSN_RELEASED` adds released programs in each role, and
 * `NSN_LONG` the senders that never return, which take two minutes.
 */
/* global hls */
import assert from 'node:assert/strict';
import { readdir, readFile, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { after, afterEach, test } from 'node:test';
import { folder, freePorts, PROGRAM, released, run, start, startNode, stopAll, until } from '../nodes.js';
import { elementSite, librarySite } from '../pages/sites.js';
import { loadPlaylist, tags, unmetRules } from './authoring.js';
import { PICTURE } from './clock.js';
import { ALICE, QUALITIES, SMALL } from './network.js';
import { expectHeight, openPage } from './players.js';
import { specification } from './released.js';

/**
 * @typedef {ReturnType<typeof start> & { server: string }} Sender
 * @typedef {Awaited<ReturnType<typeof startNode>>} Node
 */

const RELEASED = released('622e5927');
const FILM_FILE = /^video\/mp4;film=\d+;channel=\w+$/;
const PLAIN = /^video\/mp4;channel=\w+$/;
const FRAMES = 600;

/** Seconds by which a track may begin late, for reordered pictures. */
const MAX_START = 0.2;

/** Seconds of skew between the tracks that the sender does not correct. */
const MAX_SKEW = 0.05;

/** @type {(text: string) => string[]} */
const words = (text) => text.split(' ').filter(Boolean);

/** @param {string} options */
const ffmpeg = (options) => run('ffmpeg', ...words(`-nostdin -v error -y ${options}`));

const SOURCES = '-f lavfi -i testsrc2=s=160x90:r=30 -f lavfi -i anoisesrc=r=48000:seed=1';
await ffmpeg(`${SOURCES} -t ${FRAMES / 30} -c:v libx264 -preset ultrafast -bf 2 -g 30 -c:a aac show.flv`);

const node = await startNode('node', '--super-node --rpc-methods=unsafe');
after(stopAll);

/** @type {Sender[]} */
const senders = [];
afterEach(() => Promise.all(senders.map(kill)));

/** @param {Sender} sender */
function kill(sender) {
    sender.kill('SIGKILL');
    return sender.ended;
}

/** @type {(sender: Sender, text: string) => Promise<boolean>} */
const says = (sender, text) => until(text, async () => (await sender.log()).includes(text));

/** Starts a sender. @returns {Promise<Sender>} */
async function live({ program = PROGRAM, to = node, account = 'account.key', options = '' } = {}) {
    const [port] = await freePorts(1);
    const args = words(`live --listen 127.0.0.1:${port} --rpc ${to.rpc} --account ${account} ${options}`);
    const sender = Object.assign(start(`sender ${senders.length}`, program, args), { server: `rtmp://127.0.0.1:${port}/live` });
    senders.push(sender);

    await says(sender, 'viewers open');
    return sender;
}

/** Sends the show at once. @type {(sender: Sender, options?: string) => Promise<Sender>} */
async function send(sender, options = '') {
    await ffmpeg(`-i show.flv -c copy ${options} -f flv ${sender.server}`);
    await says(sender, 'encoder disconnected');
    return sender;
}

/** Ends a sender, and returns the ids of its films. @type {(sender: Sender) => Promise<string[]>} */
async function end(sender) {
    sender.kill('SIGINT');
    assert.deepEqual(await sender.ended, [0, null]);
    return (await sender.log()).match(/^[0-9a-f]{64}$/gm) ?? [];
}

/** Waits until the super-node has fetched all parts in the folder of a sender. @type {(name: string, before: number) => Promise<number>} */
async function delivered(name, before) {
    const [stream] = await readdir(join(folder, name));
    const { length } = await readFile(join(folder, name, stream, 'stream.mp4'));
    await until('all parts', async () => (await fetchedBytes()) >= before + length);
    return length;
}

const fetchedBytes = () => node.metric('\\w+_live_fetched_bytes_total');

/** @type {(id: string, at?: Node) => string} */
const address = (id, at = node) => `${at.url}/v1/content/${id}`;

/** @type {(url: string) => Promise<string>} */
const text = async (url) => (await fetch(url)).text();

/** @type {(id: string, at?: Node) => Promise<{ media_type: string, shards: number }>} */
const entry = async (id, at = node) => (await at.call('content_v1_list')).find(({ content_id }) => content_id === id);

/** The packets of a film's video (`v`) or audio (`a`). @type {(url: string, track?: string) => Promise<{ pts_time: string, data_hash: string }[]>} */
async function packets(url, track = 'v') {
    const options = `-v error -of json -select_streams ${track} -show_data_hash crc32 -show_entries packet=pts_time,data_hash`;
    return JSON.parse((await run('ffprobe', ...words(options), url)).stdout).packets;
}

/**
 * Checks that a film's playlist has the packets of its file, begins at 0, and keeps the encoder's timing in and between the tracks.
 * @type {(url: string, tracks?: string[]) => Promise<void>}
 */
async function checkPlaylist(url, tracks = ['v', 'a']) {
    assert.equal((await fetch(`${url}.m3u8`, { method: 'HEAD' })).headers.get('content-type'), 'application/vnd.apple.mpegurl');

    const shifts = [];
    for (const track of tracks) {
        const file = await packets(url, track);
        const streamed = await packets(`${url}.m3u8`, track);
        assert.deepEqual(streamed.map(({ data_hash }) => data_hash), file.map(({ data_hash }) => data_hash));
        assert.ok(streamed[0].pts_time < MAX_START, `it begins at ${streamed[0].pts_time} s`);

        // Keyframes have other hashes, since the sender adds the parameter sets.
        const sent = new Map((await packets('show.flv', track)).map(({ data_hash, pts_time }) => [data_hash, pts_time]));
        const unchanged = streamed.filter(({ data_hash }) => sent.has(data_hash));
        assert.ok(unchanged.length > streamed.length / 2);
        shifts.push(...unchanged.map(({ data_hash, pts_time }) => sent.get(data_hash) - pts_time));
    }

    const skew = Math.max(...shifts) - Math.min(...shifts);
    assert.ok(skew < MAX_SKEW, `a skew of ${skew} s`);
}

/** @type {(id: string, at?: Node) => Promise<boolean>} */
const listed = (id, at = node) => until("the channel's list", async () => (await text(`${at.url}/channel/${ALICE}.json`)).includes(id));

test('a recording has playlists and few shards, and is sent once', async () => {
    const sender = await send(await live());
    const length = await delivered('live', 0);
    const [id] = await end(sender);
    assert.ok((await fetchedBytes()) < 1.1 * length);

    const { media_type, shards } = await entry(id);
    assert.match(media_type, FILM_FILE);
    assert.ok(shards < 10, `${shards} shards`);
    assert.match(await text(`${address(id)}.m3u8`), /AVERAGE-BANDWIDTH=\d+,CODECS="avc1\.\w+,mp4a\.40\.2",RESOLUTION=160x90,FRAME-RATE=(30\.0|29\.9)/);
    assert.equal((await packets(address(id))).length, FRAMES);
    await checkPlaylist(address(id));

    await listed(id);
    assert.match(await text(`${node.url}/watch/${id}`), /Streamed\s+by/);
});

test('a recording has all video qualities, and players play each', async (context) => {
    const sender = await live({ options: QUALITIES });
    await ffmpeg(`-readrate 2 -i show.flv -c copy -f flv ${sender.server}`);
    await says(sender, 'encoder disconnected');
    const [id] = await end(sender);

    const sizes = [PICTURE, SMALL];
    const playlist = await loadPlaylist(`${address(id)}.m3u8`);
    const variants = tags(playlist.text, 'STREAM-INF');
    assert.deepEqual(variants.map(({ RESOLUTION }) => RESOLUTION), sizes.map(({ width, height }) => `${width}x${height}`));
    assert.deepEqual(await unmetRules(playlist.url), new Set(['6.1', '10.1']));
    assert.equal((await packets(address(id))).length, FRAMES);

    const urls = variants.map(({ URI }) => new URL(URI, playlist.url).href);
    const pictureTimes = async (url) => (await packets(url)).map(({ pts_time }) => Number(pts_time)).sort((one, other) => one - other);
    assert.deepEqual(await pictureTimes(urls[1]), await pictureTimes(urls[0]));
    assert.deepEqual(await packets(urls[1], 'a'), await packets(urls[0], 'a'));
    for (const url of urls) assert.equal((await ffmpeg(`-xerror -i ${url} -vsync passthrough -enc_time_base -1 -f null -`)).stderr, '');

    const browser = await openPage('chromium', `${node.url}/watch/${id}`);
    context.after(() => browser.close());
    await browser.page.waitForSelector('select[name=quality] option');
    await browser.run(() => void Object.assign(document.querySelector('video'), { muted: true }).play());
    for (const { height } of sizes.toReversed()) {
        await browser.page.select('select[name=quality]', `${height}p`);
        await expectHeight(browser, height);
    }

    await browser.goto(await librarySite('hls.js', playlist.url));
    await until('the levels', () => browser.run(() => hls.levels.length > 0));
    for (const { height } of sizes) {
        await browser.run((height) => (hls.currentLevel = hls.levels.findIndex((level) => level.height === height)), height);
        await expectHeight(browser, height);
    }

    await browser.goto(await elementSite(id, [node.url]));
    await expectHeight(browser, PICTURE.height);
    assert.equal(await browser.run(() => document.querySelector('nsn-video').verified), true);
});

test('sound alone is a film file too', async () => {
    const [id] = await end(await send(await live(), '-vn'));
    assert.match((await entry(id)).media_type, /^audio\/mp4;film=\d+;channel=/);
    await checkPlaylist(address(id), ['a']);
});

test('the next show of a connected encoder begins at 0', async () => {
    const sender = await live();
    const encoder = ffmpeg(`-readrate 3 -i show.flv -c copy -f flv ${sender.server}`);
    await says(sender, '\nlive\n');
    sender.kill('SIGUSR1');
    await encoder;

    const [, second] = await end(sender);
    await checkPlaylist(address(second));
});

test('a kept recording is the same film file, and can be published', async () => {
    const [id] = await end(await send(await live()));
    await node.command('content', 'get', id, '--from', node.address, '-o', 'fetched.mp4');

    await end(await send(await live({ options: '--film keep --folder kept' })));
    const [name] = await readdir(join(folder, 'kept'));
    const kept = join(folder, 'kept', name);
    assert.ok((await readFile(kept)).equals(await readFile(join(folder, 'fetched.mp4'))));
    await checkPlaylist(address(await node.publish(kept, '--detect-type')));
});

test('a registered recording is linked, listed and served at a relay', async (context) => {
    await node.command('peer', 'bind', '--key-file', 'account.key');
    await node.command('storage', 'register', '--units', '1', '--key-file', 'account.key');
    const relay = await startNode('relay', '--relay', { join: node, program: RELEASED ?? PROGRAM, chain: await specification() });
    context.after(() => relay.kill());

    const [id] = await end(await send(await live({ options: '--register-title News --register-link news' }), '-t 14'));
    await listed(id, relay);
    await until('the film at the relay', async () => (await fetch(address(id, relay), { method: 'HEAD' })).ok);
    await checkPlaylist(address(id, relay));
    assert.match(await text(`${relay.url}/watch/${id}`), /News/);
    await until('the link', async () => (await text(`${node.url}/film/${ALICE}/news`)).includes(id));
});

test('a postponed recording does not move a fixed link back', async () => {
    const key = join(folder, 'moved.key');
    const secret = await readFile(join(folder, 'account.key'));
    const settings = { account: 'moved.key', options: '--register-title Latest --register-link latest --folder postponed' };
    const target = async () => (await node.call('content_v1_link', `${ALICE}/latest`))?.content_id;
    await writeFile(key, secret);
    const sender = await send(await live(settings), '-t 5');

    // Other tracks end the first stream, which cannot be registered without the key.
    await writeFile(key, '');
    await send(sender, '-t 6 -an');
    await says(sender, 'the next start registers this film');
    await writeFile(key, secret);
    sender.kill('SIGINT');
    await sender.ended;
    const [first, second] = (await sender.log()).match(/^[0-9a-f]{64}$/gm);
    await until('the link', async () => (await target()) === second);

    const again = await live(settings);
    assert.deepEqual(await end(again), [first]);
    await until('the registration', () => node.call('content_v1_registration', first));
    assert.doesNotMatch(await again.log(), /\/latest/);
    assert.equal(await target(), second);
});

test('a released super-node gets the plain form, and its end is named in words', { skip: !RELEASED }, async (context) => {
    const old = await startNode('old', '--super-node', { program: RELEASED });
    context.after(() => old.kill());
    const [id] = await end(await send(await live({ to: old })));
    assert.match((await entry(id, old)).media_type, PLAIN);
    assert.equal((await packets(address(id, old))).length, FRAMES);

    const sender = await send(await live({ to: old, options: '--folder stopped' }));
    await until('the stream', async () => !(await text(`${old.url}/v1/live/${ALICE}.json`)).includes(id));
    await old.stop();
    await says(sender, 'shutting down');
});

for (const version of ['b303d338', '622e5927']) {
    test(`a recording that ${version} began keeps its form and id`, { skip: !RELEASED }, async () => {
        const program = released(version);
        for (const options of ['-t 9', '-t 9 -an', '-t 9 -vn']) {
            const [id] = await end(await send(await live({ program }), options));
            assert.match((await entry(id)).media_type, /^\w+\/mp4;channel=/);

            await kill(await send(await live({ program }), options));
            assert.deepEqual(await end(await live()), [id], options);
        }
    });
}

test('a super-node makes the same film as its lost sender', { skip: !process.env.NSN_LONG }, async () => {
    const cases = [
        { name: 'Bob', program: PROGRAM, type: FILM_FILE },
        { name: 'Charlie', program: RELEASED, type: PLAIN },
    ].filter(({ program }) => program);
    const settings = (/** @type {string} */ name) => ({ account: `${name}.key`, options: `--title ${name} --folder ${name} --key ${name}.live` });

    for (const { name, program } of cases) {
        await writeFile(join(folder, `${name}.key`), `//${name}`);
        const before = await fetchedBytes();
        const sender = await send(await live({ program, ...settings(name) }));
        await delivered(name, before);
        await kill(sender);
    }

    for (const { name, type } of cases) {
        const film = await until('the film', async () => (await node.call('content_v1_list')).find((it) => it.name.startsWith(name)), 180);
        assert.match(film.media_type, type);
        assert.equal((await packets(address(film.content_id))).length, FRAMES);
        assert.deepEqual(await end(await live(settings(name))), [film.content_id]);
    }
});
