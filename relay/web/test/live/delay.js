/**
 * `web.live_delay`: time from the encoder's input to the screen in Chromium, Firefox, VLC and mpv, at the sender's
 * node and at a relay behind a line with a round trip of 50 ms and 1 % loss each way. The argument is the duration
 * in seconds. The readings go to the standard error.
 */
import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import { until } from '../pages/remote.js';
import { ALICE, startLine, startNode, startSender, stopAll } from './network.js';
import { openElement, openPage, openPlayer } from './players.js';

const SECONDS = Number(process.argv[2] ?? 1800);

/** Seconds between two readings, and that players get to reach their distance. */
const INTERVAL = 3;
const SETTLE = 15;

/** Share of the pictures that a browser may leave out. At a speed above 1, it leaves out some. */
const MAX_DROPPED = 0.05;

const players = [];
let hasFailed = true;
try {
    const node = await startNode('node', '--super-node', { chain: 'dev' });
    const line = await startLine(node, 25, 0.01);
    // With this policy, the relay ignores the direct address that the node advertises.
    const settings = `[overlay]\naddress_policy = "global"\n[shards.upstream]\nsuper_nodes = ["${line.address}"]\n`;
    const relay = await startNode('relay', '--relay', { join: { chainAddress: node.chainAddress }, chain: 'dev', settings });
    const sender = await startSender('sender', node, '--account', 'account.key');
    const [, src] = /src="(.*)"/.exec(await node.command('channel', 'show', ALICE));
    sender.encode();
    await until('the stream', async () => (await fetch(`${relay.url}/v1/live/${ALICE}/head`)).status === 200, 60);
    // Each browser has the node's own page at one place, and the verifying element at the other.
    for (const [place, target, name, open] of [
        ['node', 5, 'chromium', () => openPage('chromium', `${node.url}/channel/${ALICE}`)],
        ['node', 5, 'firefox', () => openElement('firefox', src, [node.url])],
        ['relay', 6, 'chromium', () => openElement('chromium', src, [relay.url])],
        ['relay', 6, 'firefox', () => openPage('firefox', `${relay.url}/channel/${ALICE}`)],
        ...['vlc', 'mpv'].flatMap((name) => [
            ['node', 5, name, () => openPlayer(name, `${node.url}/v1/live/${ALICE}.mp4`)],
            ['relay', 6, name, () => openPlayer(name, `${relay.url}/v1/live/${ALICE}.mp4`)],
        ]),
    ]) {
        const player = { bench: `web.live_delay.${place}.${name}`, target, delays: [], ...(await open()) };
        players.push(player);
        await until(player.bench, async () => (await player.delay()) < 30, 60);
    }
    await sleep(SETTLE * 1000);
    for (const end = Date.now() + SECONDS * 1000; Date.now() < end; await sleep(INTERVAL * 1000)) {
        for (const { delays, delay } of players) delays.push(Math.min(await delay(), 999));
        console.error(players.map(({ delays }) => delays.at(-1).toFixed(1)).join(' '));
    }
    assert.ok(line.received > (await relay.metric('nsn_relay_live_fetched_bytes_total')), 'the relay has avoided the line');
    for (const { bench, target, delays, dropped, sources } of players) {
        const sorted = delays.map((delay) => Number(delay.toFixed(1))).sort((one, other) => one - other);
        const detail = { median: sorted[sorted.length >> 1], late: sorted.filter((delay) => delay > target).length, readings: sorted.length };
        if (sources) Object.assign(detail, { dropped: await dropped(), reopened: sources.size - 1 });
        console.log(JSON.stringify({ bench, value: sorted.at(-1), unit: 's', better: 'lower', target, detail }));
        if (detail.late > 0 || detail.dropped > MAX_DROPPED) process.exitCode = 1;
    }
    hasFailed = false;
} finally {
    await Promise.allSettled(players.map((player) => player.close()));
    await stopAll(hasFailed);
}
