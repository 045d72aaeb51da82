/** The qualities of a live stream in the channel's page and in the element: `scripts/live.sh qualities`. */
import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { browsers } from '../browsers/launch.js';
import { startNode, stopAll } from '../nodes.js';
import { startProxy } from '../pages/proxy.js';
import { elementSite, siteWith } from '../pages/sites.js';
import { startViewer } from '../pages/watching.js';
import { PICTURE } from './clock.js';
import { playsHeight, playsLive } from './expect.js';
import { sourceOf } from './heads.js';
import { bodyOf, expectRefusal, startLiar } from './liar.js';
import { ALICE, allQualitiesAt, QUALITIES, SMALL, startSender } from './network.js';

/** Rates of a line in Mbit/s: for the first quality, for the second, and for sound alone. */
const FAST = 20;
const HALF = 0.5;
const NARROW = 0.17;

after(stopAll);
const node = await startNode('node', '--super-node');
const sender = await startSender('sender', node, '--account', 'account.key', QUALITIES);
// Unlike the second quality, this encoder reorders its pictures.
sender.encode(`${PICTURE.width}:${PICTURE.height}`);
await allQualitiesAt(node);
const src = await sourceOf(node);

/** @type {(relay: string) => Promise<[player: string, url: string][]>} */
const playersAt = async (relay) => Object.entries({ page: `${relay}/channel/${ALICE}`, element: await elementSite(src, [relay]) });

/** Opens an element with the second quality at two liars. @param {import('node:test').TestContext} context */
async function openAtLiars(context) {
    const liars = await Promise.all([startLiar(node), startLiar(node)]);
    const viewer = await startViewer(context, browsers()[0]);
    await viewer.browser.goto(await siteWith(`src="${src}" relays="${liars.map(({ url }) => url).join(' ')}" quality="${SMALL.height}" autoplay muted`));
    await playsHeight(viewer, SMALL.height);
    return { viewer, liars };
}

for (const name of browsers()) {
    test(`a viewer chooses the quality in ${name}`, async (context) => {
        const viewer = await startViewer(context, name);
        for (const [player, url] of await playersAt(node.url)) {
            await viewer.browser.goto(url);
            const { source } = await playsHeight(viewer, PICTURE.height);
            await viewer.choose('quality', `${SMALL.height}p`);
            await playsHeight(viewer, SMALL.height);
            assert.equal((await playsLive(viewer, `the ${player}`)).source, source);

            await viewer.choose('quality', 'Sound only');
            // Firefox plays sound alone only with a sound card. Without one, the pictures have to return.
            if (name === 'firefox') await viewer.state('another source', (now) => now.source !== source && now.time > 0);
            else await playsHeight(viewer, 0);

            await viewer.choose('quality', 'Automatic');
            await playsHeight(viewer, PICTURE.height);
            await playsLive(viewer, `the ${player}`);
        }
    });
}

for (const player of ['page', 'element']) {
    test(`the quality of the ${player} follows the line, in one source while it has pictures`, async (context) => {
        const line = await startProxy(node.url, { rtt: 30, mbit: FAST });
        context.after(line.close);
        const viewer = await startViewer(context, browsers()[0]);
        const expect = (mbit, height) => {
            line.setRate(() => mbit);
            return playsHeight(viewer, height);
        };

        await viewer.browser.goto(new Map(await playersAt(line.url)).get(player));
        const { source } = await expect(FAST, PICTURE.height);
        assert.equal((await expect(HALF, SMALL.height)).source, source);
        // The heads that the element verifies would hardly fit beside the sound.
        if (player === 'page') assert.match((await expect(NARROW, 0)).notice, /connection/);

        await expect(FAST, PICTURE.height);
        assert.equal((await playsLive(viewer, `the ${player}`)).source === source, player === 'element');
    });
}

test('a missing quality is no fault of the relay, and plays again when it is back', async (context) => {
    const { viewer, liars } = await openAtLiars(context);
    const before = await viewer.look();
    assert.deepEqual(await viewer.browser.run(() => document.querySelector('nsn-video').qualities), [`${PICTURE.height}`, `${SMALL.height}`, 'sound']);

    for (const liar of liars) liar.replace = (path) => /\/q\d/.test(path) && 404;
    await playsHeight(viewer, PICTURE.height);
    for (const liar of liars) liar.replace = undefined;
    await playsHeight(viewer, SMALL.height);

    const { source, relay, leftFor } = await playsLive(viewer, 'the stream');
    assert.deepEqual([source, relay, leftFor], [before.source, before.relay, undefined]);
});

test('the element refuses what is wrong in a further quality, and goes on at another relay', async (context) => {
    const { viewer, liars } = await openAtLiars(context);
    const headOf = (other) => (path) => path.includes('/q1/head') && bodyOf(node.url + path.replace('/q1', other));
    const lies = [
        { lie: /q1\.mp4/, reason: /do not match/ },
        { lie: /q1\/head/, reason: /has not signed/ },
        { replace: headOf(''), reason: /has not signed/ },
        { replace: headOf('/q2'), reason: /has not signed/ },
    ];
    for (const lie of lies) {
        await expectRefusal(viewer, liars, lie);
        await playsHeight(viewer, SMALL.height);
    }

    // The first data of a response is its init segment.
    const wrongSound = { lie: /q2\.mp4/, reason: /do not match|invalid length/ };
    await expectRefusal(viewer, liars, wrongSound, () => viewer.browser.run(() => document.querySelector('nsn-video').setAttribute('quality', 'sound')));
    await playsHeight(viewer, 0);
    await expectRefusal(viewer, liars, wrongSound);
    const { verified, errors } = await playsHeight(viewer, 0);
    assert.deepEqual([verified, errors], [true, []]);
});
