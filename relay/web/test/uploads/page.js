/** A person uploads a film at a phone's width, by keyboard, over a line that fails. */
/* global axe, window */
import assert from 'node:assert/strict';
import { stat, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import axeCore from 'axe-core';
import { ffmpeg } from '../browsers/media.js';
import { until } from '../nodes.js';
import { control } from '../pages/remote.js';

const TITLE = 'Лекция 1/2 <b>о древнем мире</b> и о том, что от него осталось';

/** Options with which ffmpeg writes pictures as a phone does. */
export const HEVC = '-c:v libx265 -preset ultrafast -tag:v hvc1 -c:a copy';

/** Starts a browser, and returns it with what a person does there. */
export async function person(context, name, folder) {
    const browser = await control(name, folder);
    context.after(() => browser.close());
    await browser.resize(360, 740);

    const shows = (pattern) =>
        until(pattern, async () => {
            const text = await browser.run(() => document.body.innerText);
            return pattern.exec(text) ?? assert.fail(`the page says: ${text}`);
        });
    const tabTo = (id) =>
        until(`the focus on ${id}`, async () => {
            await browser.press('Tab');
            return browser.run((wanted) => document.activeElement.id === wanted, id);
        });
    // The dialogue for files belongs to the system.
    const pick = async (id, file) => {
        await (await browser.page.$(`#${id}`)).uploadFile(file);
        await browser.page.waitForSelector('#advice[aria-busy=false]');
    };
    const choose = async (id, file) => {
        await tabTo(id);
        await pick(id, file);
    };
    const start = async () => {
        await tabTo('start');
        await browser.press('Enter');
    };
    const inspect = async (state) => {
        await browser.run(axeCore.source);
        const found = await browser.run(async () => ({
            faults: (await axe.run({ preload: false })).violations.map(({ id, nodes }) => `${id}: ${nodes[0].html}`),
            overflows: document.documentElement.scrollWidth > window.innerWidth,
            isInjected: !!document.querySelector('b'),
        }));
        assert.deepEqual(found, { faults: [], overflows: false, isInjected: false }, state);
        const pictures = process.env.NSN_SCREENSHOTS;
        if (pictures) await writeFile(join(pictures, `${name}-upload-${state}.png`), await browser.screenshot());
    };
    const plays = () => until('the film', () => browser.run(isPlaying), 40);
    return { browser, shows, tabTo, pick, choose, start, inspect, plays };
}

/** Runs in a page. */
export function isPlaying() {
    const video = Object.assign(document.querySelector('nsn-video, video'), { muted: true });
    video.play().catch(() => undefined);
    return video.currentTime > 0.3;
}

export async function uploadInBrowser(context, name, { line, token, film, subtitles, folder }) {
    const { browser, shows, tabTo, pick, choose, start, inspect, plays } = await person(context, name, folder);

    await browser.goto(`${line.url}/upload?wrong#0123`);
    await shows(/invitation is not valid/);

    await browser.goto(`${line.url}/upload#${token}`);
    await shows(/You can upload/);
    await choose('film', film);
    await tabTo('title');
    await browser.page.keyboard.type(TITLE);
    await choose('subtitles', subtitles);
    await inspect('form');

    line.rate = 1000;
    await start();
    await shows(/\d+\s% of .*, about \d+ \w+ left/);
    await inspect('progress');

    line.cut();
    await shows(/no connection/);
    await inspect('outage');
    line.isCut = false;
    const sentBefore = line.sent;
    await until('further bytes', async () => line.sent > sentBefore + 1e6);

    await browser.page.reload();
    await shows(/again to go on from [1-9]/);
    await choose('film', film);
    await inspect('reloaded');
    line.rate = Infinity;
    line.sent = 0;
    await start();

    const [link] = await shows(/http:\S+\/film\/-\/[0-9a-f]{16}/);
    assert.ok(line.sent < (await stat(film)).size - 1e6, 'the upload has begun anew');
    await shows(/Your films/);
    await inspect('done');

    await tabTo('link');
    await browser.press('Enter');
    await plays();
    assert.equal(await browser.run(() => document.querySelector('video').textTracks.length), 1);
    assert.equal(await browser.run(() => document.querySelector('h1').textContent), TITLE);
    assert.equal((await fetch(await browser.run(() => document.querySelector('video').poster))).headers.get('content-type'), 'image/jpeg');

    await browser.goto(`${line.url}/upload#${token}`);
    await shows(/Your films/);
    await browser.click('#films button');
    await shows(/subtitles or the poster, choose the film's file again/);
    await tabTo('description');
    await browser.page.keyboard.type('<b>Corrected</b>');
    await inspect('change');
    await start();
    await shows(/changes are saved/);

    // A new version keeps the subtitles, and gets a second language and a poster.
    const poster = join(folder, 'poster.png');
    await ffmpeg(folder, '-y', '-i', film, '-frames:v', '1', '-s', '200x100', poster);
    await browser.click('#films button');
    await pick('film', film);
    await pick('subtitles', subtitles);
    await tabTo('language');
    await browser.page.keyboard.type('pt-BR');
    await pick('poster', subtitles);
    await start();
    await shows(/cannot read the poster/);
    await pick('poster', poster);
    await inspect('version');
    // The button still has the focus, and Tab would leave the page.
    await browser.press('Enter');
    await shows(/earlier version/);

    const languages = () => browser.run(() => [...document.querySelectorAll('track')].map(({ srclang }) => srclang.toLowerCase()));
    await browser.goto(link);
    assert.deepEqual(await languages(), ['en', 'pt-br']);
    assert.equal(await browser.run(async () => (await window.createImageBitmap(await (await fetch(document.querySelector('video').poster)).blob())).width), 200);

    // The next one leaves them out.
    await browser.goto(`${line.url}/upload#${token}`);
    await shows(/Your films/);
    await browser.click('#films button');
    await pick('film', film);
    await shows(/Keep the present subtitles: en, pt-BR/);
    await browser.click('#keep');
    await start();
    await shows(/earlier version[^]*earlier version/);
    await browser.goto(link);
    await shows(/Replaced on[^]*<b>Corrected/);
    assert.deepEqual(await languages(), []);
    await inspect('replaced');
    await until('one entry', async () => (await (await fetch(`${line.url}/?q=древнем`)).text()).match(/<bdi>Лекция/g).length === 1);

    await browser.goto(`${line.url}/upload#${token}`);
    await shows(/Your films/);
    browser.page.once('dialog', (dialog) => dialog.accept());
    await browser.click('#films button:last-child');
    await shows(/is removed from this site. Other nodes may/);
    assert.equal((await fetch(link)).status, 404);
}
