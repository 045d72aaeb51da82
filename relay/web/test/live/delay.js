/**
 * Benchmark `web.live_delay`: time from the input of an encoder without delay to the screen, and how players cope with
 * bad lines. The stream has 1 Mbit/s. It fails if a figure misses its target. scripts/live.sh lists the cases.
 *
 *     node delay.js [CASE ...] [--seconds N] [--runs N] [--parallel PLAYERS]
 *
 * Each run has new players. Players that lack CPU time fall behind, so two cores allow only a few at a time.
 */
import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import { startNode, stopAll, until } from '../nodes.js';
import { startObserver, summarise } from '../pages/observer.js';
import { startProxy } from '../pages/proxy.js';
import { batches, failed, median, NEVER, readArguments, repeat } from '../pages/results.js';
import { elementSite, librarySite } from '../pages/sites.js';
import { select } from '../pages/watching.js';
import { PICTURE, startClock } from './clock.js';
import { sourceOf } from './heads.js';
import { hasMediaMtx, startMediaMtx } from './mediamtx.js';
import { ALICE, QUALITIES, SMALL, startLine, startSender, statusAt } from './network.js';
import { openPlayer, withClock } from './players.js';

/**
 * @typedef {import('../pages/results.js').Figure} Figure
 *
 * @typedef {object} Case
 * @property {'page' | 'element' | 'hls.js' | 'vlc' | 'mpv'} player
 * @property {string} [browser] Default: Chromium.
 * @property {'node' | 'relay' | 'mediamtx'} [place] Default: the sender's node.
 * @property {import('../pages/proxy.js').Line} [line] The viewer's line.
 * @property {import('../pages/proxy.js').Rate} [rate] The rate of that line during the measurement.
 * @property {string} [quality] What the viewer chooses in the menu. With it, the stream has several qualities.
 * @property {Partial<Record<keyof UNITS, number>>} targets The figures to report.
 */

/** Seconds between two readings, between the starts of two players, and that players get to reach their distance. */
const INTERVAL = 1;
const STAGGER = 1.3;
const SETTLE = 10;

/**
 * The figures: median and longest delay, pictures left out, those of `summarise`, and the time until the page says that
 * the line is too slow, or until the best quality is back after the line is. Only for `share`, more is better.
 */
const UNITS = { median: 's', longest: 's', dropped: '%', stalls: 'stalls', speed: '% off normal', share: '% of real time', message: 's', standing: 's', recovery: 's' };

/** At a speed above 1, browsers leave out some pictures. */
const AT_NODE = { place: 'node', targets: { median: 1.3, longest: 5, dropped: 5 } };
const AT_RELAY = { place: 'relay', targets: { median: 1.7, longest: 6, dropped: 5 } };

/** A gap of 2.5 s every 15 s, as on mobile lines. */
const GAPS = { line: { rtt: 50, mbit: 5 }, rate: (seconds) => (seconds % 15 < 2.5 ? 0 : 5), targets: { stalls: 1, speed: 6 } };
const SLOW = { line: { rtt: 50, mbit: 0.7 }, targets: { message: 45 } };

/** Half the stream's rate for the time of a run. */
const HALF = { quality: 'Automatic', line: { rtt: 50, mbit: 2 }, rate: () => 0.5, targets: { standing: 3, recovery: 30 } };
const STEADY = { line: { rtt: 50, mbit: 5 }, targets: { median: 2.5 } };
const SOUND = 'Sound only';

/** A player that fills its reserve plays a little slower. */
const KEEPS_UP = { share: 97, longest: 6 };

