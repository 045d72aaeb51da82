/** One stream from ffmpeg through a super-node and a relay to Chromium and an imitated iPhone, and its film: `scripts/live.sh short`. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { run, startNode, stopAll, until } from '../nodes.js';
import { ALICE, startSender } from './network.js';
import { openElement } from './players.js';

/** Pictures that a player must decode to count as playing. */
const PICTURES = 50;

/** Runs in the page: what its player does. */
function look() {
    const element = document.querySelector('nsn-video');
    const video = element?.video ?? document.querySelector('video');
    const pictures = video.getVideoPlaybackQuality().totalVideoFrames;
    return { pictures, source: video.currentSrc, verified: element?.verified };
}

/** @type {(browser: Awaited<ReturnType<typeof openElement>>, what: string, source?: string) => Promise<ReturnType<typeof look>>} */
const plays = (browser, what, source = '') =>
    until(what, async () => {
        const seen = await browser.run(look);
        return seen.pictures >= PICTURES && seen.source.includes(source) && seen;
    });

test('a stream plays at a relay, and becomes a film', async (context) => {
    context.after(stopAll);

    const origin = await startNode('origin', '--super-node', { settings: `shards.live.accept = ["${ALICE}"]` });
    const relay = await startNode('relay', '--relay', { join: origin });
    const sender = await startSender('sender', origin, '--account', 'account.key', '--to', origin.address);
    const [, src] = /src="(.*)"/.exec(await origin.command('channel', 'show', ALICE));
    sender.encode();

    const browser = await openElement('chromium', src, [relay.url]);
    context.after(() => browser.close());
    const site = browser.page.url();
    assert.equal((await plays(browser, 'the stream in the element')).verified, true);

    await browser.goto(`${relay.url}/channel/${ALICE}`);
    await plays(browser, 'the stream in the page');
    const playlist = `${relay.url}/v1/live/${ALICE}.m3u8`;
    assert.equal((await run('ffmpeg', ...`-v error -xerror -i ${playlist} -t 2 -f null -`.split(' '))).stderr, '');

    await browser.goto(site);
    const iphone = await openElement('iphone', src, [relay.url]);
    context.after(() => iphone.close());
    const viewers = { Chromium: browser, 'the iPhone': iphone };
    for (const [name, viewer] of Object.entries(viewers)) {
        assert.equal((await plays(viewer, `the stream in ${name}`)).verified, true);
    }
    assert.equal(await iphone.run(() => globalThis.speedHalts), 0);

    sender.kill('SIGINT');
    assert.deepEqual(await sender.ended, [0, null]);
    const [film] = /^[0-9a-f]{64}$/m.exec(await sender.log());
    for (const [name, viewer] of Object.entries(viewers)) {
        assert.equal((await plays(viewer, `the film in ${name}`, film)).verified, true);
    }
});
