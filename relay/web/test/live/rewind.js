/** Rewinding a live stream in the channel's page, its frame and the element: `scripts/live.sh rewind`. */
/* global axe, evictMedia, SourceBuffer */
import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import axeCore from 'axe-core';
import { browsers } from '../browsers/launch.js';
import { run, startNode, stopAll, until } from '../nodes.js';
import { startProxy } from '../pages/proxy.js';
import { siteWith } from '../pages/sites.js';
import { startViewer } from '../pages/watching.js';
import { PICTURE, startClock } from './clock.js';
import { playsHeight, playsLive } from './expect.js';
import { sourceOf } from './heads.js';
import { bodyOf, expectRefusal, startLiar } from './liar.js';
import { ALICE, allQualitiesAt, channelAt, push, QUALITIES, SMALL, startSender, statusAt } from './network.js';

/** @typedef {import('./expect.js').Viewer} Viewer */

/** Seconds of the show before it is live, and how much faster than real time they are sent. */
const OPENING = 80;
const SPEED = 5;

/** Seconds that a player may hold. */
const MAX_BUFFER = 75;

/** The slider of a page or of the element. */
const SLIDER = 'body >>> input[type=range]';

// Keyframes are 3 s apart, so that some heads begin between two of them.
const CLIP = `-f lavfi -i testsrc2=s=${PICTURE.width}x${PICTURE.height}:r=10 -f lavfi -i sine=r=48000 -t ${OPENING} -preset ultrafast -g 30 -aac_coder fast`;
await run('ffmpeg', ...`-nostdin -v error ${CLIP} -b:v 936k -maxrate 936k -bufsize 234k -x264-params nal-hrd=cbr opening.mp4`.split(' '));

after(stopAll);
const node = await startNode('node', '--super-node');
const relay = await startNode('relay', '--relay', { join: node });
const sender = await startSender('sender', node, '--account', 'account.key', QUALITIES);
await push(sender, 'opening.mp4', OPENING, SPEED);
await until('the end of the opening', async () => (await sender.log()).includes('encoder disconnected'));
startClock(sender.port);
const src = await sourceOf(node);

const headOfFirstStream = await bodyOf(`${channelAt(node)}/${(await statusAt(node)).stream}/head?at=0`);

/** Each player at a time of the show. @type {Record<string, (time: number, ...relays: { url: string }[]) => string | Promise<string>>} */
const PLAYERS = {
    page: (time, { url }) => `${url}/channel/${ALICE}?t=${time}`,
    frame: (time, { url }) => `${url}/embed/${ALICE}?t=${time}`,
    element: (time, ...relays) => siteWith(`src="${src}" relays="${relays.map(({ url }) => url).join(' ')}" start="${time}" autoplay muted`),
};

/** Asserts that it plays on from a time. @type {(viewer: Viewer, time: number) => ReturnType<Viewer['look']>} */
async function playsAt(viewer, time) {
    await viewer.state('a time', (now) => now.time > 0);
    const now = await viewer.plays(`the time ${time}`);
    assert.ok(now.time >= time && now.time < time + 3, `it is at ${now.time} s instead of ${time} s`);
    assert.deepEqual(now.errors, []);
    return now;
}

/** @type {(context: import('node:test').TestContext, player: string, time: number, ...relays: { url: string }[]) => Promise<Viewer>} */
async function open(context, player, time, ...relays) {
    const viewer = await startViewer(context, browsers()[0]);
    await viewer.browser.goto(await PLAYERS[player](time, ...relays));
    await playsAt(viewer, time);
    return viewer;
}

/** @type {(viewer: Viewer, speed: number) => Promise<void>} */
const setSpeed = ({ browser }, speed) => browser.run((to) => void (document.querySelector('nsn-video, video').playbackRate = to), speed);

