/** Pages that use the node's modules and the element as version 0.2.0 offered them: `scripts/web.sh legacy`. */
import assert from 'node:assert/strict';
import { readFile } from 'node:fs/promises';
import { after, test } from 'node:test';
import { makeParts } from '../browsers/media.js';
import { startClock } from '../live/clock.js';
import { channelAt, startSender, statusCode } from '../live/network.js';
import { folder, startNode, stopAll, until } from '../nodes.js';
import { startProxy } from '../pages/proxy.js';
import { control } from '../pages/remote.js';
import { elementSite, emptySite } from '../pages/sites.js';

const node = await startNode('node', '--super-node');
const id = await node.publish(...(await makeParts(folder)));
const film = `${node.url}/v1/content/${id}`;
const web = `${node.url}/web`;
const site = await emptySite();
const browser = await control('chromium', folder);
after(() => browser.close().finally(stopAll));

/** Runs a function in a new page of another site. It gets the page's player, and the addresses. */
async function inPage(script, ...values) {
    await browser.goto(site);
    await browser.run(() => (document.body.innerHTML = '<video muted autoplay></video>'));
    return browser.run(script, await browser.page.$('video'), { web, film }, ...values);
}

/** Waits until the player shows a media source with pictures of this height, and has passed a time. */
function plays(height, seconds = 0.5) {
    return until(`pictures of ${height} lines`, () =>
        browser.page.$eval('video', (it, height, seconds) => it.currentSrc.startsWith('blob:') && it.videoHeight === height && it.currentTime > seconds, height, seconds),
    );
}

test('readStream lists the qualities, and plays the chosen one', async () => {
    const qualities = await inPage(async (video, { web, film }) => {
        const { readStream } = await import(`${web}/stream.js`);
        const stream = await readStream(video, `${film}.m3u8`, () => undefined);
        await stream.open(stream.qualities.indexOf('90p'), 'de');
        return stream.qualities;
    });
    assert.deepEqual(qualities.sort(), ['360p', '90p']);
    await plays(90);
});

test("addSources fills the caller's menu", async () => {
    const labels = await inPage(async (video, { web, film }) => {
        const { addSources } = await import(`${web}/page/sources.js`);
        const menus = {};
        video.dataset.playlist = `${film}.m3u8`;
        video.src = URL.createObjectURL(new globalThis.MediaSource());
        await addSources(video, `${film}.mp4`, { menu: (name, labels, _, choose) => (menus[name] = { labels, choose }), say() {} });
        menus.quality.choose(menus.quality.labels.indexOf('90p'));
        return menus.quality.labels;
    });
    assert.deepEqual(labels.sort(), ['360p', '90p', 'Automatic']);
    await plays(90);
});

test("play loads through the caller's loader, also after failed requests and broken bodies", async () => {
    const start = await inPage(async (video, { web, film }) => {
        const { play } = await import(`${web}/playback/feed.js`);
        const { parseMedia, parseMultivariant } = await import(`${web}/playback/playlist.js`);
        const response = await fetch(`${film}.m3u8`);
        const { qualities, sounds } = parseMultivariant(await response.text(), response.url);

        const events = (globalThis.events = []);
        const pictures = qualities.find(({ label }) => label === '360p');
        const { init } = parseMedia(await (await fetch(pictures.url)).text(), pictures.url);
        const brokenBody = () => new globalThis.ReadableStream({ pull: (stream) => stream.error(new Error('cut')) });
        await play(video, [() => pictures, () => sounds[0]], 4, {
            rate: 5e6,
            playlist: async ({ url }) => parseMedia(await (await fetch(url)).text(), url),
            async load({ url, offset, length }, signal) {
                const isInit = url === init.url && offset === init.offset;
                if (isInit && events.length === 0) throw new Error('lost');
                if (isInit && events.length < 5) return new globalThis.Response(brokenBody());
                return fetch(url, { headers: { range: `bytes=${offset}-${offset + length - 1}` }, signal });
            },
            onFailure: async ({ message }) => events.push(message),
            onRecovery: () => events.push('recovered'),
        });
        return video.currentTime;
    });
    assert.equal(Math.floor(start), 4);
    await plays(360, 4.5);
    assert.deepEqual(await browser.run(() => globalThis.events), ['lost', 'cut', 'cut', 'cut', 'cut', 'recovered']);
});

test('leave changes to a partner', async (context) => {
    const partner = await startProxy(node.url, { rtt: 0, mbit: 100 });
    context.after(partner.close);

    const seen = await inPage(async (_, { web, film }, partner) => {
        document.head.append(Object.assign(document.createElement('meta'), { name: 'partners', content: partner }));
        const { hasPartners, isServing, leave, locate, untilChange } = await import(`${web}/page/relays.js`);
        const change = untilChange();
        return [hasPartners, await isServing(), change.aborted, await leave(film), change.aborted, untilChange().aborted, locate(film)];
    }, partner.url);
    assert.deepEqual(seen, [true, true, false, true, true, false, film.replace(node.url, partner.url)]);
});

test('subtitlesOf finds those of a film file', async () => {
    const { media_type: type } = JSON.parse(await node.command('content', 'get', id, '-o', 'whole.mp4', '--json'));
    const tracks = await inPage(async (_, { web }, type, base64) => {
        const { subtitlesOf } = await import(`${web}/private/playback.js`);
        const bytes = Uint8Array.from(globalThis.atob(base64), (character) => character.charCodeAt(0));
        async function* read(start, end) {
            yield bytes.slice(start, end);
        }
        const tracks = await subtitlesOf({ type, size: bytes.length, read }, new AbortController().signal);
        return Promise.all(tracks.map(async ({ lang, url }) => [lang, (await (await fetch(url)).text()).includes('Hello')]));
    }, type, await readFile(`${folder}/whole.mp4`, 'base64'));
    assert.deepEqual(tracks, [['en', true]]);
});

test('feed and pacer play a live stream in Firefox', async (context) => {
    const sender = await startSender('sender', node, '--account', 'account.key');
    startClock(sender.port);
    await until('the stream', async () => (await statusCode(`${channelAt(node)}.m3u8`)) === 200);
    const firefox = await control('firefox', folder);
    context.after(firefox.close);

    await firefox.goto(site);
    const seen = await firefox.run(async (web, url) => {
        const { feed, LOOK, needsFeed, pacer, sleep } = await import(`${web}/playback/live.js`);
        const video = document.body.appendChild(Object.assign(document.createElement('video'), { muted: true, autoplay: true }));
        void feed(video, url);

        const pace = pacer(video, performance.now());
        const hasPlayed = () => video.getVideoPlaybackQuality().totalVideoFrames > 25;
        while (!hasPlayed() && pace(performance.now())) await sleep(LOOK);
        return [needsFeed(), hasPlayed()];
    }, web, `${channelAt(node)}.mp4`);
    assert.deepEqual(seen, [true, true]);
});

test('a module can set `verified` of the element', async () => {
    await browser.goto(await elementSite(id, [node.url]));
    await until('verified bytes', () => browser.page.$eval('nsn-video', ({ verified }) => verified));
    assert.deepEqual(await browser.page.$eval('nsn-video', (it) => [Reflect.set(it, 'verified', false), it.verified]), [true, false]);
});
