/**
 * Benchmark `web.adaptation`: the watch page of the node in `NSN_NODE`, the element and the page of a private film,
 * beside hls.js, in Chromium behind a limited line. It fails if a figure misses its target. A run takes four minutes.
 *
 *     node adaptation.js [LINE[.PLAYER] ...] [--seconds OF_A_PHASE] [--runs N] [--parallel BROWSERS]
 *
 * The scripts of the element and of hls.js come from their site, not over the line.
 */
import { writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { ffmpeg } from '../browsers/media.js';
import { folder, startNode, stopAll } from '../nodes.js';
import { startObserver, timeStart } from './observer.js';
import { startProxy } from './proxy.js';
import { batches, failed, readArguments, repeat } from './results.js';
import { elementSite, librarySite } from './sites.js';

/**
 * @typedef {import('./results.js').Figure} Figure
 * @typedef {{ id: string, privatePath: string }} Film
 * @typedef {{ start: number, stalls: number, quality: number }} Outcome Seconds, seconds, and the mean kbit/s.
 */

/** Round-trip time in ms. */
const RTT = 60;

/** The qualities in kbit/s by their height. Small pictures spare the processors; filler gives them their rates. */
const QUALITIES = { 108: 4000, 72: 1500, 36: 400 };

/** Mbit/s for each phase. */
const LINES = { slow: [1, 1], medium: [3, 3], dip: [8, 0.8, 8] };

/** Ms between the starts of two players, so that they do not compete for CPU time. */
const STAGGER = 2500;

/** The page of each player, for a film at a relay. @type {Record<string, (film: Film, url: string) => string | Promise<string>>} */
const PAGES = {
    page: ({ id }, url) => `${url}/watch/${id}`,
    element: ({ id }, url) => elementSite(id, [url]),
    private: ({ privatePath }, url) => url + privatePath,
    'hls.js': ({ id }, url) => librarySite('hls.js', `${url}/v1/content/${id}/film.m3u8`),
    'hls.js, startLevel -1': ({ id }, url) => librarySite('hls.js', `${url}/v1/content/${id}/film.m3u8`, { startLevel: -1 }),
};
const PLAYERS = ['page', 'element', 'private'];
const RIVALS = ['hls.js', 'hls.js, startLevel -1'];

const cases = ['two_hours', ...Object.keys(LINES)].flatMap((line) => PLAYERS.map((player) => `${line}.${player}`));
const { selected, seconds: phase, runs, parallel } = readArguments(cases, { seconds: 20, runs: 3, parallel: 5 });
const node = await startNode('node', '--dev --super-node');

/** @type {(line: string) => string[]} */
const playersOf = (line) => PLAYERS.filter((player) => selected.includes(`${line}.${player}`));

/** @type {(options: string) => Promise<unknown>} */
const make = (options) => ffmpeg(folder, ...options.split(' '));

/** Publishes a film both in public and in private. @type {(...options: string[]) => Promise<Film>} */
async function publish(...options) {
    const [id, printed] = await Promise.all([node.publish(...options), node.command('content', 'publish', ...options, '--private', '--json')]);
    const { content_id: privateId, link } = JSON.parse(printed);
    return { id, privatePath: `/private/${privateId}#${link.split('#')[1]}` };
}

/** @type {() => Promise<Film>} */
async function publishTwoHours() {
    await writeFile(join(folder, 'en.srt'), '1\n00:00:01,000 --> 00:00:04,000\nHello\n');
    await make('-stream_loop -1 -i short.mp4 -t 7200 -c copy long.mp4');
    return publish('long.mp4', '--subtitles', 'en=en.srt');
}

/** @type {() => Promise<Film>} */
async function publishQualities() {
    for (const [height, rate] of Object.entries(QUALITIES)) {
        const constant = `-b:v ${rate}k -maxrate ${rate}k -bufsize ${rate / 4}k -qmin 24 -x264-params nal-hrd=cbr`;
        await make(`-stream_loop -1 -i short.mp4 -t ${6 * phase} -vf scale=-2:${height} -preset ultrafast -g 60 ${constant} -c:a copy ${height}.mp4`);
    }
    return publish('108.mp4', '--quality', '72.mp4', '--quality', '36.mp4');
}

/** @type {(browser: import('./observer.js').Observer, player: string, film: Film, rates: number[]) => Promise<Outcome>} */
async function watch(browser, player, film, rates) {
    const line = await startProxy(node.url, { rtt: RTT, mbit: rates[0] });
    line.setRate((seconds) => rates[Math.floor(seconds / phase)] ?? rates.at(-1));
    try {
        await browser.goto(await PAGES[player](film, line.url));
        await sleep(rates.length * phase * 1000);
        const start = await browser.started();
        await browser.checkElement(line.url);

        const samples = await browser.takeSamples();
        const { at, time } = samples.at(-1);
        // One for each fifth of a second of the film, so that a stall does not count.
        const shown = new Map(samples.filter(({ height }) => height > 0).map(({ time, height }) => [Math.floor(time * 5), QUALITIES[height]]));
        const quality = [...shown.values()].reduce((sum, rate) => sum + rate) / shown.size;
        return { start, stalls: Math.max(0, at - start - time), quality };
    } finally {
        await browser.close();
        line.close();
    }
}

/** The figures of a player, with targets from the outcomes of `RIVALS`. @type {(player: string, own: Outcome, rivals: Outcome[]) => Figure[]} */
function compare(player, own, rivals) {
    const [plain, measuring] = rivals;
    const figure = (key) => ({ name: `${player}.${key}`, value: own[key], detail: Object.fromEntries(RIVALS.map((name, at) => [name, rivals[at][key]])) });
    return [
        { ...figure('start'), unit: 's', atMost: Math.min(plain.start, measuring.start) },
        { ...figure('stalls'), unit: 's', atMost: Math.min(plain.stalls, measuring.stalls) + 1 },
        { ...figure('quality'), unit: 'kbit/s', atLeast: 0.9 * measuring.quality },
    ];
}

/** Plays a film in players and rivals, each on a line of its own. @type {(line: string, film: Film) => Promise<Figure[]>} */
async function measureLine(line, film) {
    /** @type {Record<string, Outcome>} */
    const outcomes = {};
    for (const batch of batches([...playersOf(line), ...RIVALS], parallel)) {
        const browsers = await Promise.all(batch.map(() => startObserver('chromium')));
        // New browsers stay busy for some seconds, which would delay the first players.
        await sleep(batch.length * STAGGER);

        const play = async (player, at) => {
            await sleep(at * STAGGER);
            outcomes[player] = await watch(browsers[at], player, film, LINES[line]);
        };
        await Promise.all(batch.map((player, at) => play(player, at).catch(failed(`${line}.${player}`))));
    }

    const rivals = RIVALS.map((name) => outcomes[name]);
    if (rivals.includes(undefined)) return [];
    return playersOf(line).flatMap((player) => (outcomes[player] ? compare(player, outcomes[player], rivals) : []));
}

/** @type {(film: Film) => Promise<Figure[]>} */
async function measureStarts(film) {
    const startOf = (player) => timeStart(node.url, { rtt: RTT, mbit: 2 }, (url) => PAGES[player](film, url));
    const detail = { 'hls.js': await startOf('hls.js') };

    const figures = [];
    for (const player of playersOf('two_hours')) figures.push({ name: `${player}.start`, value: await startOf(player), unit: 's', atMost: 4, detail });
    return figures;
}

try {
    await make('-f lavfi -i testsrc2=s=160x90:r=30 -f lavfi -i sine=r=48000 -t 8 -g 60 -b:v 40k short.mp4');
    if (playersOf('two_hours').length > 0) {
        const film = await publishTwoHours();
        await repeat('web.adaptation.two_hours', runs, () => measureStarts(film).catch(failed('two_hours')));
    }

    const lines = Object.keys(LINES).filter((line) => playersOf(line).length > 0);
    const film = lines.length > 0 && (await publishQualities());
    for (const line of lines) await repeat(`web.adaptation.${line}`, runs, () => measureLine(line, film));
} finally {
    stopAll();
}