for (const name of browsers()) {
    test(`a viewer goes to any time and back to live in ${name}`, async (context) => {
        const viewer = await startViewer(context, name);
        const { browser } = viewer;
        for (const player of ['page', 'element']) {
            await browser.goto(await PLAYERS[player](0, relay));
            const { source } = await playsAt(viewer, 0);
            await viewer.state('the button', ({ toLive }) => /\d:\d\d behind/.test(toLive));

            for (const time of [65.5, 34]) {
                await viewer.seek(time);
                await playsAt(viewer, time);
            }
            if (name === 'iphone') {
                await viewer.state('a buffer', ({ buffered }) => buffered.at(-1).end > 50);
                await browser.run(() => evictMedia(42, 45));
                await viewer.state('what was evicted', ({ buffered }) => buffered[0]?.start < 42 && buffered[0].end > 45);
            }
            await viewer.returnToLive();
            await viewer.state('the present', ({ time }) => time > OPENING);
            await playsLive(viewer, 'the stream after the button');

            await browser.page.focus(SLIDER);
            for (const key of ['Home', 'ArrowRight']) await browser.press(key);
            await playsAt(viewer, 5);
            await browser.click(SLIDER);
            await viewer.state('the middle', ({ time, seeking, toLive }) => !seeking && time > 0.4 * OPENING && toLive);

            await browser.press('End');
            await viewer.state('the present', ({ toLive, seeking }) => !toLive && !seeking);
            assert.equal((await playsLive(viewer, 'the end of the slider')).source, source);
            if (player === 'element') continue;

            await browser.run(axeCore.source);
            assert.deepEqual(await browser.run(async () => (await axe.run({ preload: false })).violations.map(({ id }) => id)), []);
        }
    });
}

test('a fast viewer skips a gap, keeps a bounded buffer, and joins the endless response', async (context) => {
    const liar = await startLiar(relay);
    // Without the parts from 16 to 29.
    liar.replace = async (path) => path.endsWith('head?from=16') && (await bodyOf(relay.url + path)).fill(30, 0, 1);
    const viewer = await open(context, 'element', 0, liar);
    await viewer.state('the gap', ({ buffered }) => buffered.length === 2);

    await setSpeed(viewer, 12);
    let longest = 0;
    await viewer.state('live', ({ buffered, toLive, time }) => {
        longest = Math.max(longest, buffered.at(-1).end - buffered[0].start);
        return time > OPENING && toLive === '';
    });
    assert.ok(longest < MAX_BUFFER, `it holds ${longest} s`);
    const { buffered, speed } = await playsLive(viewer, 'the stream');
    assert.deepEqual([buffered.length, Math.round(speed), liar.paths.filter((path) => path.includes('.mp4?stream')).length], [1, 1, 1]);
});

test('the quality adapts in the past, and sound alone keeps the time', async (context) => {
    const line = await startProxy(relay.url, { rtt: 30, mbit: 0.5 });
    context.after(line.close);
    const viewer = await open(context, 'element', 3, line);
    await playsHeight(viewer, SMALL.height);

    await viewer.choose('quality', 'Sound only');
    const { time } = await playsHeight(viewer, 0);
    assert.ok(time > 3 && time < 15, `it is at ${time} s`);

    line.setRate(() => 20);
    await viewer.choose('quality', 'Automatic');
    await playsHeight(viewer, SMALL.height);
    await setSpeed(viewer, 4);
    assert.match((await playsHeight(viewer, PICTURE.height)).toLive, /behind/);
});

test('a jump back holds if a part arrives before its event', async (context) => {
    const viewer = await open(context, 'page', 50, relay);
    await viewer.browser.run(() => {
        const video = document.querySelector('video');
        const { appendBuffer } = SourceBuffer.prototype;
        SourceBuffer.prototype.appendBuffer = function (bytes) {
            SourceBuffer.prototype.appendBuffer = appendBuffer;
            this.addEventListener('update', () => (video.currentTime = 5), { once: true });
            this.appendBuffer(bytes);
        };
    });

    await viewer.state('the earlier time', ({ time, seeking }) => time < 40 && !seeking);
    await playsAt(viewer, 5);
});

test('the element refuses a wrong past, and goes on at another relay', async (context) => {
    const liars = await Promise.all([startLiar(relay), startLiar(relay)]);
    const viewer = await open(context, 'element', 0, ...liars);
    const lies = [
        { lie: /\d-\d+\.mp4/, reason: /do not match/ },
        { lie: /head\?at=\d{1,6}$/, reason: /has not signed/ },
        { replace: (path) => path.includes('head?at') && bodyOf(relay.url + path.replace(ALICE, `${ALICE}/q1`)), reason: /has not signed/ },
        { replace: (path) => path.endsWith('.mp4') && 503, reason: /503/ },
    ];
    for (const [index, lie] of lies.entries()) {
        const time = index % 2 === 0 ? 50 : 5;
        await expectRefusal(viewer, liars, lie, () => viewer.seek(time));
        await playsAt(viewer, time);
    }

    await expectRefusal(viewer, liars, { lie: /q1.*init/, reason: /do not match/ }, () => viewer.choose('quality', `${SMALL.height}p`));
    assert.equal((await playsHeight(viewer, SMALL.height)).verified, true);
});

