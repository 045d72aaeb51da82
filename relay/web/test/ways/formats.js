/** Ordinary files are dropped on the upload page, and watched under the link that it shows first. */
import assert from 'node:assert/strict';
import { CUE, SUBTITLES } from './films.js';
import { withSlowConnection } from './hosts.js';
import { invite } from './network.js';
import { at, get, waitForWorker, WORKER_SECONDS } from './requests.js';
import { BROWSER_NAMES, saveScreenshot, watch, withBrowser } from './viewer.js';
import { until } from './waiting.js';

/** The connection over which the 4K film is watched, and the seconds that it may take to start and may stall. */
const SLOW_MBIT = 3;
const MAX_START = 10;
const MAX_STALLED = 1;

/** Seconds by which a length may differ, since encoders pad the sound. */
const LENGTH_TOLERANCE = 0.3;

/** Uploads a file, and returns its link. */
async function drop(page, { path, hasSubtitles }) {
    const area = await page.waitForSelector('.drop', { visible: true });
    await area.scrollIntoView();
    const drag = { ...(await area.clickablePoint()), data: { items: [], files: [path], dragOperationsMask: 1 } };
    const session = await page.createCDPSession();
    for (const type of ['dragEnter', 'dragOver', 'drop']) await session.send('Input.dispatchDragEvent', { type, ...drag });
    await page.waitForFunction(() => document.querySelector('#film').files.length === 1);
    if (hasSubtitles) await (await page.$('#subtitles')).uploadFile(SUBTITLES);

    await page.waitForSelector('#advice[aria-busy=false]');
    await page.waitForSelector('#if-registered', { visible: true });
    assert.deepEqual(await page.$$eval('#advice .warning', (all) => all.map((it) => it.textContent)), [], path);

    const shownLink = () => page.$eval('#link', (link) => link.href);
    const before = await shownLink();
    await page.click('#start');
    await until(`the link of ${path}`, async () => (await shownLink()) !== before);
    await page.waitForSelector('#own', { visible: true });
    return shownLink();
}

/** Follows the last upload to its end, and returns all that the page has said about it. */
async function followProgress(page) {
    const texts = new Set();
    let pictured = '';
    const hasEnded = async () => {
        const { state, text } = await page.$eval('#publication', (it) => ({ state: it.dataset.state, text: it.innerText }));
        // A picture takes a second of CPU time, so there is one for each ten percent.
        const step = text.replace(/\d\s%/, '');
        if (step !== pictured) await saveScreenshot(page, state);
        pictured = step;
        texts.add(text);
        return state === 'done' || state === 'failed';
    };
    await until('the last publication', hasEnded, WORKER_SECONDS);
    return [...texts].join('\n');
}

/** Gives each file its `link` and `id`. The last one must take long enough for the page to show its progress. */
export async function dropFiles(page, files) {
    const invitation = await invite('formats');
    await page.goto(invitation);
    for (const file of files) file.link = await drop(page, file);

    const progress = await followProgress(page);
    for (const file of files) file.id = await waitForWorker(invitation, file.link);
    assert.match(progress, /Converting\s[1-9]\d?\s%[^]*Copied to 3 storage nodes/);

    const rows = () => page.$$eval('#films .publication', (all) => all.map((it) => it.innerText));
    await until('three copies in each row', async () => (await rows()).filter((row) => row.includes('Copied to 3')).length === files.length);
}

async function checkPlayback(context, page, host, file) {
    const link = at(host, file.link);
    await until(`the finished film under ${link}`, async () => (await get(link)).text.includes(file.id));
    const seen = await (file.is4k ? withSlowConnection(SLOW_MBIT, () => watch(page, link)) : watch(page, link));

    const { hasPictures, hasSound, cue, notice, duration } = seen;
    assert.deepEqual({ hasPictures, hasSound, cue, notice }, { hasPictures: file.hasPictures, hasSound: true, cue: file.hasSubtitles ? CUE : '', notice: '' });
    assert.ok(Math.abs(duration - file.seconds) < LENGTH_TOLERANCE, `${duration} s instead of ${file.seconds} s`);
    assert.equal(page.url(), link);
    if (!file.is4k) return;

    const { start, stalls, stalled, heights } = seen;
    const figures = `at ${SLOW_MBIT} Mbit/s: start after ${start.toFixed(1)} s, ${stalls} stalls of ${stalled.toFixed(1)} s in all, heights ${heights}`;
    context.diagnostic(figures);
    assert.ok(start < MAX_START && stalled < MAX_STALLED, figures);
}

/** Watches each file at a node, in each browser. */
export async function watchFiles(context, host, files) {
    for (const name of BROWSER_NAMES) {
        await withBrowser(name, async (page) => {
            for (const file of files) await context.test(`${name}: ${file.name}`, (inner) => checkPlayback(inner, page, host, file));
        });
    }
}
