/**
 * People use the pages of a real node, and `<nsn-video>` with the same films: `npm run test:pages`.
 *
 * `NSN_NODE` is the path of nsn-node, and `NSN_BROWSERS` names the browsers. `NSN_SCREENSHOTS` names a folder for
 * pictures of all pages. Needs ffmpeg.
 */
/* global axe, window */
import assert from 'node:assert/strict';
import { createHash } from 'node:crypto';
import { mkdtemp, readFile, writeFile } from 'node:fs/promises';
import { createServer } from 'node:http';
import { join } from 'node:path';
import { after, test } from 'node:test';
import axeCore from 'axe-core';
import { answer } from '../../examples/server.js';
import { browsers } from '../browsers/launch.js';
import { ffmpeg } from '../browsers/media.js';
import { folder, startNode, stopAll, until } from '../nodes.js';
import { MARKUP, publishThings } from './things.js';
import { startViewer } from './watching.js';

const node = await startNode('node', '--dev --super-node');
const site = createServer((request, response) => answer(request, response, node.url, request.url.split('?')[1]));
after(() => {
    stopAll();
    site.close().closeAllConnections();
});
const ids = await publishThings(node, folder);
await new Promise((resolve) => site.listen(0, 'localhost', resolve));

const UNKNOWN = '0'.repeat(64);
const FILMS = ['Late sound', 'Two languages', 'Plain', 'Train', 'Fractal', MARKUP, 'Older film', 'Upright', 'Song'];
const SOUNDS = [MARKUP, 'Song'];
/** Films that a browser may refuse. */
const UNCOMMON = ['Phone', 'Holiday'];
const CUE = 'Grüße, I <3 you';

/** Runs in the page. @param {string} file */
const hasLoaded = (file) => performance.getEntriesByType('resource').some(({ name }) => name.endsWith(file));

test('the policy allows the style sheet', async () => {
    const page = await fetch(node.url);
    const hash = createHash('sha256').update(/<style>([^]*)<\/style>/.exec(await page.text())[1]).digest('base64');
    assert.ok(page.headers.get('content-security-policy').includes(hash));
});

