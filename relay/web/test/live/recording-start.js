/**
 * Benchmark `web.recording_start`: seconds until the watch page and the element play the recording of a long show, in
 * Chromium at 2 Mbit/s. It fails if a figure misses its target.
 *
 *     node recording-start.js [page] [element] [--minutes OF_THE_SHOW] [--runs N]
 *
 * The show has 30 pictures and one keyframe a second, and sound. Only its opening has 1 Mbit/s. At that rate throughout,
 * the element would load another 40 kB of manifest.
 *
 * Sending four hours takes three minutes or more. If `NSN_RECORDING` is the absolute path of a new folder, the recording
 * is saved there, and later calls play it again.
 */
import assert from 'node:assert/strict';
import { existsSync } from 'node:fs';
import { cp } from 'node:fs/promises';
import { join } from 'node:path';
import { ffmpeg } from '../browsers/media.js';
import { folder, run, startNode, stopAll, until } from '../nodes.js';
import { timeStart } from '../pages/observer.js';
import { failed, readArguments, repeat } from '../pages/results.js';
import { elementSite } from '../pages/sites.js';
import { startSender } from './network.js';

const LINE = { rtt: 60, mbit: 2 };

/** The latest start, and the length of the opening, in seconds. */
const TARGET = 4;
const OPENING = 32;

/** @type {Record<string, (id: string, url: string) => string | Promise<string>>} */
const PAGES = {
    page: (id, url) => `${url}/watch/${id}`,
    element: (id, url) => elementSite(id, [url]),
};

const { selected, minutes, runs } = readArguments(Object.keys(PAGES), { minutes: 240, runs: 3 });

const saved = process.env.NSN_RECORDING;
const isSaved = !!saved && existsSync(saved);
const shards = join(folder, 'node', 'shards');
if (isSaved) await cp(saved, shards, { recursive: true });
const node = await startNode('node', '--dev --super-node', { settings: 'shards.live.bytes_per_second = 1_000_000_000' });

/** @type {(options: string) => Promise<unknown>} */
const encode = (options) => ffmpeg(folder, ...options.split(' '));

/** Sends the show as quickly as the sender takes it, and waits for its recording. @type {() => Promise<void>} */
async function record() {
    const clip = `-f lavfi -i color=s=160x90:r=30 -f lavfi -i anullsrc=r=48000 -t ${OPENING} -preset ultrafast -g 30`;
    await encode(`${clip} -b:v 1M -maxrate 1M -bufsize 250k -x264-params nal-hrd=cbr opening.mp4`);
    await encode(`${clip} rest.mp4`);

    const sender = await startSender('sender', node, '--account', 'account.key');
    const inputs = ['-i opening.mp4', `-stream_loop -1 -i rest.mp4 -t ${60 * minutes - OPENING}`];
    for (const [index, input] of inputs.entries()) {
        await encode(`${input} -c copy -f flv rtmp://127.0.0.1:${sender.port}/live`);
        await until('the end of the encoder', async () => (await sender.log()).match(/encoder disconnected/g).length > index, 600);
    }

    sender.kill('SIGINT');
    assert.deepEqual(await sender.ended, [0, null]);
    console.error(`recorded after ${Math.round(process.uptime())} s`);
    if (!saved) return;

    await node.stop();
    await cp(shards, saved, { recursive: true });
    await node.start();
}

try {
    if (!isSaved) await record();
    const [{ content_id: id }] = await (await fetch(`${node.url}/v1/contents`)).json();
    const { stdout } = await run('ffprobe', ...`-v error -show_entries format=duration -of csv=p=0 ${node.url}/v1/content/${id}`.split(' '));
    const detail = { minutes: Number(stdout) / 60 };
    assert.ok(detail.minutes > 0.99 * minutes, `the recording has only ${detail.minutes} minutes`);

    for (const name of selected) {
        const measure = async () => [{ name, value: await timeStart(node.url, LINE, (url) => PAGES[name](id, url)), unit: 's', atMost: TARGET, detail }];
        await repeat('web.recording_start', runs, () => measure().catch(failed(name)));
    }
} finally {
    stopAll();
}
