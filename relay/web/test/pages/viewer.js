/**
 * Plays the film of a page in Chromium, and prints the state of its player ten times a second, for scripts/lab.
 *
 *     node viewer.js URL page|frame|stream|picture
 *     node viewer.js RELAY#SRC element
 *
 * `frame` embeds the page in another site, and `stream` chooses a quality, so that the script loads the film.
 * `element` opens a site with `<nsn-video>`, which is given one relay.
 * `picture` saves screenshots in the working folder instead, and fails if the page is too wide or not accessible.
 */
/* global axe, window */
import assert from 'node:assert/strict';
import { execSync } from 'node:child_process';
import { createServer } from 'node:http';
import { setTimeout as sleep } from 'node:timers/promises';
import axeCore from 'axe-core';
import puppeteer from 'puppeteer-core';
import { elementSite } from './sites.js';

const [url, mode] = process.argv.slice(2);
const browser = await puppeteer.launch({
    executablePath: execSync('command -v chromium', { encoding: 'utf8' }).trim(),
    // Chromium's own resolver takes one address of a name from /etc/hosts.
    args: ['--no-sandbox', '--disable-gpu', '--ignore-certificate-errors', '--no-proxy-server', '--disable-features=AsyncDns'],
    handleSIGTERM: false,
});
process.on('SIGTERM', () => process.exit());
const page = await browser.newPage();
page.on('pageerror', (error) => console.log(`error: ${error.message}`));
page.on('console', (message) => console.log(`console: ${message.text()}`));

/** The last address from which a script has got a part of a film, or a live stream. */
let streamed = '';
page.on('response', (response) => {
    const isLive = response.ok() && /\/v1\/live\/.*\.mp4/.test(response.url());
    if (isLive || response.status() === 206) streamed = response.url();
});

if (mode === 'frame') {
    const html = `<iframe src="${url}" width="640" height="360" allow="fullscreen"></iframe>`;
    const site = createServer((_, response) => response.setHeader('content-type', 'text/html').end(html));
    await new Promise((resolve) => site.listen(0, '127.0.0.1', resolve));
    await page.goto(`http://127.0.0.1:${site.address().port}`);
} else if (mode === 'element') {
    const [relay, src] = url.split('#');
    await page.goto(await elementSite(src, [relay]));
} else {
    await page.goto(url, { waitUntil: 'domcontentloaded' });
}

if (mode === 'picture') {
    await page.evaluate(axeCore.source);
    for (const [width, value] of [[1280, 'light'], [360, 'dark']]) {
        await page.setViewport({ width, height: 800 });
        await page.emulateMediaFeatures([{ name: 'prefers-color-scheme', value }]);
        await page.screenshot({ path: `${width}.png`, fullPage: true });
        assert.deepEqual(await page.evaluate(async () => (await axe.run()).violations.map(({ id }) => id)), []);
        assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= window.innerWidth));
        await page.click('summary');
    }
    process.exit();
}

const frame = page.frames().at(-1);
const player = await frame.waitForFunction(() => document.querySelector('nsn-video')?.video ?? document.querySelector('video'));
await player.evaluate((video) => {
    video.addEventListener('error', () => console.log(video.error.message));
    // Drawing a large picture or the controls takes more CPU time than the film.
    video.style.width = '160px';
    Object.assign(video, { muted: true, controls: false }).play().catch(() => 0);
});
if (mode === 'stream') {
    await frame.waitForSelector('select[name=quality] option');
    await frame.select('select[name=quality]', '180p');
}

for (;; await sleep(100)) {
    const { time, source, notice } = await player.evaluate((video) => ({
        time: video.currentTime,
        source: window.events ? (window.events.findLast(({ relay }) => relay)?.relay ?? '') : video.currentSrc,
        notice: document.querySelector('.notice:not([hidden])')?.textContent ?? '',
    }));
    console.log(JSON.stringify({ at: Date.now() / 1000, time, source: source.startsWith('blob:') ? streamed : source, notice }));
}