/** @type {Record<string, Case>} */
const CASES = {
    'node.page': { player: 'page', ...AT_NODE },
    'node.element': { player: 'element', ...AT_NODE },
    'relay.page': { player: 'page', ...AT_RELAY },
    'relay.element': { player: 'element', ...AT_RELAY },
    'gaps.page': { player: 'page', ...GAPS },
    'gaps.element': { player: 'element', ...GAPS },
    'far.300ms': { player: 'element', line: { rtt: 300, mbit: 2 }, targets: KEEPS_UP },
    'far.600ms': { player: 'element', line: { rtt: 600, mbit: 2 }, targets: KEEPS_UP },
    'slow.page': { player: 'page', ...SLOW },
    'slow.element': { player: 'element', ...SLOW },
    'half.page': { player: 'page', ...HALF },
    'half.element': { player: 'element', ...HALF },
    'quality.first': { player: 'element', quality: `${PICTURE.height}p`, ...STEADY },
    'quality.second': { player: 'element', quality: `${SMALL.height}p`, ...STEADY },
    'quality.sound': { player: 'element', quality: SOUND, ...STEADY },
    'hls.node': { player: 'hls.js', targets: { median: 2.5 } },
    ...(hasMediaMtx() && { 'hls.mediamtx': { player: 'hls.js', place: 'mediamtx', targets: { median: undefined } } }),
    'vlc.node': { player: 'vlc', targets: { longest: 5 } },
    'vlc.relay': { player: 'vlc', place: 'relay', targets: { longest: 6 } },
    'mpv.node': { player: 'mpv', targets: { longest: 5 } },
    'mpv.relay': { player: 'mpv', place: 'relay', targets: { longest: 6 } },
    'firefox.node': { player: 'element', browser: 'firefox', ...AT_NODE },
    'firefox.relay': { player: 'page', browser: 'firefox', ...AT_RELAY },
};

const { selected, seconds, runs, parallel } = readArguments(Object.keys(CASES), { seconds: 45, runs: 3, parallel: 4 });

/** Starts a relay behind a line with a round trip of 50 ms and 1 % loss each way. */
async function startRelay() {
    const line = await startLine(node, 25, 0.01);
    // With this policy, the relay ignores the direct address that the node advertises.
    const settings = `[overlay]\naddress_policy = "global"\n[shards.upstream]\nsuper_nodes = ["${line.address}"]\n`;
    const started = await startNode('relay', '--relay', { join: { chainAddress: node.chainAddress }, chain: 'dev', settings });
    return Object.assign(started, { line });
}

/** Runs in the page. @type {() => boolean} */
const saysTooSlow = () => /too slow/.test(document.querySelector('nsn-video')?.shadowRoot.textContent ?? document.body.innerText);

/** The page of a player in a browser, for the stream at `url`. @type {(it: Case, url: string) => Promise<string>} */
async function pageOf({ player, place }, url) {
    if (player === 'page') return `${url}/channel/${ALICE}`;
    if (player === 'element') return elementSite(await sourceOf(node), [url]);
    return librarySite(player, place === 'mediamtx' ? url : `${url}/v1/live/${ALICE}.m3u8`, { maxLiveSyncPlaybackRate: 1.5 });
}

/** Reads the delay of a player for the time of a run. @type {(player: import('./players.js').Player) => Promise<Record<string, number>>} */
async function readDelays(player) {
    const delays = [];
    for (const end = Date.now() + seconds * 1000; Date.now() < end; await sleep(INTERVAL * 1000)) {
        // A browser has no picture while it seeks, so the last one ages.
        const delay = await player.delay();
        delays.push(Number.isFinite(delay) ? delay : (delays.at(-1) ?? 0) + INTERVAL);
    }
    return { median: median(delays), longest: Math.max(...delays) };
}

/** @type {(player: import('./players.js').Player) => Promise<void>} */
async function settle(player) {
    await until('a picture of the stream', async () => (await player.delay()) < 30, 60);
    await sleep(SETTLE * 1000);
}

/** Runs in the page: its picture's height, and the clock minus its time in seconds. @type {() => { height: number, offset: number }} */
function readPlayer() {
    const { videoHeight, currentTime } = document.querySelector('nsn-video, video');
    return { height: videoHeight, offset: Date.now() / 1000 - currentTime };
}

/**
 * Chooses a quality. Sound alone shows no clock, so its delay follows from its time, which the pictures before it have dated.
 * @type {(player: ReturnType<typeof withClock>, quality: string) => Promise<void>}
 */
async function choose(player, quality) {
    const [delay, { offset }] = await Promise.all([player.delay(), player.run(readPlayer)]);
    await player.run(select, 'quality', quality);
    await until('the quality', async () => (await player.run(readPlayer)).height === (parseInt(quality) || 0));
    if (quality === SOUND) player.delay = async () => delay + (await player.run(readPlayer)).offset - offset;
    await settle(player);
}

/** Seconds until the best quality is back. It then waits for stalls that the change causes. @type {(player: ReturnType<typeof withClock>) => Promise<number>} */
async function timeRecovery(player) {
    const began = performance.now();
    assert.equal((await player.run(readPlayer)).height, SMALL.height);
    await until('the best quality', async () => (await player.run(readPlayer)).height === PICTURE.height);
    const recovery = (performance.now() - began) / 1000;
    await settle(player);
    return recovery;
}

