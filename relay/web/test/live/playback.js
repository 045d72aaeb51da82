/**
 * A viewer of a live stream in the channel's page and in the element: `scripts/web.sh playback`.
 * `NSN_NODE` and `NSN_BROWSERS` are as for `main.js`. `NSN_RELEASED` adds a relay of 622e5927.
 */
import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { browsers } from '../browsers/launch.js';
import { PROGRAM, released, run, start, startNode, stopAll, until } from '../nodes.js';
import { startProxy } from '../pages/proxy.js';
import { elementSite, siteWith, siteWithoutBlobs } from '../pages/sites.js';
import { startViewer } from '../pages/watching.js';
import { startClock } from './clock.js';
import { delayOf, playsLive } from './expect.js';
import { ALICE, startSender } from './network.js';

/** @typedef {Awaited<ReturnType<typeof startViewer>>} Viewer */

/** Seconds by which a viewer falls behind. */
const BEHIND = 6;

/** Rates of a line. The stream has 1 Mbit/s. */
const FAST_MBIT = 20;
const SLOW_MBIT = 0.4;

/** Seconds after which the still screen comes again. */
const CYCLE = 8;

/** Options of ffmpeg for shows with few pictures. Browsers skip most of the sound of a still screen. */
const SPARSE_PICTURES = {
    'one picture a second': '-vf fps=1 -g 2',
    'a still screen of 5 s': `-vf select='lt(mod(t,${CYCLE}),${CYCLE - 5})' -g 20`,
};

// A released program has another chain by this name.
const chain = 'chain.json';
await run(PROGRAM, 'export-chain-spec', '--chain=dev-fast', '--raw', '--output', chain);
const node = await startNode('node', '--super-node', { chain });
after(stopAll);

const sender = await startSender('sender', node, '--account', 'account.key');
let encoder = startClock(sender.port);
const [, src] = /src="(.*)"/.exec(await node.command('channel', 'show', ALICE));

/** The addresses of the two players at a relay. @param {string} relay */
const playersAt = async (relay) => ({ page: `${relay}/channel/${ALICE}`, element: await elementSite(src, [relay]) });
const PLAYERS = await playersAt(node.url);

/** Ends the show, and begins one with these options of ffmpeg. @param {string} options */
async function nextShow(options) {
    const count = async (pattern) => (await sender.log()).match(pattern)?.length ?? 0;
    const shows = await until('a show', () => count(/^live$/gm));
    encoder.kill('SIGKILL');
    await until('no encoder', async () => (await count(/encoder disconnected/g)) === shows);
    sender.kill('SIGUSR1');
    await until('its film', async () => (await count(/^[0-9a-f]{64}$/gm)) === shows);

    const output = `-c:a aac -max_interleave_delta 100000 -flush_packets 1 -f flv rtmp://127.0.0.1:${sender.port}/live`;
    encoder = start('encoder', 'ffmpeg', `-v warning -re -f lavfi ${options} ${output}`.split(' '), { detached: true });
    await until('the next show', async () => (await count(/^live$/gm)) > shows);
}

/** Asserts that it plays on from `time` at normal speed, until the button leads back. @type {(viewer: Viewer, time: number) => Promise<void>} */
async function staysBehind(viewer, time) {
    const { browser, state } = viewer;
    await viewer.plays('the past');
    const speeds = new Set();
    const now = await state('two seconds of the past', (it) => speeds.add(it.speed) && it.time > time + 2);
    const delay = await delayOf(browser);
    assert.ok(delay > BEHIND, `it is only ${delay} s late`);
    assert.deepEqual([...speeds], [1]);
    assert.match(now.toLive, /[1-9]/);

    await viewer.returnToLive();
    await state('no button', ({ toLive }) => toLive === '');
    await playsLive(viewer, 'the stream after the button');
}

for (const name of browsers()) {
    test(name, async (context) => {
        const viewer = await startViewer(context, name);
        const { browser } = viewer;

        for (const [player, url] of Object.entries(PLAYERS)) {
            await context.test(`the ${player} plays live, and stays behind after a pause or a jump back`, async () => {
                await browser.goto(url);
                const { source, verified, relay } = await playsLive(viewer, 'the stream');
                assert.match(source, /^blob:/);
                if (player === 'element') assert.deepEqual([verified, relay], [true, node.url]);

                await viewer.pause();
                const paused = await viewer.look();
                await sleep(BEHIND * 1000);
                await viewer.play();
                await staysBehind(viewer, paused.time);

                const past = (await viewer.look()).time - BEHIND;
                await viewer.seek(past);
                await staysBehind(viewer, past);
                assert.equal((await viewer.look()).source, source);
            });
        }

        await context.test('the page has the keys and the full screen of a film', { skip: name !== 'chromium' }, async () => {
            await browser.goto(PLAYERS.page);
            const { muted } = await playsLive(viewer, 'the stream');
            await browser.press('m');
            await viewer.state('a change of the sound', (now) => now.muted !== muted);

            await browser.press('f');
            await until('the full screen', () => browser.run(() => document.querySelector('#fullscreen').textContent === 'Exit'));
            await browser.press('ArrowLeft');
            await browser.press('ArrowLeft');
            await viewer.state('the way back to live', ({ toLive }) => toLive !== '');
            await browser.press(' ');
            await viewer.state('a pause', ({ paused }) => paused);

            const isOnTop = (selector) => {
                const { x, y, width, height } = document.querySelector(selector).getBoundingClientRect();
                return document.elementFromPoint(x + width / 2, y + height / 2)?.matches(selector);
            };
            for (const control of ['.timeline input', '#to-live', '#fullscreen']) assert.ok(await browser.run(isOnTop, control), control);
            await browser.click('#fullscreen');
        });

        await context.test('an element without autoplay starts near live when it is played later', async () => {
            await browser.goto(await siteWith(`src="${src}" relays="${node.url}" muted`));
            await sleep(BEHIND * 1000);
            assert.equal((await viewer.look()).paused, true);

            await viewer.play();
            await playsLive(viewer, 'the stream');
        });

        await context.test('a site that forbids blob: plays the stream', async () => {
            await browser.goto(await siteWithoutBlobs(src, node.url));
            const { source, verified, errors } = await viewer.plays('the stream', 1);
            // An iPhone refuses the endless response, and its own player does not ask the worker.
            const isIphone = name === 'iphone';
            assert.deepEqual([source.includes('.m3u8'), verified, errors], [isIphone, !isIphone, []]);
        });
    });
}

