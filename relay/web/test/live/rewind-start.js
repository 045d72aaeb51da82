/**
 * Benchmark `web.rewind_start`: seconds until the channel's page and the element play the start of a long running show, in
 * Chromium at 5 Mbit/s and at a relay that has not carried it. It fails if a figure misses its target.
 *
 *     node rewind-start.js [page] [element] [memory] [--minutes OF_THE_SHOW] [--runs N]
 *
 * `memory` is the growth of a relay that follows throughout: from a quarter of the show to its end, and then by serving the
 * whole past. It counts resident memory without files. An idle relay shows what the chain takes meanwhile.
 *
 * The show has sound alone as a further quality. Its opening and its end, which is in real time, have 1 Mbit/s, and the rest
 * a quarter of that.
 */
import assert from 'node:assert/strict';
import { readFile } from 'node:fs/promises';
import { ffmpeg } from '../browsers/media.js';
import { folder, startNode, stopAll, until } from '../nodes.js';
import { startObserver } from '../pages/observer.js';
import { startProxy } from '../pages/proxy.js';
import { failed, readArguments, repeat } from '../pages/results.js';
import { siteWith } from '../pages/sites.js';
import { startClock } from './clock.js';
import { Quality, sourceOf } from './heads.js';
import { ALICE, allQualitiesAt, keepFollowing, push, startSender } from './network.js';

/**
 * @typedef {Awaited<ReturnType<typeof startNode>>} Node
 * @typedef {import('../pages/results.js').Figure} Figure
 */

const BENCH = 'web.rewind_start';
const LINE = { rtt: 60, mbit: 5 };

/** The latest start in seconds. */
const TARGET = 3;

/** Seconds that are sent at once, and at which speed. A head covers more, so the super-node misses no part. */
const CLIP = 24;
const SPEED = 1000;

/** MB by which a relay may grow more than an idle one: a tenth of what it passes on meanwhile in a show of an hour. */
const MAX_GROWTH = 10;
const MB = 1e6;

/** MB of a relay's cache in memory. With the default, the whole past of this show would stay there. */
const CACHE_MEMORY = 16;

/** @type {Record<string, (url: string, src: string) => string | Promise<string>>} */
const PAGES = {
    page: (url) => `${url}/channel/${ALICE}?t=0`,
    element: (url, src) => siteWith(`src="${src}" relays="${url}" start="0" autoplay muted`),
};

const { selected, minutes, runs } = readArguments([...Object.keys(PAGES), 'memory'], { minutes: 60, runs: 3 });

const settings = `shards.live.bytes_per_second = 1_000_000_000\nshards.cache.memory = ${CACHE_MEMORY * MB}`;
const node = await startNode('node', '--super-node', { settings });
let relays = 0;

/** Starts a relay, and waits until its chain has the channel. @type {() => Promise<Node>} */
async function startRelay() {
    const relay = await startNode(`relay ${relays++}`, '--relay', { join: node, settings });
    await until('the chain', async () => (await sourceOf(relay)) && !(await relay.call('system_health')).isSyncing);
    return relay;
}

/** In MB. @type {(relay: Node) => Promise<number>} */
const memoryOf = async ({ child }) => (/RssAnon:\s+(\d+)/.exec(await readFile(`/proc/${child.pid}/status`, 'utf8'))[1] * 1024) / MB;

/** @type {(file: string, kbit: number) => Promise<unknown>} */
function encode(file, kbit) {
    const clip = `-f lavfi -i color=s=160x90:r=30 -f lavfi -i sine=r=48000 -t ${CLIP} -preset ultrafast -g 30 -b:a 48k`;
    return ffmpeg(folder, ...`${clip} -b:v ${kbit}k -maxrate ${kbit}k -bufsize ${kbit / 4}k -x264-params nal-hrd=cbr ${file}`.split(' '));
}

