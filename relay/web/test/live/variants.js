/** A stream with several qualities, and its past, in hls.js, VLC and mpv: `scripts/live.sh variants`. */
import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { run, startNode, stopAll, until } from '../nodes.js';
import { startProxy } from '../pages/proxy.js';
import { librarySite } from '../pages/sites.js';
import { loadPlaylist, tags, unmetRules } from './authoring.js';
import { PICTURE, startClock } from './clock.js';
import { Quality } from './heads.js';
import { allQualitiesAt, channelAt, QUALITIES, SMALL, startSender } from './network.js';
import { expectHeight, expectPlaying, openPage, openPlayer } from './players.js';

/** Mbit/s of a good line, and of one with half the stream's rate. */
const FAST = 10;
const SLOW = 0.5;

/** Seconds of the show within which a player begins if it rewinds. */
const OPENING = 8;

/** Seconds of the first two segments, which VLC may skip since it expects them to expire. */
const SKIPPED = { vlc: 12 };

/** Without these options, the players ignore the start that the playlist of a running stream names. */
const FROM_START = { vlc: '--adaptive-livedelay=86400000', mpv: '--demuxer-lavf-o=live_start_index=0' };

/** Number of parts from which the first ones have left the memory of a node. */
const LONG_SHOW = 110;

const node = await startNode('node', '--super-node');
const sender = await startSender('sender', node, '--account', 'account.key', QUALITIES);
const browser = await openPage('chromium', 'about:blank');
after(() => browser.close().finally(stopAll));

startClock(sender.port);
const { stream } = await allQualitiesAt(node);
const qualities = await Quality.allAt(node);
const channel = channelAt(node);

/** The date, duration and name of each complete segment, by its number. @type {(quality: Quality) => Promise<Map<number, string[]>>} */
async function segmentsOf(quality) {
    const { text } = await loadPlaylist(quality.file(node, 'live.m3u8'));
    const first = Number(/MEDIA-SEQUENCE:(\d+)/.exec(text)[1]);
    const segments = text.matchAll(/DATE-TIME:(.*)\n(?:#EXT-X-PART:.*\n)*#EXTINF:(.*),\n(.*)/g);
    return new Map(Array.from(segments, (fields, index) => [first + index, fields.slice(1)]));
}

/** @type {(name: string, url: string, size: typeof PICTURE, ...options: string[]) => Promise<number>} */
async function play(name, url, size, ...options) {
    const player = await openPlayer(name, url, size, ...options);
    return expectPlaying(player).finally(player.close);
}

/** @type {(began: number, skipped?: number) => void} */
function expectOpening(began, skipped = 0) {
    const seconds = began - stream / 1000;
    assert.ok(Math.abs(seconds) < OPENING + skipped, `it begins at ${seconds} s`);
}

test("the video qualities meet Apple's rules, except the documented ones", async () => {
    await until('a full playlist', async () => !(await segmentsOf(qualities[1])).has(0));
    const variants = tags((await loadPlaylist(`${channel}.m3u8`)).text, 'STREAM-INF');
    assert.deepEqual(variants.map(({ RESOLUTION }) => RESOLUTION), [PICTURE, SMALL].map(({ width, height }) => `${width}x${height}`));
    assert.deepEqual(await unmetRules(`${channel}.m3u8`), new Set(['6.1', '10.1']));
});

test('the playlists of all qualities agree in numbers and dates', async () => {
    const [first, ...further] = await Promise.all(qualities.map(segmentsOf));
    assert.equal(further.length, 2);
    for (const segments of further) {
        const common = [...segments.keys()].filter((number) => first.has(number));
        assert.ok(common.length >= first.size / 2);
        for (const number of common) assert.deepEqual(segments.get(number), first.get(number));
    }
});

test('hls.js changes the quality with its line', async (context) => {
    const line = await startProxy(node.url, { rtt: 20, mbit: FAST });
    context.after(() => browser.goto('about:blank').finally(line.close));
    await browser.goto(await librarySite('hls.js', `${channelAt(line)}.m3u8`));
    await expectHeight(browser, PICTURE.height);

    for (const [mbit, { height }] of [[SLOW, SMALL], [FAST, PICTURE]]) {
        const began = Date.now();
        line.setRate(() => mbit);
        await expectHeight(browser, height);
        context.diagnostic(`${height} lines after ${Date.now() - began} ms`);
    }
});

test('sound alone has no pictures, and decodes', async () => {
    for (const url of [`${channel}/q2.mp4`, `${channel}/q2.m3u8`]) {
        const { stderr } = await run('ffmpeg', ...`-nostdin -xerror -i ${url} -t 1 -f null -`.split(' '));
        assert.match(stderr, /Audio: aac/);
        assert.doesNotMatch(stderr, /Video:/);
    }
});

for (const name of ['vlc', 'mpv']) {
    test(`${name} plays the playlist of all qualities, and a further one as a file`, async () => {
        await Promise.all([play(name, `${channel}.m3u8`, PICTURE), play(name, `${channel}/q1.mp4`, SMALL)]);
    });
}

test('players rewind to the start', async (context) => {
    const url = `${channel}.m3u8?rewind`;
    await until('a long show', () => qualities[0].pastHead(node, `from=${LONG_SHOW}`));

    for (const [name, option] of Object.entries(FROM_START)) {
        await context.test(name, async () => expectOpening(await play(name, url, PICTURE, option), SKIPPED[name]));
    }
    await context.test('hls.js', async () => {
        await browser.goto(await librarySite('hls.js', url));
        expectOpening(await expectPlaying(browser));
    });
});
