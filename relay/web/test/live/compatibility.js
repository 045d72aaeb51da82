/** Other players and the released element play a stream and its recording: `scripts/live.sh compatibility`. */
/* global events */
import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { startNode, stopAll, until } from '../nodes.js';
import { elementSite, LIBRARIES, librarySite } from '../pages/sites.js';
import { PICTURE, startClock } from './clock.js';
import { ALICE, startSender } from './network.js';
import { expectPlaying, openPage, openPlayer } from './players.js';
import { buildReleased, RELEASE } from './released.js';

/** Ms that the show lasts at least. */
const SHORTEST_SHOW = 30_000;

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