const ON_IPHONE = { skip: !browsers().includes('iphone') };

test('an iPhone that is a little late plays on without halts', ON_IPHONE, async (context) => {
    const viewer = await startViewer(context, 'iphone');
    const { browser } = viewer;
    for (const [player, url] of Object.entries(PLAYERS)) {
        await browser.goto(url);
        await playsLive(viewer, `the ${player}`);

        // Two halts leave it behind by more than the pacer tolerates, and by less than a jump.
        for (const speed of [1.01, 1]) {
            await browser.run((speed) => (document.querySelector('nsn-video, video').playbackRate = speed), speed);
            await viewer.plays('the stream after a halt', 1);
        }
        await viewer.plays('the stream', CYCLE);
        assert.equal(await browser.run(() => globalThis.speedHalts), 2, player);
    }
});

test('without a media source, the browser gets the playlist', ON_IPHONE, async (context) => {
    const { browser, plays } = await startViewer(context, 'iphone-hls');
    for (const [player, url] of Object.entries(PLAYERS)) {
        await browser.goto(url);
        const { source, verified, errors } = await plays(`the ${player}`, 1);
        assert.ok(source.startsWith(`${node.url}/v1/live/${ALICE}.m3u8`), source);
        if (player === 'element') assert.deepEqual([verified, errors], [false, []]);
    }
});

test('without HLS either, viewer and site get a message', ON_IPHONE, async (context) => {
    const { browser, state } = await startViewer(context, 'iphone-files');
    const message = /cannot play live streams/;
    for (const [player, url] of Object.entries(PLAYERS)) {
        await browser.goto(url);
        const { errors } = await state(`the message of the ${player}`, ({ notice }) => message.test(notice));
        if (player === 'element') assert.deepEqual(errors.map(({ reason }) => message.test(reason)), [true]);
    }
});

test('the element plays at a relay of 622e5927', { skip: !released('622e5927') }, async (context) => {
    const old = await startNode('old', '--relay', { chain, join: node, program: released('622e5927') });
    context.after(() => old.kill());
    await until('the stream at that relay', async () => (await fetch(`${old.url}/v1/live/${ALICE}.m3u8`)).ok);

    const viewer = await startViewer(context, browsers()[0]);
    await viewer.browser.goto(await elementSite(src, [old.url]));
    await viewer.plays('the stream', 3);
    const { verified, relay } = await playsLive(viewer, 'the stream');
    assert.deepEqual([verified, relay], [true, old.url]);
});

test('a line that is too slow gets a message, until it recovers', async (context) => {
    const line = await startProxy(node.url, { rtt: 0, mbit: FAST_MBIT });
    context.after(line.close);
    const { browser, state, plays } = await startViewer(context, browsers()[0]);

    for (const [player, url] of Object.entries(await playersAt(line.url))) {
        await browser.goto(url);
        await plays(`the ${player}`);
        line.setRate(() => SLOW_MBIT);
        await state(`the message of the ${player}`, ({ notice }) => /too slow/.test(notice));
        line.setRate(() => FAST_MBIT);
        await plays(`the ${player} without a message`);
    }
});

for (const [title, options] of Object.entries(SPARSE_PICTURES)) {
    test(`a stream with ${title} keeps playing`, async (context) => {
        await nextShow(`-i testsrc2=s=160x90:r=10[out0];sine[out1] ${options} -vsync vfr -c:v libx264 -preset ultrafast -tune zerolatency`);

        for (const name of browsers()) {
            await context.test(`in ${name}`, async (context) => {
                const { browser, plays } = await startViewer(context, name);
                await browser.goto(PLAYERS.element);
                const first = await plays('its start');
                const last = await plays('the stream', CYCLE);
                assert.deepEqual([last.source, last.toLive, last.errors], [first.source, '', []]);
                assert.ok(last.buffered.at(-1).end < last.time + CYCLE, 'it falls behind');
            });
        }
    });
}

test('a stream of sound alone plays', async (context) => {
    await nextShow('-i sine');

    // Firefox plays sound alone only with a sound card.
    for (const name of browsers().filter((it) => it !== 'firefox')) {
        await context.test(`in ${name}`, async (context) => {
            const viewer = await startViewer(context, name);
            for (const [player, url] of Object.entries(PLAYERS)) {
                await viewer.browser.goto(url);
                const { height, errors } = await viewer.plays(`the ${player}`, 2);
                assert.deepEqual([height, errors], [0, []]);
            }
        });
    }
});