/** The seconds and parts that the super-node has stored in all qualities. @type {(qualities: Quality[]) => Promise<{ seconds: number, end: number }>} */
async function stored(qualities) {
    const heads = await Promise.all(qualities.map((quality) => quality.pastHead(node, `at=${2 ** 32 - 1}`)));
    const [{ millis, parts, end }] = heads.sort((one, other) => one.end - other.end);
    return { seconds: parts.reduce((sum, part) => sum + part.millis, millis) / 1000, end };
}

/** @type {(sender: Awaited<ReturnType<typeof startSender>>, file: string) => Promise<void>} */
async function sendClip(sender, file) {
    const before = (await sender.log()).length;
    await push(sender, file, CLIP, SPEED);
    await until('the end of the encoder', async () => (await sender.log()).includes('encoder disconnected', before));
}

/** @type {(name: string) => Promise<Figure[]>} */
async function measureStart(name) {
    const relay = await startRelay();
    const browser = await startObserver('chromium');
    const proxy = await startProxy(relay.url, LINE);
    try {
        assert.deepEqual(await relay.call('live_v1_list'), [], 'the relay is not cold');
        await browser.goto(await PAGES[name](proxy.url, await sourceOf(node)));
        const value = await browser.started();

        const [first] = await browser.takeSamples();
        assert.ok(first.time < 1, `it begins at ${first.time} s`);
        await until('the opening', async () => (await browser.takeSamples()).some(({ time }) => time > 1 && time < CLIP), 10);
        await browser.checkElement(proxy.url);
        return [{ name, value, unit: 's', atMost: TARGET, detail: { minutes } }];
    } finally {
        proxy.close();
        await Promise.all([browser.close(), relay.kill()]);
    }
}

/** Loads and verifies the parts before `end`, in all qualities. @type {(relay: Node, end: number) => Promise<Figure[]>} */
async function measureServing(relay, end) {
    const before = await memoryOf(relay);
    const began = performance.now();
    const parts = await Promise.all((await Quality.allAt(relay)).map((quality) => quality.verifyParts(relay, 0, end)));

    const served = parts.flat().reduce((sum, { length }) => sum + length / MB, 0);
    const detail = { before, served, seconds: (performance.now() - began) / 1000 };
    return [{ name: 'memory.served', value: (await memoryOf(relay)) - before, unit: 'MB', detail }];
}

try {
    await Promise.all([encode('opening.mp4', 952), encode('rest.mp4', 200)]);
    const sender = await startSender('sender', node, '--account', 'account.key', '--qualities', 'sound');
    const [follower, idle] = await Promise.all([startRelay(), startRelay()]);
    keepFollowing(follower);

    await sendClip(sender, 'opening.mp4');
    await allQualitiesAt(follower);
    const qualities = await Quality.allAt(node);

    /** Sends the show up to this second, and returns the memory of both relays. */
    const sendUntil = async (/** @type {number} */ goal) => {
        for (let seconds; (seconds = (await until('a past', () => stored(qualities))).seconds) < goal; ) {
            await sendClip(sender, 'rest.mp4');
            await until('the clip', async () => (await stored(qualities)).seconds > seconds + CLIP - 1);
        }
        return { follower: await memoryOf(follower), idle: await memoryOf(idle) };
    };
    const early = await sendUntil(15 * minutes);
    const late = await sendUntil(60 * minutes);
    const { end } = await stored(qualities);
    await idle.kill();
    startClock(sender.port);

    for (const name of selected.filter((name) => name in PAGES)) await repeat(BENCH, runs, () => measureStart(name).catch(failed(name)));

    if (selected.includes('memory')) {
        const followed = (await follower.metric('nsn_relay_live_fetched_bytes_total')) / MB;
        const detail = { early: early.follower, late: late.follower, idle: late.idle - early.idle, followed };
        const growth = { name: 'memory.following', value: detail.late - detail.early, unit: 'MB', atMost: MAX_GROWTH + Math.max(0, detail.idle), detail };
        await repeat(BENCH, 1, async () => [growth, ...(await measureServing(follower, end).catch(failed('memory')))]);
    }
} finally {
    stopAll();
}