/** @type {(it: Case, url: string) => Promise<Record<string, number>>} */
async function watchInProgram(it, url) {
    const player = await openPlayer(it.player, `${url}/v1/live/${ALICE}.mp4`, PICTURE);
    try {
        await settle(player);
        return await readDelays(player);
    } finally {
        await player.close();
    }
}

/** @type {(it: Case, url: string, browser: import('../pages/observer.js').Observer) => Promise<Record<string, number>>} */
async function watchInBrowser(it, url, browser) {
    const player = withClock(browser);
    const line = it.line && (await startProxy(url, it.line));
    try {
        await browser.goto(await pageOf(it, line?.url ?? url));
        if (it.targets.message) {
            const message = browser.page.waitForFunction(saysTooSlow, { polling: 250, timeout: it.targets.message * 1000 });
            return { message: await message.then(() => browser.run(() => performance.now() / 1000), () => NEVER) };
        }

        await settle(player);
        if (it.quality && it.quality !== HALF.quality) await choose(player, it.quality);
        await browser.takeSamples();
        if (it.rate) line.setRate(it.rate);
        const delays = await readDelays(player);
        if (it.targets.recovery) {
            line.setRate(() => it.line.mbit);
            delays.recovery = await timeRecovery(player);
        }

        await browser.checkElement(line?.url ?? url);
        assert.ok(!(await browser.run(saysTooSlow)), 'the player calls a sufficient line too slow');
        return { ...delays, ...summarise(await browser.takeSamples()), dropped: 100 * (await player.dropped()) };
    } finally {
        await browser.close();
        line?.close();
    }
}

/** The figures of a case. The first has all other values as its detail. @type {(name: string, values: Record<string, number>) => Figure[]} */
function figuresOf(name, values) {
    const { targets } = CASES[name];
    const others = Object.fromEntries(Object.entries(values).filter(([key]) => !(key in targets)));
    return Object.entries(targets).map(([key, target], at) => ({
        name: `${name}.${key}`,
        value: values[key],
        unit: UNITS[key],
        [key === 'share' ? 'atLeast' : 'atMost']: target,
        detail: at === 0 ? others : {},
    }));
}

/** Runs cases side by side. @type {(names: string[]) => Promise<Figure[]>} */
async function measure(names) {
    // A browser that starts beside a player can stall it, which raises its reserve for minutes.
    const cases = names.map((name) => CASES[name]);
    const browsers = await Promise.all(cases.map(({ player, browser = 'chromium' }) => (['vlc', 'mpv'].includes(player) ? undefined : startObserver(browser))));

    const watch = async (it, at) => {
        await sleep(at * STAGGER * 1000);
        const url = urls[it.place ?? 'node'];
        return figuresOf(names[at], await (browsers[at] ? watchInBrowser(it, url, browsers[at]) : watchInProgram(it, url)));
    };
    return (await Promise.all(cases.map((it, at) => watch(it, at).catch(failed(names[at]))))).flat();
}

/** Runs cases with a stream whose sender has these options. @type {(names: string[], options: string[]) => Promise<void>} */
async function measureStream(names, options) {
    if (names.length === 0) return;

    const sender = await startSender(`sender of ${names[0]}`, node, '--account', 'account.key', ...options);
    const encoder = startClock(sender.port);
    await until('the stream', async () => (await statusAt(relay || node)).is_ended === false);
    for (const batch of batches(names, parallel)) await repeat('web.live_delay', runs, () => measure(batch));

    sender.kill('SIGINT');
    await sender.ended;
    encoder.kill();
}

const places = new Set(selected.map((name) => CASES[name].place));
const node = await startNode('node', '--super-node', { chain: 'dev' });
const relay = places.has('relay') && (await startRelay());
const urls = { node: node.url, relay: relay.url, mediamtx: places.has('mediamtx') && (await startMediaMtx()) };

await measureStream(selected.filter((name) => !CASES[name].quality), []);
await measureStream(selected.filter((name) => CASES[name].quality), [QUALITIES]);
if (relay) assert.ok(relay.line.received > (await relay.metric('nsn_relay_live_fetched_bytes_total')), 'the relay has avoided the line');
stopAll();
