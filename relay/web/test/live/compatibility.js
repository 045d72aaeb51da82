/**
 * Other players and the released element play a stream and its recording: `scripts/live.sh compatibility`.
 * `NSN_REPOSITORY` is the checkout with the history, if this file is a copy.
 */
/* global events */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { build } from 'esbuild';
import { folder, run, startNode, stopAll, until } from '../nodes.js';
import { elementSite, LIBRARIES, librarySite } from '../pages/sites.js';
import { PICTURE, startClock } from './clock.js';
import { ALICE, startSender } from './network.js';
import { openPage, openPlayer } from './players.js';

/** @typedef {import('./players.js').Player} Player */

const RELEASE = '622e5927';
const REPOSITORY = process.env.NSN_REPOSITORY ?? join(import.meta.dirname, '../../../..');

/** Seconds that each player must show, which is several parts and segments, and the longest step that is no jump. */
const PLAYED = 5;
const MAX_STEP = 1;

/** Ms between two looks at the picture, and that the show lasts at least. */
const INTERVAL = 200;
const SHORTEST_SHOW = 30_000;

/** Builds the element and the service worker of `RELEASE`. @type {() => Promise<import('../pages/sites.js').Scripts>} */
async function buildReleased() {
    await run('git', '-C', REPOSITORY, 'archive', '-o', join(folder, 'released.tar'), `${RELEASE}:relay/web`);
    await run('tar', 'xf', 'released.tar', 'src', 'package.json', 'tsconfig.json');

    const scripts = { 'nsn-video.js': join(folder, 'nsn-video.js'), 'sw.js': join(folder, 'sw.js') };
    const common = { absWorkingDir: folder, bundle: true, minify: true, target: 'es2022' };
    await build({ ...common, entryPoints: ['src/index.ts'], format: 'esm', outfile: scripts['nsn-video.js'], external: ['./nsn-private.js'] });
    await build({ ...common, entryPoints: ['src/worker.ts'], format: 'iife', outfile: scripts['sw.js'] });
    return scripts;
}

/** Waits until the clock in a player's picture has advanced by `PLAYED`, without counting jumps. @type {(player: Player) => Promise<void>} */
async function expectPlaying(player) {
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
}

const released = await buildReleased();
const node = await startNode('node', '--super-node');
const sender = await startSender('sender', node, '--account', 'account.key');
const browser = await openPage('chromium', 'about:blank');
after(() => browser.close().finally(stopAll));

startClock(sender.port);
await until('the stream', async () => (await fetch(`${node.url}/v1/live/${ALICE}.m3u8`)).ok);
const longEnough = sleep(SHORTEST_SHOW);

/**
 * Tests all players. `url` lacks the extension, and `src` is for the element.
 * @type {(context: import('node:test').TestContext, url: string, src: string) => Promise<void>}
 */
async function playInAll(context, url, src) {
    // A site that is updated has the new worker while pages with the old element are open.
    const elements = { 'its worker': released, "today's worker": { 'nsn-video.js': released['nsn-video.js'] } };
    for (const [worker, scripts] of Object.entries(elements)) {
        await context.test(`the element of ${RELEASE} with ${worker}`, async () => {
            await browser.goto(await elementSite(src, [node.url], scripts));
            await expectPlaying(browser);
            assert.equal(await browser.run(() => document.querySelector('nsn-video').verified), true);
            assert.deepEqual(await browser.run(() => events.filter(({ code }) => code)), []);
        });
    }

    assert.match((await fetch(`${url}.m3u8`, { method: 'HEAD' })).headers.get('content-type'), /mpegurl/);
    for (const name of Object.keys(LIBRARIES)) {
        await context.test(name, async () => {
            await browser.goto(await librarySite(name, `${url}.m3u8`));
            await expectPlaying(browser);
        });
    }
    await browser.goto('about:blank');

    const programs = ['vlc', 'mpv'].flatMap((name) => ['mp4', 'm3u8'].map((extension) => ({ name, extension })));
    const play = ({ name, extension }) =>
        context.test(`${name} with .${extension}`, async () => {
            const player = await openPlayer(name, `${url}.${extension}`, PICTURE);
            await expectPlaying(player).finally(player.close);
        });
    await Promise.all(programs.map(play));
}

test('a stream plays', { concurrency: true }, async (context) => {
    const [, channel] = /src="(.*)"/.exec(await node.command('channel', 'show', ALICE));
    await playInAll(context, `${node.url}/v1/live/${ALICE}`, channel);
});

test('its recording plays', { concurrency: true }, async (context) => {
    await longEnough;
    sender.kill('SIGINT');
    assert.deepEqual(await sender.ended, [0, null]);

    const [film] = /^[0-9a-f]{64}$/m.exec(await sender.log());
    await playInAll(context, `${node.url}/v1/content/${film}`, film);
});
