/** A browser that records how the player of its page plays, and the figures of such a record. */
/* global addEventListener, setInterval, window */
import assert from 'node:assert/strict';
import { folder, until } from '../nodes.js';
import { startProxy } from './proxy.js';
import { control } from './remote.js';
import { emptySite } from './sites.js';

/** Seconds without progress that count as a stall. */
const MIN_STALL = 0.15;

/** Browsers draw without a GPU here, so a small window saves CPU time. */
const WINDOW = [240, 240];

/**
 * The state of a player, `at` seconds after its page was opened.
 * @typedef {{ at: number, time: number, speed: number, height: number, hasJumped: boolean }} Sample
 * @typedef {Awaited<ReturnType<typeof startObserver>>} Observer
 */

/** Runs in the page: starts its player, and takes 20 samples a second once that plays. */
function observe() {
    const onPlaying = () => (window.started ??= performance.now() / 1000);
    addEventListener('playing', onPlaying, true);

    let hasJumped = false;
    for (const type of ['seeking', 'emptied']) addEventListener(type, () => (hasJumped = true), true);

    window.samples = [];
    setInterval(() => {
        const video = document.querySelector('nsn-video')?.video ?? document.querySelector('video');
        if (!video) return;

        if (!window.started) {
            // Browsers update a hidden picture less often.
            video.scrollIntoView();
            if (video.paused) Object.assign(video, { muted: true }).play().catch(() => undefined);
            return;
        }
        // Drawing the controls takes more CPU time than the film.
        video.controls &&= false;

        const { currentTime: time, playbackRate: speed, videoHeight: height, seeking } = video;
        window.samples.push({ at: performance.now() / 1000, time, speed, height, hasJumped: hasJumped || seeking });
        hasJumped = false;
    }, 50);
}

/**
 * Starts a browser with an empty cache.
 * @param {string} name
 */
export async function startObserver(name) {
    const browser = await control(name, folder);
    await browser.resize(...WINDOW);
    // A browser's first request waits for its network process.
    await browser.goto(await emptySite());
    await browser.page.evaluateOnNewDocument(observe);

    return {
        ...browser,
        /** Waits for the start, and returns its time in seconds. @type {() => Promise<number>} */
        started: () => until('the start', () => browser.run(() => window.samples.length > 0 && window.started)),
        /** The samples since the last call. @type {() => Promise<Sample[]>} */
        takeSamples: () => browser.run(() => window.samples.splice(0)),
        /** Fails if the page has an element that does not verify, or that has used another relay. @param {string} url */
        async checkElement(url) {
            const { events, verified } = await browser.run(() => ({ events: window.events, verified: document.querySelector('nsn-video')?.verified }));
            if (!events) return;

            assert.equal(verified, true, 'the element does not verify');
            assert.deepEqual(events.filter(({ relay }) => relay && relay !== url), [], 'the element has used another relay');
        },
    };
}

/**
 * Seconds until a page plays in a new Chromium, behind a line to `relay`. `pageOf` gets the address of that line.
 * @type {(relay: string, line: import('./proxy.js').Line, pageOf: (url: string) => string | Promise<string>) => Promise<number>}
 */
export async function timeStart(relay, line, pageOf) {
    const browser = await startObserver('chromium');
    const proxy = await startProxy(relay, line);
    try {
        await browser.goto(await pageOf(proxy.url));
        const seconds = await browser.started();
        await until('half a second of the film', () => browser.run(() => window.samples.at(-1).time > 0.5));
        await browser.checkElement(proxy.url);
        return seconds;
    } finally {
        await browser.close();
        proxy.close();
    }
}

/**
 * The numbers of stalls and jumps, the seconds of `standing`, the `share` of real time that was played without
 * jumps, and the largest deviation from normal `speed`. The last two are in percent.
 * @type {(samples: Sample[]) => { stalls: number, standing: number, jumps: number, share: number, speed: number }}
 */
export function summarise(samples) {
    const pauses = [0];
    let played = 0;
    let jumps = 0;
    for (const [index, { at, time, hasJumped }] of samples.slice(1).entries()) {
        const passed = at - samples[index].at;
        const advance = time - samples[index].time;
        pauses.push(advance === 0 ? pauses.pop() + passed : 0);
        if (!hasJumped) played += advance;
        else if (!samples[index].hasJumped) jumps++;
    }

    const stalls = pauses.filter((seconds) => seconds >= MIN_STALL);
    return {
        stalls: stalls.length,
        standing: stalls.reduce((sum, seconds) => sum + seconds, 0),
        jumps,
        share: (100 * played) / (samples.at(-1).at - samples[0].at),
        speed: samples.reduce((most, { speed }) => Math.max(most, Math.abs(100 * speed - 100)), 0),
    };
}
