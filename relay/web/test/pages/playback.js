/**
 * One film with two qualities, two languages, subtitles and a poster in each player: `scripts/web.sh playback`.
 * `NSN_NODE` and `NSN_BROWSERS` are as for `main.js`.
 */
/* global window */
import assert from 'node:assert/strict';
import { writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { browsers } from '../browsers/launch.js';
import { ffmpeg } from '../browsers/media.js';
import { folder, startNode, stopAll, until } from '../nodes.js';
import { embedding } from '../uploads/private.js';
import { startLine } from '../uploads/proxies.js';
import { siteWith, siteWithoutBlobs } from './sites.js';
import { startViewer } from './watching.js';

/** @typedef {Awaited<ReturnType<typeof startViewer>>} Viewer */
/** @typedef {{ url: string, isElement?: boolean, verified?: boolean }} Player */

const SECONDS = 120;
const SMALL = 90;
const LARGE = 180;
const ORIGINAL_HERTZ = 440;
const GERMAN_HERTZ = 3000;

/** Bytes of four seconds in the small quality. Poster, subtitles and playlists together have less. */
const SEGMENT_BYTES = 250_000;

/** Milliseconds in which a player that preloads has done so. */
const PRELOAD_MILLISECONDS = 1500;

/** Returns the arguments of `content publish`. The first quality is the small one, so a large picture shows adaptation. */
async function makeFilm() {
    const make = (line) => ffmpeg(folder, ...line.split(' '));
    const pictures = (height) => `-f lavfi -i testsrc=s=${(height * 16) / 9}x${height}:r=10:d=${SECONDS}`;
    const tone = (hertz) => `-f lavfi -i sine=${hertz}:d=${SECONDS}:r=16000`;
    const x264 = (rate) => `-c:v libx264 -preset ultrafast -pix_fmt yuv420p -g 20 -b:v ${rate} -maxrate ${rate} -bufsize ${rate} -x264-params nal-hrd=cbr`;

    await make(`${pictures(SMALL)} ${tone(ORIGINAL_HERTZ)} ${x264('500k')} -aac_coder fast small.mp4`);
    await make(`${pictures(LARGE)} ${x264('700k')} large.mp4`);
    await make(`${tone(GERMAN_HERTZ)} -aac_coder fast de.m4a`);
    await make('-i large.mp4 -frames:v 1 poster.jpg');
    await writeFile(join(folder, 'en.srt'), '1\n00:00:00,000 --> 00:09:00,000\nHello\n');
    return 'small.mp4 --quality large.mp4 --audio de=de.m4a --subtitles en=en.srt --poster poster.jpg'.split(' ');
}

const [node, parts] = await Promise.all([startNode('node', '--dev --super-node'), makeFilm()]);
after(stopAll);
const id = await node.publish(...parts);
const { link } = JSON.parse(await node.publish(...parts, '--private', '--json'));
const film = `src="${id}" relays="${node.url}"`;

/** @type {Record<string, Player>} */
const PLAYERS = {
    'the watch page': { url: `${node.url}/watch/${id}?t=0` },
    'the element': { url: await siteWith(film), isElement: true, verified: true },
    'the element without a worker': { url: await siteWith(`${film} worker="/missing.js"`), isElement: true, verified: false },
    'the private page': { url: link.replace('#', '?t=0#') },
    'the element with a private link': { url: await siteWith(`link="${link}"`), isElement: true, verified: true },
};

/** Runs in the page. @param {string} src */
async function heightOfImage(src) {
    const image = Object.assign(document.createElement('img'), { src });
    await image.decode();
    return image.naturalHeight;
}

/** @type {(viewer: Viewer, time: number) => Promise<void>} */
async function playFrom({ seek, plays }, time) {
    await seek(time);
    const now = await plays(`the film from ${time} s`);
    assert.ok(now.time > time && now.time < time + 10, `it plays at ${now.time} s instead of ${time} s`);
}

/** @type {(viewer: Viewer, player: Player) => Promise<void>} */
async function watchFilm(viewer, { url, isElement, verified }) {
    const { browser, state, choose } = viewer;
    await browser.goto(url);
    const { poster } = await state('the poster', (now) => now.poster && now.poster !== url);
    assert.equal(await browser.run(heightOfImage, poster), LARGE);

    await viewer.play();
    assert.match((await viewer.plays('the film')).source, /^blob:/);
    await playFrom(viewer, 80);
    await state('the large quality', ({ height }) => height === LARGE);
    await playFrom(viewer, 20);

    if (isElement) {
        assert.deepEqual(await browser.run(() => document.querySelector('nsn-video').languages), ['und', 'de']);
        await browser.run(() => document.querySelector('nsn-video').setAttribute('audio', 'de'));
        await browser.run(() => void (document.querySelector('nsn-video').textTracks[0].mode = 'showing'));
    } else {
        await choose('quality', `${SMALL}p`);
        await state('the chosen quality', ({ height }) => height === SMALL);
        await choose('audio', 'Deutsch');
        await choose('subtitles', 'English');
    }
    const { time } = await viewer.plays('the other language');
    assert.ok(time > 20, `it has gone back to ${time} s`);
    await state('the subtitles', ({ cue }) => cue === 'Hello');
    // WebKit cannot capture the sound of a video.
    if (browser.page) assert.ok((await viewer.hears(GERMAN_HERTZ)).time < time + 10, 'the other language comes late');

    await viewer.seek(SECONDS - 1);
    const end = await state('the end', ({ ended }) => ended);
    assert.deepEqual([Math.round(end.time), end.errors], [SECONDS, []]);
    if (isElement) assert.deepEqual([end.verified, end.relay], [verified, node.url]);
}

/** @type {(viewer: Viewer, player: Player) => Promise<void>} */
async function survivesEviction(viewer, { url }) {
    const { browser, state } = viewer;
    const has = (from, to) => state(`${from} to ${to} s in the buffer`, (now) => now.buffered.some(({ start, end }) => start <= from && end >= to));
    const evict = (from, to) => browser.run((...range) => window.evictMedia(...range), from, to);
    await browser.goto(url);
    await state('a source', ({ source }) => source);
    await viewer.play();
    assert.match((await viewer.plays('the film')).source, /^blob:/);

    // A hole in front, what has been played, and the end of a source that has ended.
    await has(2, 12);
    await evict(6, 8);
    await has(5, 9);

    await playFrom(viewer, SECONDS - 10);
    await evict(0, 60);
    await has(SECONDS - 5, SECONDS - 0.5);
    await evict(SECONDS - 4, SECONDS + 1);
    await has(SECONDS - 5, SECONDS - 0.5);
    await viewer.seek(SECONDS - 0.5);
    await state('the end', ({ ended }) => ended);

    await viewer.play();
    await playFrom(viewer, 1);
}

for (const name of browsers()) {
    test(name, async (context) => {
        const viewer = await startViewer(context, name);
        const { browser, plays } = viewer;

        for (const [title, player] of Object.entries(PLAYERS)) {
            await context.test(`${title} adapts, seeks, changes the language, shows subtitles and ends`, () => watchFilm(viewer, player));
        }
        for (const [title, player] of name === 'iphone' ? Object.entries(PLAYERS) : []) {
            await context.test(`${title} loads again what the system evicts`, () => survivesEviction(viewer, player));
        }

        for (const [kind, src] of Object.entries({ public: id, private: link })) {
            await context.test(`preload="none" loads no segment of a ${kind} film`, async (context) => {
                const line = await startLine(context, () => node.url);
                await browser.goto(await siteWith(`src="${src}" relays="${line.url}" preload="none"`));
                await sleep(PRELOAD_MILLISECONDS);
                assert.deepEqual((await viewer.look()).buffered, []);
                assert.ok(line.received < SEGMENT_BYTES, `${line.received} bytes`);

                await viewer.play();
                await plays('the film');
                await until('segments on this line', () => line.received > SEGMENT_BYTES);
            });

            await context.test(`play() right after setting src plays a ${kind} film`, async () => {
                await browser.goto(await siteWith(`relays="${node.url}" muted`));
                // The second time, it replaces a film that plays.
                for (const what of ['the first film', 'the next film']) {
                    await browser.run((src) => {
                        window.outcome = undefined;
                        const playing = Object.assign(document.querySelector('nsn-video'), { src }).play();
                        void playing.then(() => 'resolved', String).then((outcome) => (window.outcome = outcome));
                    }, src);
                    await viewer.state(`play() of ${what}`, () => browser.run(() => window.outcome));
                    assert.equal(await browser.run(() => window.outcome), 'resolved', what);
                    await plays(what);
                }
            });

            await context.test(`a site that forbids blob: plays a ${kind} film`, async () => {
                await browser.goto(await siteWithoutBlobs(src, node.url));
                await plays('the film');
                await playFrom(viewer, 80);
                assert.deepEqual((await viewer.state('the verdict', ({ verified }) => verified)).errors, []);
            });
        }
    });
}

const ON_IPHONE = { skip: !browsers().includes('iphone') };

test('without a media source, each player plays the file', ON_IPHONE, async (context) => {
    const viewer = await startViewer(context, 'iphone-files');
    for (const [title, { url }] of Object.entries(PLAYERS)) {
        await viewer.browser.goto(url);
        await viewer.state(title, ({ source }) => source);
        await viewer.play();
        assert.equal((await viewer.plays(title)).height, SMALL);
        await playFrom(viewer, 80);
    }
});

test('the imitation keeps the rules of an iPhone, also in frames and workers', ON_IPHONE, async (context) => {
    const { browser, state } = await startViewer(context, 'iphone');
    const lacksInterfaces = () => !globalThis.MediaSource && !AbortSignal.any && !ReadableStream.prototype.values && !globalThis.document?.body.requestFullscreen;

    await browser.goto(await embedding(context, `${node.url}/embed/${id}`));
    const frame = await browser.page.waitForFrame((it) => it.url().includes(id));
    await frame.waitForSelector('video');
    assert.ok(await frame.evaluate(lacksInterfaces));

    await browser.goto(await siteWith(film));
    await state('the worker', ({ verified }) => verified);
    const target = await browser.page.browser().waitForTarget((it) => it.url().includes('/sw.js'));
    assert.ok(await (await target.worker()).evaluate(lacksInterfaces));

    const states = await browser.run(async () => {
        const source = new window.ManagedMediaSource();
        const video = Object.assign(document.createElement('video'), { src: URL.createObjectURL(source) });
        await new Promise((resolve) => setTimeout(resolve, 500));
        const before = source.readyState;

        video.disableRemotePlayback = true;
        await new Promise((resolve) => (source.onstartstreaming = resolve));
        return [before, source.readyState];
    });
    assert.deepEqual(states, ['closed', 'open']);
});
