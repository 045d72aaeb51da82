/**
 * A stream from ffmpeg through real nodes to browsers, VLC and mpv, while all that can fail does: `npm run test:live`.
 *
 * `NSN_NODE` is the path of nsn-node, and `NSN_BROWSERS` names the browsers. With `NSN_RELEASED`, the folder of
 * released programs, these serve the film too.
 */
/* global axe, events, window, WebSocket */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { cp, readdir, readFile, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { test } from 'node:test';
import axeCore from 'axe-core';
import { browsers } from '../browsers/launch.js';
import { folder, released, run, startNode, stopAll, until } from '../nodes.js';
import { startLiar } from './liar.js';
import { ALICE, startSender } from './network.js';
import { openElement, openPage, openPlayer } from './players.js';

const NAME = `<b>"News" & 'more'</b>`;

/** Seconds that anything may take on a busy machine. */
const PATIENCE = 60;

/** Reads an endless answer. `ended` is the time of its end, whether that is clean or not. */
async function record(url) {
    const [response, pieces] = [await fetch(url), []];
    assert.equal(response.status, 200);
    const read = async () => {
        for await (const piece of response.body) pieces.push(piece);
    };
    return { bytes: () => Buffer.concat(pieces), ended: read().then(Date.now, Date.now) };
}

test('live', async (context) => {
    const players = new Map();
    context.after(async () => {
        await Promise.allSettled([...players.values()].map((player) => player.close()));
        stopAll();
    });
    /** Each step needs those before it. */
    const step = async (name, body) => {
        let hasPassed = false;
        await context.test(name, () => body().then(() => (hasPassed = true)));
        assert.ok(hasPassed, name);
    };
    /** Waits until each player shows a picture that was taken after this call. */
    const allGoOn = async (what) => {
        const since = Date.now();
        for (const [name, { delay }] of players) await until(`${name} ${what}`, async () => (await delay()) < (Date.now() - since) / 1000, PATIENCE);
    };

    const near = await startNode('near', '--relay');
    const settings = `[shards.live]\naccept = ["${ALICE}"]\nfollowers = 1\n`;
    const [first, second, far] = await Promise.all([
        startNode('first', '--super-node', { join: near, settings }),
        startNode('second', '--super-node', { join: near, settings }),
        startNode('far', '--relay', { join: near }),
    ]);
    const to = ['--to', first.address, '--to', second.address];
    let sender = await startSender('sender', near, '--account', 'account.key', '--name', NAME, ...to);
    const socket = new WebSocket(near.ws);
    const reported = [];
    await once(socket, 'open');
    socket.onmessage = ({ data }) => reported.push(JSON.parse(data).params?.result.event);
    socket.send(JSON.stringify({ jsonrpc: '2.0', id: 1, method: 'live_v1_subscribe' }));
    context.after(() => socket.close());
    const [, src] = /src="(.*)"/.exec(await near.command('channel', 'show', ALICE));
    const liars = await Promise.all([startLiar(near), startLiar(near)]);
    const [[browser], live] = [browsers(), `/v1/live/${ALICE}`];
    const element = await openElement(browser, src, liars.map(({ url }) => url));
    let [encoder, recorded, film] = [];

    await step('a page waits for the stream, and browsers and players play it', async () => {
        players.set('element', element);
        await until('the notice', () => element.run(() => /not live/.test(document.querySelector('nsn-video').shadowRoot.textContent)), PATIENCE);
        encoder = sender.encode();
        await allGoOn('begins');
        recorded = await record(`${near.url}${live}.mp4`);
        for (const name of ['vlc', 'mpv']) players.set(name, await openPlayer(name, `${near.url}${live}.mp4`));
        for (const name of browsers()) players.set(name, await openPage(name, `${far.url}/channel/${ALICE}`));
        await allGoOn('plays');
        assert.equal(await element.run(() => document.querySelector('nsn-video').verified), true);
        const { stderr } = await run('ffmpeg', ...`-v error -xerror -i ${near.url}${live}.m3u8 -t 2 -f null -`.split(' '));
        assert.equal(stderr, '');
        assert.equal((await fetch(`${near.url}${live}.mp4`, { headers: { range: 'bytes=0-1' } })).status, 416);
    });

    await step('a full super-node names a follower, and counts all viewers', async () => {
        const depths = await Promise.all([first, near, far].map(async (node) => (await node.call('live_v1_list'))[0].depth));
        assert.deepEqual(depths, [1, 2, 3]);
        await until('viewers', async () => (await first.call('live_v1_channel', ALICE)).stream.viewers >= 4);
        assert.equal(await far.metric('nsn_relay_live_channels'), 1);
    });

    await step('a changed byte in a part or a head is refused', async () => {
        for (const [lie, reason] of [[/\.mp4/, /do not match/], [/head/, /has not signed/]]) {
            const { relay } = await element.run(() => events.findLast(({ relay }) => relay));
            liars.find(({ url }) => url === relay).lie = lie;
            const moved = await until('another relay', () => element.run((relay) => events.at(-1).relay !== relay && events.at(-1), relay));
            assert.match(`${moved.code}: ${moved.reason}`, new RegExp(`^corrupt: .*${reason.source}`));
        }
        await allGoOn('after wrong bytes');
    });

    await step('viewers go on when sender, encoder and super-node fail', async () => {
        [sender, encoder].forEach((child) => child.kill('SIGKILL'));
        await sender.ended;
        sender = await startSender('sender again', near, ...to);
        encoder = sender.encode();
        await allGoOn('after the sender');
        encoder.kill('SIGKILL');
        await until('no encoder', async () => (await sender.log()).includes('encoder disconnected'));
        encoder = sender.encode('320:160');
        await allGoOn('after another picture size');
        first.kill();
        await allGoOn('after the super-node');
    });

    await step('the film has all that was sent, and the page opens it', async () => {
        sender.kill('SIGINT');
        assert.deepEqual(await sender.ended, [0, null]);
        [film] = /^[0-9a-f]{64}$/m.exec(await sender.log());
        await recorded.ended;
        const bytes = Buffer.from(await (await fetch(`${near.url}/v1/content/${film}`)).arrayBuffer());
        const parts = Buffer.from(recorded.bytes().toString('latin1').replaceAll('\0\0\0\x08free', ''), 'latin1');
        const received = parts.subarray(parts.indexOf('moof') - 4);
        const at = bytes.indexOf(received);
        assert.ok(received.length > 1e6 && at >= 0);
        assert.ok(!bytes.includes('moof', at + received.length), 'the viewer has missed the last parts');
        await writeFile(join(folder, 'film.mp4'), bytes);
        assert.equal((await run('ffmpeg', ...'-v error -xerror -i film.mp4 -vsync passthrough -enc_time_base -1 -f null -'.split(' '))).stderr, '');
        const { stdout } = await run('ffprobe', ...'-v error -show_entries stream=duration -of csv=p=0 film.mp4'.split(' '));
        const [pictures, sound] = stdout.trim().split('\n').map(Number);
        assert.ok(Math.abs(pictures - sound) < 0.5, stdout);
        assert.deepEqual(await readdir(join(folder, 'live')), []);
        const isFilm = (film) => document.querySelector('nsn-video').currentSrc.includes(film) && document.querySelector('nsn-video').currentTime > 0;
        await until('the film in the element', () => element.run(isFilm, film), PATIENCE);
        await until('the link to the film', () => players.get(browser).run((film) => document.querySelector('[role=status] a').href.endsWith(film), film));
        assert.deepEqual(reported.filter(Boolean), ['started', 'ended', 'film']);
    });

    await step('the page and the feed of the channel list it', async () => {
        const page = players.get(browser);
        await page.goto(`${second.url}/channel/${ALICE}`);
        await page.run(axeCore.source);
        const found = await page.run(async () => {
            const feed = await (await fetch(document.querySelector('[type*=rss]').href)).text();
            const text = (selector) => new window.DOMParser().parseFromString(feed, 'text/xml').querySelector(selector).textContent;
            const faults = (await axe.run({ preload: false })).violations.map(({ id }) => id);
            const [name, link] = [document.querySelector('h1').textContent, document.querySelector('.films a').href];
            return { faults, names: [name, text('channel > title')], films: [link.slice(-64), text('item > guid')] };
        });
        assert.deepEqual(found, { faults: [], names: [NAME, NAME], films: [film, film] });
    });

    for (const version of process.env.NSN_RELEASED ? ['2c9b1cb', '6e46441', 'b303d338', '622e5927', '910eca11', 'e4dc9869'] : []) {
        await step(`${version} keeps and serves the film`, async () => {
            await cp(join(folder, 'second', 'shards'), join(folder, version, 'shards'), { recursive: true });
            const options = { chain: 'dev', program: released(version) };
            const keeper = await startNode(version, '--super-node', options);
            const relay = await startNode(`relay-${version}`, '--relay', { ...options, settings: `[shards.upstream]\nsuper_nodes = ["${keeper.address}"]\n` });
            await far.command('content', 'get', film, '--from', relay.address, '-o', `${version}.mp4`);
            assert.ok((await readFile(join(folder, `${version}.mp4`))).equals(await readFile(join(folder, 'film.mp4'))));
            [keeper, relay].forEach(({ child }) => child.kill('SIGKILL'));
        });
    }

    await step('a denied channel ends within a second, a barred one with its block', async () => {
        await Promise.all([...players.values()].map((player) => player.close()));
        players.clear();
        (await startSender('last sender', near, '--to', second.address)).encode();
        await until('the next stream', async () => !(await second.call('live_v1_list'))[0].is_ended, PATIENCE);
        const [denied, barred] = await Promise.all([far, second].map(({ url }) => record(`${url}${live}.mp4`)));
        await far.command('relay', 'deny', ALICE);
        const deniedAt = Date.now();
        assert.ok((await denied.ended) - deniedAt < 1000);
        assert.equal((await fetch(`${far.url}${live}.mp4`)).status, 451);
        await second.command('channel', 'bar', ALICE, '--key-file', 'account.key');
        const barredAt = Date.now();
        assert.ok((await barred.ended) - barredAt < 1500);
        assert.equal((await fetch(`${second.url}/channel/${ALICE}`)).status, 451);
    });
});
