/**
 * Players that people use. Each has `delay`, which reads the clock in the picture that it shows. Browsers report the
 * share of pictures that they have `dropped`, and the `sources` that they have played.
 */
/* global window */
import { mkdtemp, readFile } from 'node:fs/promises';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { folder, start, until } from '../nodes.js';
import { control } from '../pages/remote.js';
import { elementSite } from '../pages/sites.js';
import { BITS, delayOf } from './clock.js';

/** @typedef {{ delay: () => Promise<number>, close: () => Promise<void> }} Player Without a picture, the delay is infinite. */

/** Seconds that each player must show, which is several parts and segments, and the longest step that is no jump. */
const PLAYED = 5;
const MAX_STEP = 1;

/** Ms between two looks at the picture. */
const INTERVAL = 200;

/** Runs in the page. */
function readClock(bits) {
    const video = document.querySelector('nsn-video')?.video ?? document.querySelector('video');
    if (video.readyState < 2) return undefined;
    window.canvas ??= Object.assign(document.createElement('canvas'), { width: 10 * bits, height: 10 }).getContext('2d', { willReadFrequently: true });
    const now = Date.now();
    window.canvas.drawImage(video, 0, 0, 10 * bits, 100);
    const { data } = window.canvas.getImageData(0, 5, 10 * bits, 1);
    return [now, Array.from({ length: bits }, (_, bit) => data[(10 * bit + 5) * 4 + 1]), video.currentSrc];
}

/** Makes a player of a browser. */
export function withClock(browser) {
    const sources = new Set();
    const delay = async () => {
        const clock = await browser.run(readClock, BITS);
        if (clock) sources.add(clock[2]);
        return clock ? delayOf(clock) : Infinity;
    };
    const dropped = () =>
        browser.run(() => {
            const quality = (document.querySelector('nsn-video')?.video ?? document.querySelector('video')).getVideoPlaybackQuality();
            return Number((quality.droppedVideoFrames / quality.totalVideoFrames).toFixed(3));
        });
    return { ...browser, delay, dropped, sources };
}

/** Opens a page in a browser. */
export async function openPage(name, url) {
    const browser = await control(name, folder);
    await browser.goto(url);
    return withClock(browser);
}

/** Opens a site with `<nsn-video>` in a browser. The page collects the element's events in `events`. */
export async function openElement(name, src, relays) {
    return openPage(name, await elementSite(src, relays));
}

/** Starts VLC or mpv with their default buffers, on a screen of its own. That needs the picture's size, since VLC does not scale here. */
export async function openPlayer(name, url, { width, height } = { width: 320, height: 180 }, ...more) {
    const screen = await mkdtemp(join(folder, `${name}.`));
    const id = screen.split('/').at(-1);
    const server = start(`${id}.screen`, 'Xvfb', `-displayfd 1 -ac -nocursor -nolisten tcp -screen 0 ${width}x${height}x24 -fbdir ${screen}`.split(' '));
    const display = await until('a screen', async () => /^\d+$/m.exec(await server.log())[0]);
    // VLC refuses to run as root.
    const user = process.getuid() === 0 ? 'setpriv --reuid=65534 --regid=65534 --clear-groups ' : '';
    const [program, ...options] = {
        vlc: `${user}vlc -I dummy -V xcb_x11 -A dummy --avcodec-hw=none --no-dbus --no-osd --play-and-exit --width=${width} --height=${height}`,
        mpv: `mpv --no-config --no-ytdl --load-scripts=no --osc=no --vo=x11 --ao=null --quiet --geometry=${width}x${height}+0+0`,
    }[name].split(' ');
    const player = start(id, program, [...options, ...more, url], { env: { PATH: process.env.PATH, HOME: '/nonexistent', DISPLAY: `:${display}` } });
    return {
        ended: player.ended,
        async delay() {
            // The file ends with four bytes for each pixel, and the middle of the clock is a tenth from the top.
            const row = (await readFile(join(screen, 'Xvfb_screen0'))).subarray(-Math.round(0.9 * height) * width * 4);
            const boxes = Array.from({ length: BITS }, (_, bit) => row[Math.floor(((bit + 0.5) * width) / BITS) * 4 + 1]);
            return player.exitCode === null && row.some((byte) => byte > 0) ? delayOf([Date.now(), boxes]) : Infinity;
        },
        async close() {
            [player, server].forEach((child) => child.kill());
            await server.ended;
        },
    };
}

/**
 * Waits until the clock in a player's picture has advanced by `PLAYED`, without counting jumps. Returns the Unix time in
 * seconds at which that began.
 * @type {(player: Player) => Promise<number>}
 */
export async function expectPlaying(player) {
    let played = 0;
    let before = NaN;
    await until('moving pictures', async () => {
        await sleep(INTERVAL);
        const delay = await player.delay();
        const shown = Date.now() / 1000 - delay;
        if (Math.abs(shown - before) < MAX_STEP) played += shown - before;
        before = shown;
        return played >= PLAYED;
    }, 45);
    return before - played;
}

/** Waits until a browser has played a second with pictures of this height. @type {(browser: { run: Function }, height: number) => Promise<void>} */
export async function expectHeight(browser, height) {
    let since = Infinity;
    await until(`${height} lines`, async () => {
        const { videoHeight, currentTime } = await browser.run(() => {
            const { videoHeight, currentTime } = document.querySelector('nsn-video')?.video ?? document.querySelector('video');
            return { videoHeight, currentTime };
        });
        since = videoHeight === height ? Math.min(since, currentTime) : Infinity;
        return currentTime > since + 1;
    }, 60);
}
