/**
 * Benchmark `web.adaptation`: the watch page of the node in `NSN_NODE` beside hls.js, in Chromium behind a proxy that
 * limits the rate. Prints a line of JSON for each figure, and fails if one misses its target. Takes ten minutes.
 */
/* global addEventListener, setInterval, clearInterval, window */
import { once } from 'node:events';
import { mkdtemp, readFile, rm, writeFile } from 'node:fs/promises';
import { connect, createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { ffmpeg } from '../browsers/media.js';
import { startNode } from '../browsers/node.js';
import { control, until } from './remote.js';

/** Round-trip time in ms, and bytes of a packet. */
const DELAY = 60;
const PACKET = 1400;

/** The qualities in kbit/s by their height. Small pictures spare the processors; filler gives them their rates. */
const QUALITIES = { 216: 4000, 144: 1500, 72: 400 };

/** Mbit/s for each 20 s. */
const LINES = { slow: [1, 1], medium: [3, 3], dip: [8, 0.8, 8] };
const PHASE = 20_000;

/** A proxy whose connections share a line with these rates. */
async function startLine(target, rates) {
    const flows = [];
    const server = createServer({ noDelay: true }, (client) => {
        const origin = connect(Number(new URL(target).port), '127.0.0.1');
        for (const socket of [client, origin]) socket.on('error', () => undefined);
        // The handshake takes a round trip, and the server sends on until it learns of the end.
        const established = sleep(DELAY);
        client.on('data', (bytes) => established.then(() => sleep(DELAY)).then(() => origin.write(bytes)));
        client.on('close', () => sleep(DELAY).then(() => origin.destroy()));
        origin.on('end', () => client.end());
        flows.push({ client, origin });
    });
    await once(server.listen(0, '127.0.0.1'), 'listening');

    const began = performance.now();
    let before = began;
    let credit = 0;
    const timer = setInterval(() => {
        const now = performance.now();
        credit = Math.min(credit, 0) + (now - before) * 125 * (rates[Math.floor((now - began) / PHASE)] ?? rates.at(-1));
        before = now;
        for (let idle = 0; credit > 0 && idle < flows.length; flows.push(flows.shift())) {
            const [{ client, origin }] = flows;
            const packet = origin.destroyed ? null : origin.read(Math.min(PACKET, origin.readableLength));
            if (packet) client.write(packet);
            credit -= packet?.length ?? 0;
            idle = packet ? 0 : idle + 1;
        }
    }, 10);
    server.on('close', () => clearInterval(timer));
    return Object.assign(server, { url: `http://127.0.0.1:${server.address().port}` });
}

/** Runs in the page: starts its film, and records how it plays. */
function observe() {
    window.heights = [];
    addEventListener('playing', () => (window.started ??= performance.now()), true);
    setInterval(() => {
        const video = document.querySelector('video');
        if (video?.paused) Object.assign(video, { muted: true }).play().catch(() => undefined);
        if (window.started) window.heights[Math.floor(video.currentTime * 5)] = video.videoHeight;
    }, 50);
}

/** Plays a film in the page, or in hls.js with these settings. The line does not carry hls.js itself. */
async function watch(id, rates, settings, millis = rates.length * PHASE) {
    const browser = await control('chromium', folder);
    await browser.goto(`${node.url}/health`);
    await browser.page.evaluateOnNewDocument(observe);
    const line = await startLine(node.url, rates);
    try {
        await browser.goto(`${line.url}/${settings ? 'health' : `watch/${id}`}`);
        if (settings) {
            await browser.run(await readFile(new URL(import.meta.resolve('hls.js/dist/hls.min.js')), 'utf8'));
            const play = (settings, address) => {
                const hls = new window.Hls(settings);
                hls.loadSource(address);
                hls.attachMedia(document.body.appendChild(document.createElement('video')));
            };
            await browser.run(play, settings, `/v1/content/${id}/film.m3u8`);
        }
        await sleep(millis);
        const started = await until('the start', () => browser.run(() => window.started), 60);

        const read = () => ({ now: performance.now(), time: document.querySelector('video').currentTime, heights: window.heights.filter(Boolean) });
        const { now, time, heights } = await browser.run(read);
        const quality = heights.reduce((sum, height) => sum + QUALITIES[height], 0) / heights.length;
        return { start: started / 1000, stalls: Math.max(0, (now - started) / 1000 - time), quality };
    } finally {
        await browser.close();
        line.close();
    }
}

function report(name, unit, better, value, target, detail) {
    const rounded = (_, it) => (typeof it === 'number' ? Number(it.toFixed(2)) : it);
    console.log(JSON.stringify({ bench: `web.adaptation.${name}`, value, unit, better, target, detail }, rounded));
    if (!(better === 'lower' ? value <= target : value >= target)) process.exitCode = 1;
}

const folder = await mkdtemp(join(tmpdir(), 'nsn-pages.'));
const node = await startNode(process.env.NSN_NODE, folder);
const make = (options) => ffmpeg(folder, ...options.split(' '));
const file = (name) => join(folder, name);
try {
    await writeFile(file('en.srt'), '1\n00:00:01,000 --> 00:00:04,000\nHello\n');
    await make('-f lavfi -i testsrc2=s=160x90:r=30 -f lavfi -i sine=r=48000 -t 8 -g 60 -b:v 40k short.mp4');
    await make('-stream_loop 899 -i short.mp4 -c copy long.mp4');
    const long = await node.publish(file('long.mp4'), '--subtitles', `en=${file('en.srt')}`);
    const { start } = await watch(long, [2], undefined, 0);
    report('two_hours.start', 's', 'lower', start, 4, { 'hls.js': (await watch(long, [2], {}, 0)).start });

    for (const [height, rate] of Object.entries(QUALITIES)) {
        const constant = `-b:v ${rate}k -maxrate ${rate}k -bufsize ${rate / 4}k -x264-params nal-hrd=cbr`;
        await make(`-stream_loop 14 -i short.mp4 -vf scale=-2:${height} -preset ultrafast -g 60 ${constant} -c:a copy ${height}.mp4`);
    }
    const id = await node.publish(file('216.mp4'), '--quality', file('144.mp4'), '--quality', file('72.mp4'));

    for (const [name, rates] of Object.entries(LINES)) {
        const page = await watch(id, rates);
        const plain = await watch(id, rates, {});
        const measuring = await watch(id, rates, { startLevel: -1 });
        const detail = (figure) => ({ 'hls.js': plain[figure], 'hls.js, startLevel -1': measuring[figure] });
        report(`${name}.start`, 's', 'lower', page.start, Math.min(plain.start, measuring.start), detail('start'));
        report(`${name}.stalls`, 's', 'lower', page.stalls, Math.min(plain.stalls, measuring.stalls) + 1, detail('stalls'));
        report(`${name}.quality`, 'kbit/s', 'higher', page.quality, 0.9 * measuring.quality, detail('quality'));
    }
} finally {
    node.kill();
    await rm(folder, { recursive: true, force: true, maxRetries: 5 });
}