test('a viewer in the past keeps time and quality when its relay is drained', async (context) => {
    const relays = await Promise.all(['one', 'other'].map((name) => startNode(name, '--relay', { join: node })));
    context.after(() => Promise.all(relays.map((each) => each.kill())));
    await Promise.all(relays.map((each) => allQualitiesAt(each)));

    const viewer = await open(context, 'element', 0, ...relays);
    await viewer.choose('quality', `${SMALL.height}p`);
    const before = await playsHeight(viewer, SMALL.height);
    await relays.find(({ url }) => url === before.relay).command('relay', 'drain');

    await viewer.seek(50);
    assert.notEqual((await playsAt(viewer, 50)).relay, before.relay);
    assert.equal((await playsHeight(viewer, SMALL.height)).verified, true);
});

test('a start beyond the end is live, and a short jump back stays behind', async (context) => {
    const viewer = await startViewer(context, browsers()[0]);
    await viewer.browser.goto(await PLAYERS.element(3600, relay));
    await viewer.state('a time of the show', ({ time }) => time > OPENING && time < 3600);
    const { buffered } = await playsLive(viewer, 'the stream');

    await viewer.seek(buffered[0].start - 3);
    await playsAt(viewer, buffered[0].start - 3);
    assert.match((await viewer.plays('the past', 2)).toLive, /behind/);
});

test('without a past, a viewer gets the live stream and no slider', async (context) => {
    const liar = Object.assign(await startLiar(relay), { replace: (path) => /\/\d+\/head/.test(path) && 404 });
    const viewer = await startViewer(context, browsers()[0]);
    await viewer.browser.goto(await PLAYERS.element(0, liar));
    await playsLive(viewer, 'the stream');
    assert.equal(await viewer.browser.page.$eval(SLIDER, (slider) => slider.offsetWidth), 0);
});

test('at the end, viewers who are behind go on in the film', async (context) => {
    const viewers = [];
    for (const [player, isPaused] of [['page', true], ['element', true], ['frame', false], ['element', false]]) {
        const viewer = await open(context, player, 20, relay);
        if (isPaused) await viewer.pause();
        viewers.push({ viewer, before: await viewer.look(), since: Date.now() });
    }

    sender.kill('SIGINT');
    await sender.ended;
    for (const { viewer, before, since } of viewers) {
        const { time, paused } = await viewer.state('the film', (now) => now.source !== before.source && now.duration > OPENING && now.time > 1);
        const passed = before.paused ? 0 : (Date.now() - since) / 1000;
        assert.ok(time > before.time + passed / 2 - 0.1 && time < before.time + passed + 0.5, `${before.time} s became ${time} s in ${passed} s`);
        assert.equal(paused, before.paused);

        await viewer.play();
        assert.equal((await playsAt(viewer, time)).toLive, '');
    }
});

test('in the next show', async (context) => {
    sender.kill('SIGINT');
    await sender.ended;
    const next = await startSender('next sender', node, '--qualities', 'sound');
    await push(next, 'opening.mp4', 6, SPEED);
    await allQualitiesAt(relay);
    const liars = await Promise.all([startLiar(node), startLiar(node)]);
    const page = await startViewer(context, browsers()[0]);

    await context.test('a pause that outlasts the buffer resumes in place', async () => {
        await page.browser.goto(`${relay.url}/channel/${ALICE}`);
        await page.plays('the stream');
        await page.pause();
        const before = await page.look();
        await push(next, 'opening.mp4', 1.5 * OPENING, 2 * SPEED);
        const { end } = (await page.look()).buffered.at(-1);
        assert.ok(end < MAX_BUFFER, `it holds ${end} s`);

        await page.play();
        await playsAt(page, before.time);
        await page.seek(end - 1);
        const { source, buffered, toLive } = await page.plays('what it had not loaded', 2);
        assert.deepEqual([source, buffered.length, /behind/.test(toLive)], [before.source, 1, true]);
    });

    const element = await open(context, 'element', 50, ...liars);
    await context.test('a head of the earlier stream is refused', async () => {
        const lie = { replace: (path) => path.endsWith('head?at=0') && headOfFirstStream, reason: /another stream/ };
        await expectRefusal(element, liars, lie, () => element.seek(0));
        await playsAt(element, 0);
    });

    await context.test('a denied or barred channel stops a viewer in the past', async () => {
        const stops = (viewer) => until('an empty player', async () => (await viewer.look()).buffered.length === 0, 6);
        await relay.command('relay', 'deny', ALICE);
        await stops(page);

        await element.pause();
        await node.command('channel', 'bar', ALICE, '--key-file', 'account.key');
        await stops(element);
        assert.match((await element.look()).errors[0].reason, /451/);
    });
});
