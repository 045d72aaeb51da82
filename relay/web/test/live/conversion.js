/**
 * The further qualities that a sender makes with ffmpeg, also when that or the sender fails: `scripts/live.sh`.
 * `NSN_LONG` adds what needs root, and `NSN_RELEASED` a released super-node.
 */
import assert from 'node:assert/strict';
import { cp, mkdir, readdir, readFile, writeFile } from 'node:fs/promises';
import { getPriority } from 'node:os';
import { join } from 'node:path';
import { after, afterEach, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { folder, PROGRAM, released, run, start, startNode, stopAll, until } from '../nodes.js';
import { Quality } from './heads.js';
import { allQualitiesAt, startSender, statusAt, statusCode } from './network.js';
import { RELEASE } from './released.js';

/**
 * @typedef {import('../nodes.js').Child} Child
 * @typedef {Child & { port: string, recordings: string }} Sender
 * @typedef {{ pts: number, dts: number, flags: string }} Picture
 * @typedef {{ video: Picture[], audio: string[], length: number }} Media
 */

/** Time in milliseconds after which a node stops offering a quality. A part comes every 0.6 s. */
const MAX_DELAY = 2500;
const ZERO_LATENCY = '-tune zerolatency';

const node = await startNode('node', '--super-node');
after(stopAll);

/** @type {Child[]} */
const programs = [];
afterEach(async () => {
    for (const program of programs) program.kill('SIGKILL');
    await Promise.all(programs.map(({ ended }) => ended));
});

/** @type {(text: string) => string[]} */
const words = (text) => text.split(' ').filter(Boolean);

/** Starts a sender, by default with a new folder. @type {(options: string, recordings?: string, to?: typeof node) => Promise<Sender>} */
async function live(options, recordings = `live-${programs.length}`, to = node) {
    const sender = await startSender(`sender ${programs.length}`, to, ...words(`--account account.key --folder ${recordings} ${options}`));
    programs.push(sender);
    return Object.assign(sender, { recordings });
}

/** Starts an encoder of 320x180 with B-frames, at `speed` times real time. @type {(sender: Sender, options?: string, speed?: number) => Child} */
function encode(sender, options = '', speed = 1) {
    const inputs = ['testsrc2=s=320x180:r=30', 'sine=r=48000'].map((source) => `-readrate ${speed} -f lavfi -i ${source}`).join(' ');
    const codecs = '-c:v libx264 -preset superfast -g 30 -b:v 400k -c:a aac -b:a 48k -max_interleave_delta 500000';
    const output = `-f flv rtmp://127.0.0.1:${sender.port}/live`;
    programs.push(start('encoder', 'ffmpeg', words(`-nostdin -v error ${inputs} ${codecs} ${options} ${output}`)));
    return programs.at(-1);
}

/** @type {(sender: Sender, pattern: RegExp) => Promise<string[]>} */
const printed = async (sender, pattern) => (await sender.log()).match(new RegExp(pattern, 'gm')) ?? [];

/** @type {(sender: Sender, pattern: RegExp, count?: number) => Promise<unknown>} */
const says = (sender, pattern, count = 1) => until(String(pattern), async () => (await printed(sender, pattern)).length >= count, 30);

/** The process ids of its ffmpeg. @type {(sender: Sender) => Promise<number[]>} */
async function converters({ pid }) {
    const { stdout } = await run('pgrep', '-P', String(pid), '-r', 'D,R,S,T').catch((error) => error);
    return stdout.split('\n').filter(Boolean).map(Number);
}

/** Sends a show quickly, and waits until it is converted. @type {(sender: Sender, options: string) => Promise<void>} */
async function send(sender, options) {
    const before = await printed(sender, /encoder disconnected/);
    assert.deepEqual(await encode(sender, options, 3).ended, [0, null]);
    await says(sender, /encoder disconnected/, before.length + 1);
    await until('the end of ffmpeg', async () => (await converters(sender)).length === 0);
}

/** Ends the command, and returns the ids of its films. @type {(sender: Sender, signal?: NodeJS.Signals) => Promise<string[]>} */
async function end(sender, signal = 'SIGINT') {
    sender.kill(signal);
    assert.deepEqual(await sender.ended, [0, null]);
    return printed(sender, /^[0-9a-f]{64}$/);
}

/** @type {(url: string) => Promise<Buffer>} */
async function load(url) {
    const response = await fetch(url);
    assert.equal(response.status, 200, url);
    return Buffer.from(await response.arrayBuffer());
}

/** The frames of an MP4 file, which must decode without a complaint. @type {(bytes: Buffer) => Promise<Media>} */
async function decode(bytes) {
    await writeFile(join(folder, 'quality.mp4'), bytes);
    const entries = '-show_data_hash crc32 -show_entries packet=codec_type,pts,dts,flags,data_hash:stream=nb_read_frames';
    const { stdout, stderr } = await run('ffprobe', ...words(`-v error -of json -count_frames ${entries} quality.mp4`));
    assert.equal(stderr, '');

    const { packets, streams } = JSON.parse(stdout);
    assert.equal(streams.reduce((sum, stream) => sum + Number(stream.nb_read_frames), 0), packets.length);
    const ofType = (type) => packets.filter((packet) => packet.codec_type === type);
    return { video: ofType('video'), audio: ofType('audio').map(({ pts, data_hash }) => `${pts} ${data_hash}`), length: bytes.length };
}

/** The qualities of a film file, by the sizes of their pictures. @type {(file: Buffer) => Promise<Record<string, Media>>} */
async function qualitiesOf(file) {
    const table = JSON.parse(file.subarray(file.lastIndexOf('{')).toString());
    const slice = (start, length) => file.subarray(Number(start), Number(start) + Number(length));
    const texts = Object.fromEntries(Object.entries(table).map(([name, range]) => [name, slice(...range).toString()]));

    const qualities = {};
    for (const [, size, name] of Object.values(texts).join('').matchAll(/RESOLUTION=(\w+).*\n(.*)/g)) {
        const pieces = Array.from(texts[name].matchAll(/(\d+)@(\d+)/g), ([, length, start]) => slice(start, length));
        qualities[size] = await decode(Buffer.concat(pieces));
    }
    return qualities;
}

/** @type {(id: string) => Promise<Buffer>} */
const film = (id) => load(`${node.url}/v1/content/${id}`);

/** The times at which pictures are decoded and shown. @type {(media: Media) => Record<string, number[]>} */
function times({ video }) {
    return {
        decoded: video.map(({ dts }) => dts),
        shown: video.map(({ pts }) => pts).sort((one, other) => one - other),
        keys: video.filter(({ flags }) => flags.startsWith('K')).map(({ pts }) => pts),
    };
}

/** Checks that a film has these sizes, all with the same times and sound. @type {(file: Buffer, sizes: string) => Promise<Media[]>} */
async function assertFilm(file, sizes) {
    const qualities = await qualitiesOf(file);
    assert.deepEqual(Object.keys(qualities).sort(), words(sizes).sort());

    const all = words(sizes).map((size) => qualities[size]);
    for (const quality of all.slice(1)) {
        assert.deepEqual(times(quality), times(all[0]));
        assert.deepEqual(quality.audio, all[0].audio);
    }
    return all;
}

/** Waits until the node offers all qualities of a sender's stream. @type {(sender: Sender) => Promise<Quality[]>} */
async function offered(sender) {
    await until('the stream', async () => {
        const { stream } = await statusAt(node);
        return (await readdir(join(folder, sender.recordings))).some((name) => name.endsWith(`-${stream}`));
    });
    await allQualitiesAt(node);
    return Quality.allAt(node);
}

/** Number of the part after the newest one. @type {(quality: Quality) => Promise<number>} */
const endOf = async (quality) => (await quality.pastHead(node, `at=${2 ** 32 - 1}`)).end;

/** @type {(quality: Quality, start: number, end: number) => Promise<Media>} */
async function decodeParts(quality, start, end) {
    const files = ['init.mp4', `${start}-${end - 1}.mp4`].map((name) => load(quality.file(node, name)));
    return decode(Buffer.concat(await Promise.all(files)));
}

/** Checks that all qualities of the stream have the same cuts and sound. @type {(sender: Sender) => Promise<Media[]>} */
async function assertStream(sender) {
    const qualities = await offered(sender);
    const count = await until('the last parts', async () => {
        const ends = await Promise.all(qualities.map(endOf));
        return new Set(ends).size === 1 && ends[0];
    });
    const cutsOf = async (quality) => (await quality.verifyParts(node, 0, count)).map(({ millis, isKey }) => ({ millis, isKey }));

    const all = [];
    for (const quality of qualities) {
        assert.deepEqual(await cutsOf(quality), await cutsOf(qualities[0]));
        all.push(await decodeParts(quality, 0, count));
        assert.deepEqual(all.at(-1).audio, all[0].audio);
    }
    return all;
}

/** When each part from `start` on arrives, until `done` settles. @type {(quality: Quality, start: number, done: Promise<unknown>) => Promise<number[]>} */
async function arrivals(quality, start, done) {
    let isDone = false;
    const stop = () => (isDone = true);
    done.then(stop, stop);

    const arrived = [];
    for (let number = start; !isDone; number++) {
        await until(`the part ${number}`, () => load(quality.file(node, `${number}-${number}.mp4`)), 10);
        arrived.push(Date.now());
    }
    await done;
    return arrived;
}

test('a bad list or a missing ffmpeg is refused at the start', async () => {
    const command = (list) => run('env', `PATH=${folder}`, PROGRAM, ...words(`live --qualities ${list} --listen 127.0.0.1:0 --key missing.key --rpc ${node.rpc}`));
    await assert.rejects(command('361'), { code: 64, stderr: /name even heights/ });
    await assert.rejects(command('360'), { code: 1, stderr: /needs ffmpeg.*not installed/ });
    await assert.rejects(command('sound'), { stderr: /missing\.key/ });
});

test('qualities have equal times with B-frames, uneven keyframes, and a second encoder of another size', async (context) => {
    const sender = await live('--qualities 360,120,90');
    await send(sender, '-t 8 -g 999 -force_key_frames 0.7,0.8,2,2.03,5.5');
    await send(sender, `-t 3 -s 320x240 -r 25 ${ZERO_LATENCY}`);
    await says(sender, /360p is left out/);
    assert.deepEqual((await assertStream(sender)).map(({ video }) => video.length > 0), [true, true, true, false]);

    const [id] = await end(sender);
    const lengths = (await assertFilm(await film(id), '320x180 214x120 160x90')).map(({ length }) => length);
    context.diagnostic(`bytes: ${lengths}`);
    assert.ok(lengths[2] < lengths[0] / 2);
});

test('still screens, open GOPs and missing sound pause no quality', async () => {
    const still = "-vf select='not(between(t,2.5,8))' -fps_mode passthrough";
    for (const options of [`${still} ${ZERO_LATENCY}`, still, '-x264-params open-gop=1:b-adapt=0', "-af aselect='not(between(t,2,8))'"]) {
        const sender = await live('--qualities 90');
        await send(sender, `-t 10 ${options}`);

        // A decoder holds two pictures back for B-frames.
        const [first, lower] = await assertStream(sender);
        assert.ok(lower.video.length >= first.video.length - 2, options);
        await end(sender);
        assert.deepEqual(await printed(sender, /pauses/), [], options);
    }
});

test('an upright stream without sound, and one without video, get what is possible', async () => {
    const sender = await live('--qualities 90');
    await send(sender, '-t 3 -an -s 180x320');
    await send(sender, '-t 3 -vn');
    await says(sender, /sound alone is left out[^]*the stream has no video/);

    const [upright, sound] = await end(sender);
    await assertFilm(await film(upright), '180x320 90x160');
    assert.equal((await decode(await film(sound))).video.length, 0);
});

test('qualities follow closely, and are complete when a stream or the command ends', async (context) => {
    for (const [signal, options] of [['SIGINT', ZERO_LATENCY], ['SIGTERM', '']]) {
        const sender = await live('--qualities 90');
        encode(sender, options);
        const qualities = await offered(sender);
        const next = await endOf(qualities[0]);
        const [first, ...further] = await Promise.all(qualities.map((quality) => arrivals(quality, next, sleep(6000))));

        for (const [index, arrived] of further.entries()) {
            const delays = arrived.slice(0, first.length).map((time, part) => time - first[part]).sort((one, other) => one - other);
            const median = delays[delays.length >> 1];
            context.diagnostic(`${options || 'B-frames'}: quality ${index + 1} is ${median} ms later, at most ${delays.at(-1)}`);
            // Viewers of the first quality are 1.2 s behind.
            assert.ok(median < MAX_DELAY - 1200);
        }

        sender.kill('SIGUSR1');
        await says(sender, /^live$/, 2);
        const ids = await end(sender, signal);
        assert.equal(ids.length, 2);
        for (const id of ids) await assertFilm(await film(id), '320x180 160x90');
    }
});

test('a killed or stopped ffmpeg pauses only its own quality', async (context) => {
    const sender = await live('--qualities 90');
    encode(sender, ZERO_LATENCY);
    const [first, lower, sound] = await offered(sender);

    const disturb = async () => {
        for (const [index, signal] of ['SIGKILL', 'SIGSTOP'].entries()) {
            const [pid] = await converters(sender);
            assert.equal(getPriority(pid), Math.min(getPriority(sender.pid) + 10, 19));
            process.kill(pid, signal);

            await says(sender, /90p is back/, index + 1);
            assert.ok(!(await converters(sender)).includes(pid));
            await allQualitiesAt(node);
        }
    };
    const next = await endOf(first);
    const done = disturb();
    for (const arrived of await Promise.all([first, sound].map((quality) => arrivals(quality, next, done)))) {
        const longest = Math.max(...arrived.slice(1).map((time, index) => time - arrived[index]));
        context.diagnostic(`at most ${longest} ms between ${arrived.length} parts`);
        assert.ok(longest < MAX_DELAY);
    }

    const resumed = await lower.pastHead(node, `from=${(await endOf(lower)) - 1}`);
    assert.ok(resumed.first > next && resumed.parts[0].isKey);
    assert.deepEqual(times(await decodeParts(lower, resumed.first, resumed.end)), times(await decodeParts(first, resumed.first, resumed.end)));

    process.kill((await converters(sender))[0], 'SIGSTOP');
    await sleep(1000);
    const [id] = await end(sender, 'SIGTERM');
    await assertFilm(await film(id), '320x180');
    await says(sender, /pauses.*SIGKILL[^]*pauses.*too slow[^]*the film omits the quality 90p/);
});

test('a restarted command continues the qualities, and makes the same film again', async () => {
    for (const options of ['-t 3', '-t 3 -r 20']) {
        const sender = await live('--qualities 90', 'restarted');
        await send(sender, options);
        await assertStream(sender);
        sender.kill('SIGKILL');
        await sender.ended;
    }
    await cp(join(folder, 'restarted'), join(folder, 'copy'), { recursive: true });

    const ids = await end(await live('--qualities 90', 'restarted'));
    assert.equal(ids.length, 1);
    await assertFilm(await film(ids[0]), '320x180 160x90');
    assert.deepEqual(await end(await live('', 'copy')), ids);
});

test('ffmpeg ends with a killed command, whose next start resumes after the gap', async () => {
    const killed = await live('--qualities 120,90', 'killed');
    encode(killed);
    const [first, lower] = await offered(killed);
    const initSegment = await load(lower.file(node, 'init.mp4'));

    const pids = await converters(killed);
    process.kill(pids[0], 'SIGSTOP');
    await sleep(1000);
    killed.kill('SIGKILL');
    for (const pid of pids) {
        await until('the end of ffmpeg', () => readFile(`/proc/${pid}/status`, 'utf8').then((status) => status.includes('zombie'), () => true), 10);
    }

    const gap = await endOf(first);
    const sender = await live('--qualities 120,90', 'killed');
    await send(sender, '-t 3 -r 20');
    const resumed = await until('the quality', () => lower.pastHead(node, `from=${gap}`));
    assert.deepEqual(await load(lower.file(node, 'init.mp4')), initSegment);
    assert.ok((await decodeParts(lower, resumed.first, resumed.end)).video.length > 0);

    assert.equal((await end(sender)).length, 1);
    await says(sender, /the film omits/);
});

test('a kept film has the qualities', async () => {
    const sender = await live('--qualities 90 --film keep', 'kept');
    await send(sender, '-t 3');
    await end(sender);

    const [name] = await readdir(join(folder, 'kept'));
    await assertFilm(await readFile(join(folder, 'kept', name)), '320x180 160x90');
});

test('a full disk drops further qualities from the recording first', { skip: !process.env.NSN_LONG }, async (context) => {
    await mkdir(join(folder, 'small'));
    await run('mount', ...words('-t tmpfs -o size=750k tmpfs small'));
    context.after(() => run('umount', '-l', 'small'));

    const sender = await live('--qualities 120,90', 'small');
    await send(sender, '-t 10');
    await assertStream(sender);
    assert.equal((await end(sender)).length, 1);
    await says(sender, /goes on without one[^]*the film omits/);
});

test('a full super-node deletes further qualities to keep the first one', async (context) => {
    // Each of the three qualities has 24 parts.
    const full = await startNode('full', '--super-node', { settings: 'shards.store.origin_blobs = 40' });
    context.after(() => full.kill());

    const sender = await live('--qualities 120,90 --key full.key', 'to-full', full);
    await send(sender, '-t 12');
    const [first, second] = await Quality.allAt(full);
    assert.equal(await statusCode(second.file(full, 'head?from=0')), 404);
    assert.ok((await first.pastHead(full, 'from=0')).end >= 20);

    const [id] = await end(sender);
    assert.equal((await decode(await load(`${full.url}/v1/content/${id}`))).video.length, 360);
});

test('a released super-node gets the first quality, and the command says so once', { skip: !released(RELEASE) }, async (context) => {
    const old = await startNode('old', '--super-node', { program: released(RELEASE) });
    context.after(() => old.kill());

    const sender = await live('--qualities 90 --key old.key', 'to-old', old);
    await send(sender, '-t 15');
    const [id] = await end(sender);
    assert.equal((await decode(await load(`${old.url}/v1/content/${id}`))).video.length, 450);
    assert.equal((await printed(sender, /takes only the first quality/)).length, 1);
});
