/**
 * `web.live_delay`: time from the encoder's input to the screen in Chromium, Firefox, VLC and mpv, at the sender's
 * node and at a relay behind a line with a round trip of 50 ms and 1 % loss each way. The argument is the duration
 * at each place in seconds. The readings go to the standard error.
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
const closePlayers = () => Promise.allSettled(players.splice(0).map((player) => player.close()));

/** Opens the players at a place, and prints their results. `target` is the longest delay allowed, in seconds. */
async function measure(place, url, target, openers) {
    await until('the stream', async () => (await fetch(`${url}/v1/live/${ALICE}/head`)).status === 200, 60);
    for (const [name, open] of Object.entries(openers)) {
        const player = { bench: `web.live_delay.${place}.${name}`, delays: [], ...(await open(name, url)) };
        players.push(player);
        await until(player.bench, async () => (await player.delay()) < 30, 60);
    }
    await sleep(SETTLE * 1000);
    for (const end = Date.now() + SECONDS * 1000; Date.now() < end; await sleep(INTERVAL * 1000)) {
        for (const { delays, delay } of players) delays.push(Math.min(await delay(), 999));
        console.error(players.map(({ delays }) => delays.at(-1).toFixed(1)).join(' '));
    }
    for (const { bench, delays, dropped, sources } of players) {
        const sorted = delays.map((delay) => Number(delay.toFixed(1))).sort((one, other) => one - other);
        const detail = { median: sorted[sorted.length >> 1], late: sorted.filter((delay) => delay > target).length, readings: sorted.length };
        if (sources) Object.assign(detail, { dropped: await dropped(), reopened: sources.size - 1 });
        console.log(JSON.stringify({ bench, value: sorted.at(-1), unit: 's', better: 'lower', target, detail }));
        if (detail.late > 0 || detail.dropped > MAX_DROPPED) process.exitCode = 1;
    }
    await closePlayers();
}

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
    // Each browser has the node's own page at one place, and the verifying element at the other.
    const page = (name, url) => openPage(name, `${url}/channel/${ALICE}`);
    const element = (name, url) => openElement(name, src, [url]);
    const file = (name, url) => openPlayer(name, `${url}/v1/live/${ALICE}.mp4`);
    // One place after the other: eight players take all of two cores, and fall behind for that reason.
    await measure('node', node.url, 5, { chromium: page, firefox: element, vlc: file, mpv: file });
    await measure('relay', relay.url, 6, { chromium: element, firefox: page, vlc: file, mpv: file });
    const fetched = await relay.metric('nsn_relay_live_fetched_bytes_total');
    assert.ok(line.received > fetched, 'the relay has avoided the line');
    hasFailed = false;
} finally {
    await closePlayers();
    await stopAll(hasFailed);
}