for (const name of browsers()) {
    test(name, async (context) => {
        const downloads = await mkdtemp(join(folder, 'downloads.'));
        const { browser, state, plays, choose } = await startViewer(context, name, downloads);
        const open = (path) => browser.goto(`${node.url}/${path}`);
        /** Goes on with the key Tab until an element has the focus. */
        const tabTo = (selector) =>
            until(selector, async () => {
                await browser.press('Tab');
                return browser.run((selector) => document.activeElement.matches(selector), selector);
            });
        const link = (title) => `main a[href*="${ids[title]}"]`;
        await browser.resize(375, 700);

        await context.test('the list has each thing once, with picture and length', async () => {
            const titles = () => browser.run(() => Array.from(document.querySelectorAll('main li a'), (link) => link.textContent));
            const lengths = () => browser.run(() => document.querySelectorAll('time').length);
            // All films but the AVI have a length.
            await until('a complete list', async () => (await open(''), (await lengths()) === 10));
            const expected = Object.keys(ids).map((title) => title.replace('\u202e', '\ufffd'));
            assert.deepEqual((await titles()).toSorted(), expected.toSorted());
            for (const title of ['Late sound', 'Plain', 'Fractal', 'Phone', 'Train', 'Song']) {
                assert.equal((await fetch(`${node.url}/poster/${ids[title]}`)).headers.get('content-type'), 'image/jpeg', title);
            }
        });

        await context.test('each film plays or says why not at the first click', async () => {
            for (const title of [...FILMS, ...UNCOMMON]) {
                await open('');
                await browser.click(link(title));
                // Firefox plays sound alone only with a sound card.
                const reason = SOUNDS.includes(title) ? /no sound/ : UNCOMMON.includes(title) && /this browser does not play/i;
                const isExplained = ({ notice }) => reason && reason.test(notice);
                await state(title, (now) => isExplained(now) || (now.time > 1.2 && !now.notice && (now.height > 0 || SOUNDS.includes(title))));
            }
            await open('');
            await browser.click(link('Jury'));
            await until('the picture', () => browser.run(() => document.querySelector('.stage img').naturalWidth === 800));
        });

        await context.test('keys alone search, play and choose', async () => {
            await open('');
            await tabTo('[type=search]');
            for (const key of [...'two', 'Enter']) await browser.press(key);
            await until('one result', () => browser.run(() => document.querySelectorAll('main li').length === 1));
            await tabTo(link('Two languages'));
            await browser.press('Enter');
            await plays('the film');
            await browser.press(' ');
            const { time } = await state('a pause', ({ paused }) => paused);
            for (const key of ['ArrowRight', 'm']) await browser.press(key);
            await state('a jump', (now) => Math.abs(now.time - time - 5) < 0.5 && now.muted);
            await tabTo('[name=audio]');
            await browser.press('ArrowDown');
            await state('the other language at the same time', (now) => now.source.endsWith('/audio.de.mp4') && now.time > 5);
            await tabTo('[name=subtitles]');
            await browser.press('ArrowDown');
            await tabTo('[name=speed]');
            await browser.press('ArrowDown');
            await tabTo('[popovertarget]');
            await browser.press('Enter');
            await tabTo('#share input');
            assert.equal(await browser.run(() => document.activeElement.value), `${node.url}/watch/${ids['Two languages']}`);
            await tabTo('[type=checkbox]');
            await browser.press(' ');
            assert.match(await browser.run(() => document.querySelector('#share input').value), /\?t=[5-9]$/);
            await tabTo('#share button');
            await browser.press('k');
            await state('subtitles and speed', ({ cue, speed, paused }) => cue === CUE && speed === 1.25 && !paused);
        });

        await context.test('pictures of other films follow the first picture', async () => {
            // A busy node leaves the other films out.
            await until('other films', () => open(`watch/${ids.Plain}`).then(() => browser.run(() => document.querySelector('.films img') !== null)), 60);
            await until('their pictures', () => browser.run(() => document.querySelector('.films img').checkVisibility()));
        });

        await context.test('quality and sound change while the film plays', async () => {
            // A busy node leaves the other films out.
            await until('a page with other films', async () => {
                await open('');
                await browser.click(link('Late sound'));
                await state('the best quality', ({ height, time }) => height === 360 && time > 1);
                return browser.run((selector) => document.querySelector(selector) !== null, link('Train'));
            });
            await choose('quality', '90p');
            await choose('subtitles', 'Deutsch');
            await state('the small quality', ({ height, cue, time }) => height === 90 && cue === CUE && time > 1);
            await browser.run(() => void (document.querySelector('video').currentTime = 10.5));
            await until('the end', () => browser.run(() => document.querySelector('video').ended));
            await browser.click(link('Train'));
            await state('the converted film', ({ height, cue }) => height === 480 && cue === CUE);
            await choose('quality', '480p');
            await state('the playlist', ({ source, cue }) => source.startsWith('blob:') && cue === CUE);
            await choose('audio', 'Français');
            await until('the other language', () => browser.run(hasLoaded, 'audio.fr.m3u8'));
            await plays('the film in the other language');
        });

        await context.test('an upright QuickTime film has its shape, and forced subtitles follow its sound', async () => {
            await open(`watch/${ids.Upright}?t=0m4s`);
            await state('the playlist at the time in the link', ({ source, time }) => source.startsWith('blob:') && time === 4);
            assert.ok(await browser.run(() => document.querySelector('video').offsetHeight > 0.6 * window.innerHeight));
            await choose('audio', 'Deutsch');
            const shown = () => [...document.querySelector('video').textTracks].find(({ mode }) => mode === 'showing').label;
            assert.equal(await browser.run(shown), 'Deutsch (forced)');
        });

        await context.test('a frame starts by itself on request', async () => {
            await open(`embed/${ids.Plain}?autoplay=1`);
            await plays('the film in the frame');
        });

        await context.test('all pages fit a phone, axe finds nothing, and a frame waits', async () => {
            const pages = {
                list: '',
                search: '?q=%22%3E%3Cb%3E',
                watch: `watch/${ids.Train}`,
                share: `watch/${ids.Plain}`,
                upright: `watch/${ids.Upright}`,
                sound: `watch/${ids[MARKUP]}`,
                hevc: `watch/${ids.Phone}`,
                picture: `watch/${ids.Jury}`,
                file: `watch/${ids.Programme}`,
                missing: `watch/${UNKNOWN}`,
                frame: `embed/${ids['Two languages']}`,
                incomplete: 'embed/film',
                network: 'network',
            };
            const pictures = process.env.NSN_SCREENSHOTS;
            for (const [width, scheme] of [[375, 'light'], [1280, 'dark'], ...(pictures ? [[375, 'dark'], [1280, 'light']] : [])]) {
                await browser.resize(width, 720);
                if (name === 'chromium') await browser.page.emulateMediaFeatures([{ name: 'prefers-color-scheme', value: scheme }]);
                for (const [page, path] of Object.entries(pages)) {
                    await open(path);
                    await until(`the page ${page}`, () => browser.run(() => document.readyState === 'complete'));
                    await browser.run(() => document.querySelector('details')?.setAttribute('open', ''));
                    if (page === 'share') await browser.click('[popovertarget]');
                    await browser.run(axeCore.source);
                    const found = await browser.run(async () => {
                        const { violations } = await axe.run({ preload: false });
                        const overflow = document.documentElement.scrollWidth > window.innerWidth;
                        const faults = violations.map(({ id, nodes }) => `${id}: ${nodes[0].html}`);
                        return { faults, overflow, injected: !!document.querySelector('[onerror], b'), plays: document.querySelector('video')?.paused === false };
                    });
                    assert.deepEqual(found, { faults: [], overflow: false, injected: false, plays: false }, page);
                    if (pictures) await writeFile(join(pictures, `${name}-${page}-${width}-${scheme}.png`), await browser.screenshot());
                }
            }
        });

        await context.test('the element plays each id or says why not', async () => {
            for (const [title, id] of [...Object.entries(ids), ['unknown', UNKNOWN]]) {
                await browser.goto(`http://localhost:${site.address().port}/element.html?${id}`);
                await until('the element', () => browser.run(() => !!document.querySelector('nsn-video').video.currentSrc));
                await browser.run(() => void Object.assign(document.querySelector('nsn-video'), { muted: true }).play().catch(() => 0));
                const { notice, poster } = await state(title, (now) => (now.time > 0.5 && (now.height > 0 || SOUNDS.includes(title))) || (now.notice && !FILMS.includes(title)));
                if (!FILMS.includes(title) && !UNCOMMON.includes(title)) assert.match(notice, /no film|not online|cannot be/, title);
                if (!['Late sound', 'Train', 'Older film'].includes(title)) continue;
                await until('subtitles', () => browser.run(() => (document.querySelector('nsn-video').textTracks[0].mode = 'showing')));
                await state(`subtitles of ${title}`, ({ cue }) => cue === CUE);
                if (title !== 'Train') continue;
                assert.match(poster, /poster\.jpg$/);
                await browser.run(() => document.querySelector('nsn-video').setAttribute('audio', 'fr'));
                await until('the other language', () => browser.run(hasLoaded, 'audio.fr.m3u8'));
                await plays('the film in the other language');
            }
        });

        // WebKit's browser for tests asks where to save a file, and Puppeteer loads no page in Firefox after one.
        if (name === 'webkit') return;

        await context.test('another file is downloaded at the first click', async () => {
            await open('');
            await browser.click(link('Programme'));
            // Firefox creates the file before it has its bytes.
            await until('the download', async () => (await readFile(join(downloads, 'Programme.pdf'), 'utf8')).startsWith('%PDF'));
        });

        if (name !== 'chromium') return;

        await context.test('the full screen has the menus', async () => {
            await open(`watch/${ids.Train}`);
            await browser.click('#fullscreen');
            const isFull = () => document.querySelector('video').offsetHeight === window.innerHeight;
            await until('the full screen', () => browser.run(isFull));
            await until('the menu', () => browser.run(() => document.querySelector('[name=quality]').checkVisibility()));
            await browser.press('f');
            await until('the page', () => browser.run(() => document.querySelector('h1').checkVisibility()));
        });

        await context.test('a removed element is freed', async () => {
            await browser.goto(`http://localhost:${site.address().port}/element.html?${ids.Plain}`);
            await browser.run(async () => {
                window.removed = [];
                for (let n = 0; n < 10; n++) {
                    const element = document.body.appendChild(document.querySelector('nsn-video').cloneNode());
                    await new Promise((resolve) => element.addEventListener('loadedmetadata', resolve));
                    element.remove();
                    window.removed.push(new WeakRef(element));
                }
            });
            await until('no element in memory', async () => {
                await browser.run(() => window.gc({ type: 'major', execution: 'async' }));
                return browser.run(() => window.removed.every((element) => !element.deref()));
            });
        });

        await context.test('a playlist that cannot be decoded gives way to the file', async () => {
            // As b303d338 converted Dolby 5.1.
            await ffmpeg(folder, ...'-i Train.mkv -map 0:v -map 0:a:0 -c:v copy -c:a aac side.mp4'.split(' '));
            const small = join(folder, 'Train.mkv.converted/360p.mp4');
            const id = await node.publish(join(folder, 'side.mp4'), '--quality', small);
            await open(`embed/${id}?autoplay=1`);
            await state('the file', ({ source, notice, time }) => !source.startsWith('blob:') && !notice && time > 2);
            await node.command('content', 'remove', id);
        });

        await context.test('a slow connection gets the small quality', async () => {
            await open('');
            await browser.page.setCacheEnabled(false);
            await browser.page.emulateNetworkConditions({ download: 75_000, upload: 75_000, latency: 20 });
            await browser.click(link('Late sound'));
            await state('the small quality', ({ height }) => height === 90);
            await browser.page.emulateNetworkConditions(null);
        });

        await context.test('films play without scripts', async () => {
            await browser.page.setJavaScriptEnabled(false);
            for (const title of ['Late sound', 'Older film']) {
                await open(`watch/${ids[title]}`);
                await tabTo('video');
                await browser.press(' ');
                assert.doesNotMatch((await plays(title)).source, /^blob:/);
            }
        });
    });
}
