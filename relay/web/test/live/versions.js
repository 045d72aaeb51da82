/**
 * Sender, super-node, relay and element of the last release among today's, with further qualities: `scripts/live.sh versions`.
 * `NSN_RELEASED` is the folder of released programs.
 */
/* global events */
import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { PROGRAM, released, run, startNode, stopAll, until } from '../nodes.js';
import { elementSite } from '../pages/sites.js';
import { loadPlaylist, tags } from './authoring.js';
import { PICTURE, startClock } from './clock.js';
import { Quality, sourceOf } from './heads.js';
import { allQualitiesAt, channelAt, keepFollowing, push, QUALITIES, SMALL, startLine, startSenderOf, statusAt, statusCode } from './network.js';
import { expectHeight, expectPlaying, openPage } from './players.js';
import { buildReleased, RELEASE, specification } from './released.js';

/**
 * @typedef {Awaited<ReturnType<typeof startNode>>} Node
 * @typedef {Awaited<ReturnType<typeof startSenderOf>>} Sender
 * @typedef {import('node:test').TestContext} Context
 */

const OLD = released(RELEASE);
assert.ok(OLD, 'NSN_RELEASED must name the folder of released programs');

/** Factor by which the bytes on a line differ between two runs, through acknowledgements and the timing of heads. */
const NOISE = 1.02;

const chain = await specification();
const oldElement = await buildReleased();
const node = await startNode('node', '--super-node', { settings: '[shards.live]\nfollowers = 2\nbytes_per_second = 100_000_000' });
const browser = await openPage('chromium', 'about:blank');
after(() => browser.close().finally(stopAll));

/** Starts a node for one test. @type {(context: Context, name: string, flags: string, options?: object) => Promise<Node>} */
async function addNode(context, name, flags, options = {}) {
    const added = await startNode(name, flags, { join: node, chain, ...options });
    context.after(() => added.kill());
    return added;
}

/** Starts a sender for one test. @type {(context: Context, program: string, name: string, ...options: string[]) => Promise<Sender>} */
async function addSender(context, program, name, ...options) {
    const sender = await startSenderOf(program, name, node, '--account', 'account.key', '--folder', name, ...options);
    context.after(() => sender.kill('SIGKILL'));
    return sender;
}

/** Ends a sender, and returns the id of its film. @type {(sender: Sender) => Promise<string | undefined>} */
async function end(sender) {
    sender.kill('SIGINT');
    assert.deepEqual(await sender.ended, [0, null]);
    return /^[0-9a-f]{64}$/m.exec(await sender.log())?.[0];
}

/** Waits until a node carries a running stream, and returns its depth. @type {(at: Node) => Promise<number>} */
async function follow(at) {
    keepFollowing(at);
    await until(`the stream at ${at.name}`, async () => (await statusAt(at)).is_ended === false);
    return (await statusAt(at)).depth;
}

/** @type {(at: Node, src: string, scripts?: import('../pages/sites.js').Scripts) => Promise<void>} */
async function playVerified(at, src, scripts) {
    await browser.goto(await elementSite(src, [at.url], scripts));
    await expectPlaying(browser);
    assert.equal(await browser.run(() => document.querySelector('nsn-video').verified), true);
    assert.deepEqual(await browser.run(() => events.filter(({ code }) => code)), []);
    await browser.goto('about:blank');
}

/** Checks that a relay offers the first quality alone, without a past. @type {(relay: Node) => Promise<void>} */
async function expectFirstQuality(relay) {
    await playVerified(relay, await sourceOf(node));

    const { stream, qualities } = await statusAt(relay);
    assert.deepEqual(qualities.map(({ is_available }) => is_available), [false, false]);
    assert.equal(tags((await loadPlaylist(`${channelAt(relay)}.m3u8`)).text, 'STREAM-INF').length, 1);
    for (const name of ['q1.mp4', 'q2/head', `${stream}/head?from=0`]) assert.equal(await statusCode(`${channelAt(relay)}/${name}`), 404, name);
}

test('a released relay and element play the first quality, and a relay below moves on', async (context) => {
    // The two places of the super-node go to a released relay, and to one that takes no followers.
    const [old, full, below] = await Promise.all([
        addNode(context, 'old relay', '--relay', { program: OLD }),
        addNode(context, 'full', '--relay', { settings: 'shards.live.followers = 0' }),
        addNode(context, 'below', '--relay'),
    ]);
    const sender = await addSender(context, PROGRAM, 'qualities', QUALITIES);
    startClock(sender.port);
    assert.deepEqual([await follow(full), await follow(old), await follow(below)], [2, 2, 3]);

    await expectFirstQuality(below);
    await playVerified(old, await sourceOf(node));

    await full.kill();
    await until('the other parent', async () => (await statusAt(below)).depth === 2);
    await allQualitiesAt(below);
    for (const quality of await Quality.allAt(below)) await quality.verifyParts(below, 0, 4);
    await playVerified(below, await sourceOf(node), oldElement);

    const film = await end(sender);
    await until('the film at the relay', async () => (await statusCode(`${old.url}/v1/content/${film}`)) === 200);
    await playVerified(old, film, oldElement);

    await browser.goto(`${old.url}/watch/${film}`);
    await browser.page.waitForSelector('select[name=quality] option');
    await browser.run(() => void Object.assign(document.querySelector('video'), { muted: true }).play());
    for (const { height } of [SMALL, PICTURE]) {
        await browser.page.select('select[name=quality]', `${height}p`);
        await expectHeight(browser, height);
    }
    await browser.goto('about:blank');
});

test('the stream of a released sender plays, and has a past', async (context) => {
    const relay = await addNode(context, 'relay', '--relay');
    const sender = await addSender(context, OLD, 'old sender');
    startClock(sender.port);
    await follow(node);
    await playVerified(node, await sourceOf(node));

    await follow(relay);
    const [only, ...further] = await Quality.allAt(relay);
    assert.deepEqual(further, []);
    await only.verifyParts(relay, 0, 4);
    assert.ok(await end(sender));
});

test('a released super-node carries and records the first quality', async (context) => {
    const [old, relay] = await Promise.all([addNode(context, 'old node', '--super-node', { program: OLD }), addNode(context, 'its relay', '--relay')]);
    const sender = await addSender(context, PROGRAM, 'new sender', QUALITIES, '--to', old.address);
    startClock(sender.port);
    await follow(relay);
    await expectFirstQuality(relay);

    const film = await end(sender);
    const { stdout } = await run('ffprobe', ...`-v error -select_streams v -show_entries stream=height -of csv=p=0 ${old.url}/v1/content/${film}`.split(' '));
    assert.equal(Number(stdout), PICTURE.height);
});

test('a sender without options sends no more than a released one', async (context) => {
    const seconds = 12;
    const rate = '-b:v 1M -maxrate 1M -bufsize 250k -x264-params nal-hrd=cbr';
    await run('ffmpeg', ...`-nostdin -v error -f lavfi -i testsrc2=s=160x90:r=30 -f lavfi -i sine -t ${seconds} -preset ultrafast -g 30 ${rate} show.mp4`.split(' '));

    const sent = [];
    for (const program of [OLD, PROGRAM]) {
        const line = await startLine(node, 0, 0);
        const sender = await addSender(context, program, `counted ${sent.length}`, '--to', line.address);
        await push(sender, 'show.mp4', seconds, 2);
        await end(sender);
        sent.push(line.sent);
    }
    context.diagnostic(`bytes before and now: ${sent.join(', ')}`);
    assert.ok(sent[1] < NOISE * sent[0]);
});
