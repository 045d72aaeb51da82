/** Private films between pages and the commands. */
/* global navigator, window */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { readFile, writeFile } from 'node:fs/promises';
import { createServer } from 'node:http';
import { join } from 'node:path';
import { test } from 'node:test';
import { browsers } from '../browsers/launch.js';
import { until } from '../nodes.js';
import { run } from './clients.js';
import { HEVC, isPlaying, person } from './page.js';
import { startLine } from './proxies.js';

const TITLE = 'Grandmother <b>at ninety';

/** Serves a page of another site that embeds an address. */
export async function embedding(context, address, attributes = '') {
    const html = `<iframe src="${address}" width="340" height="200" ${attributes}></iframe>`;
    const site = createServer((_, response) => response.setHeader('content-type', 'text/html').end(html));
    await once(site.listen(0, 'localhost'), 'listening');
    context.after(() => site.close().closeAllConnections());
    return `http://localhost:${site.address().port}`;
}

async function seek(browser, share) {
    const time = await browser.run((to) => ((video) => (video.currentTime = to * video.duration))(document.querySelector('video')), share);
    await until(`a seek to ${time}`, () => browser.run((from) => document.querySelector('video').currentTime > from + 0.3, time));
}

export function testPrivateFilms({ node, command, invite, folder, sample, logs }) {
    const publish = async (...options) => JSON.parse(await command('content', 'publish', '--private', '--json', ...options));
    const assertUnknown = (...secrets) => assert.rejects(run('grep', '-rlF', ...secrets.flatMap((it) => ['-e', it]), ...logs), { code: 1 });
    const makeFilm = async (name) => {
        await run('ffmpeg', '-y', '-stream_loop', '14', '-i', sample, '-c', 'copy', '-metadata', 'location=+48.8583+002.2945/', join(folder, name));
        return join(folder, name);
    };

    for (const name of browsers()) {
        test(`${name} plays a private film of the command`, async (context) => {
            const subtitles = join(folder, 'private.en.vtt');
            await writeFile(subtitles, 'WEBVTT\n\n00:00.000 --> 09:00.000\nHello\n');
            const { link, content_id: id } = await publish(await makeFilm('private.mp4'), '--title', TITLE, '--description', '<b>x', '--subtitles', `en=${subtitles}`);
            const { browser, shows, inspect, plays } = await person(context, name, folder);

            await browser.goto(link);
            await plays();
            for (const share of [0.8, 0.2, 0.5]) await seek(browser, share);
            await shows(new RegExp(`${TITLE}[^]*<b>x`));
            await until('subtitles', () => browser.run(() => Object.assign(document.querySelector('track').track, { mode: 'showing' }).cues.length));
            assert.match(await browser.run(() => document.querySelector('video').src), /nsn-decrypted/);
            assert.equal(await browser.run(() => document.querySelectorAll('track').length), 1);
            await inspect('private');

            // Another query makes the browser load the page again.
            for (const [index, appended] of ['.', ')', '&utm_source=x'].entries()) {
                await browser.goto(link.replace('#', `?${index}#`) + appended);
                await plays();
                assert.equal(await browser.run(() => document.querySelector('#share input').value), link);
            }

            await browser.goto(link.replace(/#.*/, `?wrong#k=${'A'.repeat(22)}`));
            await shows(/does not fit/);
            await browser.goto(link.replace(/#.*/, ''));
            await shows(/link is incomplete/);
            await browser.goto(`${node().url}/watch/${id}`);
            await shows(/film is private/);
            assert.ok(!(await (await fetch(node().url)).text()).includes(id), 'it is listed');
            await assertUnknown('Grandmother', link.split('#k=')[1]);
            if (!browser.page) return;

            // The second frame has no service worker.
            for (const attributes of ['', 'sandbox="allow-scripts"']) {
                await browser.goto(await embedding(context, link.replace('/private/', '/private/embed/'), attributes));
                await until(`a frame ${attributes}`, () => browser.page.frames().at(-1).evaluate(isPlaying));
            }
        });

        if (name === 'webkit') continue;
        test(`${name} uploads a private film that the command reads`, async (context) => {
            const sent = [];
            const line = Object.assign(await startLine(context, () => node().url), { rate: 2000, onData: (bytes) => sent.push(bytes) });
            const { browser, shows, tabTo, choose, start, inspect, plays } = await person(context, name, folder);
            const film = await makeFilm(`Grandmother-${name}.mp4`);

            await browser.goto(`${line.url}/upload#${await invite(`private-${name}`)}`);
            await shows(/You can upload/);
            await choose('film', film);
            await tabTo('private');
            await browser.press(' ');
            await inspect('private-form');
            await start();
            await until('a part', async () => line.sent > 3e6);
            line.cut();
            line.isCut = false;
            await browser.page.reload();
            await shows(/again to go on from [1-9]/);
            await choose('film', film);
            line.rate = Infinity;
            await start();

            const [, link, key] = await shows(/location .* removed[^]*(http:\S+\/private\/-\/\w+#k=(\S+))/);
            await browser.goto(link);
            await plays();
            const { file } = JSON.parse(await command('content', 'get', link, '-o', folder, '--json'));
            const [original, copy] = await Promise.all([readFile(film), readFile(file)]);
            const tags = original.lastIndexOf('udta');
            assert.ok(file !== film && copy.length === original.length && copy.subarray(0, tags).equals(original.subarray(0, tags)));
            assert.ok(original.includes('loci', tags) && !copy.includes('loci', tags));

            await run('rm', film);
            await browser.click('#download');
            await until('the download', async () => copy.equals(await readFile(film)));

            const secrets = [key, 'Grandmother', Buffer.from('Grandmoth').toString('base64')];
            assert.deepEqual(secrets.filter((secret) => Buffer.concat(sent).includes(secret)), []);
            await assertUnknown(...secrets);
            await assert.rejects(command('content', 'get', link.replace(key, 'A'.repeat(22)), '-o', folder), /does not fit/);
        });
    }

    test('the private player names a missing picture, unless the film has none', async (context) => {
        const { browser, inspect, plays } = await person(context, 'chromium', folder);
        const notice = () => browser.run(() => document.querySelector('.notice').textContent);
        const play = async (file, options) => {
            await run('ffmpeg', '-i', sample, '-t', '2', ...options.split(' '), join(folder, file));
            await browser.goto((await publish(join(folder, file))).link);
            await plays();
        };

        // Chromium decodes HEVC only with a GPU.
        await play('private-hevc.mov', HEVC);
        assert.match(await until('a notice', notice), /cannot decode the picture/);
        await inspect('private-hevc');

        await play('private-sound.mp4', '-vn -c copy');
        await until('the end', () => browser.run(() => document.querySelector('video').ended));
        assert.equal(await notice(), '');
    });

    test('decrypted pages and pictures do not run', async (context) => {
        const { browser } = await person(context, 'chromium', folder);
        const file = join(folder, 'script.svg');
        await writeFile(file, '<svg xmlns="http://www.w3.org/2000/svg"><script>localStorage.ran = 1</script></svg>');
        const source = () => until('a source', () => browser.run(() => document.querySelector('video').src));

        for (const type of ['text/html', 'image/svg+xml', 'video/x+xml']) {
            await browser.goto((await publish(file, '--media-type', type)).link);
            const headers = await browser.run(async (url) => Object.fromEntries((await fetch(url)).headers), await source());
            assert.deepEqual([headers['content-type'], headers['content-security-policy']], ['application/octet-stream', 'sandbox']);
        }

        await browser.page.evaluateOnNewDocument(() => Object.defineProperty(navigator, 'serviceWorker', {}));
        await browser.goto((await publish(file, '--media-type', 'text/html')).link);
        const copy = await source();
        assert.match(copy, /^blob:/);
        await browser.run((url) => location.assign(url), copy);
        await until('a download', () => readFile(join(folder, copy.split('/').at(-1))));
        assert.equal(await browser.run(() => window.localStorage.ran), undefined);
    });
}
