/** Further qualities at a relay whose line to the super-node is lossy or slow: `scripts/live.sh relay-line`. */
import assert from 'node:assert/strict';
import { WritableStream } from 'node:stream/web';
import { after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { startNode, stopAll } from '../nodes.js';
import { median } from '../pages/results.js';
import { startClock } from './clock.js';
import { Quality } from './heads.js';
import { allQualitiesAt, channelAt, QUALITIES, startLine, startSender, statusAt } from './network.js';

/** Mbit/s that suffice for the first quality, but not for all. */
const SLOW = 1.25;

/** Mbit/s that suffice for all qualities, and that viewers who rewind fill. */
const SHARED = 3;

/** Number of old parts that each of these viewers reads. */
const OLD_PARTS = 12;

/** Number of looks at a relay, and ms between two. */
const LOOKS = 120;
const INTERVAL = 250;

/**
 * Ms that the first quality may take to a relay. On the slow line, the others keep the queue full, which delays it: see the
 * limits in docs/design/live.md.
 */
const MAX_DELAY = { lossy: 1200, slow: 2500 };

after(stopAll);
const node = await startNode('node', '--super-node');
const sender = await startSender('sender', node, '--account', 'account.key', QUALITIES);
startClock(sender.port);

/** Starts a relay behind a round trip of 50 ms. @param {string} name @param {number} loss */
async function startRelay(name, loss) {
    const line = await startLine(node, 25, loss);
    // With this policy, the relay ignores the direct address that the node advertises.
    const settings = `[overlay]\naddress_policy = "global"\n[shards.upstream]\nsuper_nodes = ["${line.address}"]\n`;
    const relay = await startNode(name, '--relay', { join: { chainAddress: node.chainAddress }, settings });
    await allQualitiesAt(relay);
    return Object.assign(relay, { line });
}

/**
 * The median and the longest delay of the first quality, and the share of the time in which each further one is offered.
 * @type {(context: import('node:test').TestContext, relay: { url: string }) => Promise<{ delay: number, longest: number, shares: number[] }>}
 */
async function observe(context, relay) {
    // An endless response ends at a missed part.
    let hasEnded = false;
    const onEnd = () => (hasEnded = true);
    (await fetch(`${channelAt(relay)}.mp4`)).body.pipeTo(new WritableStream()).then(onEnd, onEnd);

    const statuses = [];
    while (statuses.push(await statusAt(relay)) < LOOKS) await sleep(INTERVAL);
    assert.ok(!hasEnded, 'the first quality has missed a part');

    const delays = statuses.map(({ delay_ms }) => delay_ms);
    const shares = statuses[0].qualities.map((_, index) => statuses.filter(({ qualities }) => qualities[index].is_available).length / LOOKS);
    const figures = { delay: median(delays), longest: Math.max(...delays), shares };
    context.diagnostic(JSON.stringify(figures));
    return figures;
}

test('the line of a relay', { concurrency: true }, (context) =>
    Promise.all([
        context.test('carries all qualities with a loss of 1 %', async (context) => {
            const { delay, shares } = await observe(context, await startRelay('lossy', 0.01));
            assert.ok(delay < MAX_DELAY.lossy);
            assert.ok(Math.min(...shares) > 0.9);
        }),
        context.test('keeps the first quality complete while it is slow, and gets the others back', async (context) => {
            const relay = await startRelay('slow', 0);
            relay.line.mbit = SLOW;
            const { delay, shares } = await observe(context, relay);
            assert.ok(delay < MAX_DELAY.slow);
            assert.ok(Math.min(...shares) < 1, 'the line has carried all qualities');

            relay.line.mbit = Infinity;
            await allQualitiesAt(relay);
        }),
    ]),
);

test('viewers who rewind over a lossy line leave room for all live qualities', async (context) => {
    const relay = await startRelay('rewinding', 0.01);
    relay.line.mbit = SHARED;
    const [first] = await Quality.allAt(relay);

    const viewers = [0, 1, 2, 3].map((index) => first.verifyParts(relay, index * OLD_PARTS, (index + 1) * OLD_PARTS));
    const [{ delay, shares }] = await Promise.all([observe(context, relay), ...viewers]);
    assert.ok(delay < MAX_DELAY.slow);
    assert.ok(Math.min(...shares) > 0.9);
});
