/** A stream over HTTP without a browser, and Apple's rules for all HLS of a node: `scripts/live.sh hls`. */
import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { makeParts } from '../browsers/media.js';
import { folder, released, startNode, stopAll, until } from '../nodes.js';
import { loadPlaylist, tags, unmetRules } from './authoring.js';
import { startClock } from './clock.js';
import { ALICE, startSender } from './network.js';
import { specification } from './released.js';

const BOX_HEADER = 8;

/** Position of the sequence number in `moof`. */
const SEQUENCE_NUMBER = 20;

const RELEASED = released('622e5927');

after(stopAll);
const node = await startNode('node', '--super-node');
const sender = await startSender('sender', node, '--account', 'account.key', '--title', 'News');
const encoder = startClock(sender.port);
const channel = `${node.url}/v1/live/${ALICE}`;

/** @type {(url?: string) => Promise<{ stream: number, title: string, viewers: number }>} */
const status = async (url = channel) => (await fetch(`${url}.json`)).json();
const stream = `${channel}/${(await until('the stream', status)).stream}`;

/** The next part: its number, its segment, and its index in that. @type {(query?: string) => Promise<Record<string, number>>} */
async function nextPart(query = '') {
    const { text } = await loadPlaylist(`${stream}/live.m3u8?${query}`);
    const segments = text.split('#EXTINF');
    return {
        number: parseInt(tags(text, 'PRELOAD-HINT')[0].URI),
        segment: Number(/MEDIA-SEQUENCE:(\d+)/.exec(text)[1]) + segments.length - 1,
        index: tags(segments.at(-1), 'PART').length,
    };
}

/** @type {(response: Response) => AsyncGenerator<Buffer>} */
async function* boxesOf(response) {
    let bytes = Buffer.alloc(0);
    for await (const piece of response.body) {
        bytes = Buffer.concat([bytes, piece]);
        while (bytes.length >= BOX_HEADER && bytes.length >= bytes.readUInt32BE()) {
            yield bytes.subarray(0, bytes.readUInt32BE());
            bytes = bytes.subarray(bytes.readUInt32BE());
        }
    }
}

/** Checks the start of the endless response, and returns the number of its first part. @type {(query: string) => Promise<number>} */
async function firstPart(query) {
    const types = ['ftyp', 'moov', 'free', 'moof', 'mdat', 'moof', 'mdat'];
    const response = await fetch(`${channel}.mp4?${query}`);
    const boxes = [];
    for await (const box of boxesOf(response)) if (boxes.push(box) === types.length) break;
    assert.deepEqual(boxes.map((box) => box.toString('latin1', 4, BOX_HEADER)), types);

    const first = Number(response.headers.get('nsn-first-part'));
    const moofs = boxes.filter((_, index) => types[index] === 'moof');
    assert.deepEqual(moofs.map((box) => box.readUInt32BE(SEQUENCE_NUMBER)), [first + 1, first + 2]);

    const parts = await (await fetch(`${stream}/${first}-${first + 1}.mp4`)).arrayBuffer();
    assert.ok(Buffer.concat(boxes.slice(types.indexOf('moof'))).equals(Buffer.from(parts)));
    return first;
}

test('the sender advises zerolatency', async () => {
    assert.match(await sender.log(), /OBS.*ffmpeg: -tune zerolatency/);
});

test('each player counts once, and requests for heads do not count', async () => {
    const waiting = fetch(`${channel}/head?after=${Number.MAX_SAFE_INTEGER}`);
    const endless = await fetch(`${channel}.mp4`);
    assert.equal((await status()).viewers, 1);

    const poll = async (name, agent) => (await fetch(`${stream}/${name}`, { headers: { 'user-agent': agent } })).arrayBuffer();
    await Promise.all([poll('live.m3u8', 'HLS'), poll('0-1.mp4', 'HLS'), poll('0-0.mp4', 'element'), poll('1-1.mp4', 'element')]);
    assert.equal((await status()).viewers, 3);

    await endless.body.cancel();
    assert.equal((await waiting).status, 204);
    await until('no viewers', async () => (await status()).viewers === 0);
});

test('the endless response begins at a part that is held or due', async () => {
    const { number } = await nextPart();
    const wanted = [number - 9, number - 8, number + 2];
    assert.deepEqual(await Promise.all(wanted.map((from) => firstPart(`x=1&from=${from}`))), wanted);

    const others = await Promise.all(['', 'from=x', 'from=-1', `from=${number + 1000}`].map(firstPart));
    const next = await nextPart();
    assert.ok(others.every((first) => first >= number && first < next.number), String(others));
    assert.equal((await fetch(`${node.url}/v1/live/${ALICE}.mp4?from=${number}&stream=1`)).status, 404);
});

test('a reload and the hinted part wait for that part', async () => {
    const { number, segment, index } = await nextPart();
    const hinted = fetch(`${stream}/${number}-${number}.mp4`);
    assert.ok((await nextPart(`_HLS_msn=${segment}&_HLS_part=${index}`)).number > number);
    assert.equal(Buffer.from(await (await hinted).arrayBuffer()).readUInt32BE(SEQUENCE_NUMBER), number + 1);
    assert.ok((await nextPart(`_HLS_msn=${segment + 1}`)).segment > segment + 1);

    for (const query of ['_HLS_part=0', '_HLS_msn=x', `_HLS_msn=${segment + 100}`]) {
        assert.equal((await fetch(`${stream}/live.m3u8?${query}`)).status, 400, query);
    }
});

test('the playlist has a form without parts', async () => {
    const { text } = await loadPlaylist(`${stream}/live.m3u8?parts=0`);
    assert.match(text, /#EXTINF/);
    assert.doesNotMatch(text, /PART/);
});

test("a stream meets Apple's rules, except the documented ones", async () => {
    assert.deepEqual(await unmetRules(`${channel}.m3u8`), new Set(['6.1', '9.9', '10.1']));
});

test('a released relay reads the show', { skip: !RELEASED }, async () => {
    const relay = await startNode('released', '--relay', { join: node, program: RELEASED, chain: await specification() });
    assert.equal((await until('the stream at the relay', () => status(`${relay.url}/v1/live/${ALICE}`))).title, 'News');
    await relay.kill();
});

test('a reload is refused while the stream pauses, and answered when it ends', async () => {
    encoder.kill('SIGKILL');
    await until('the end of the encoder', async () => (await sender.log()).includes('encoder disconnected'));
    const { number, segment } = await nextPart();
    const blocked = `${stream}/live.m3u8?_HLS_msn=${segment + 1}&_HLS_part=3`;
    assert.equal((await fetch(blocked)).status, 503);

    const last = loadPlaylist(blocked);
    sender.kill('SIGINT');
    assert.match((await last).text, /\.mp4\n#EXT-X-ENDLIST\n$/);
    assert.equal(await firstPart(`from=${number - 2}`), number - 2);
});

test("a recording meets Apple's rules, except the documented ones", async () => {
    await sender.ended;
    const [film] = /^[0-9a-f]{64}$/m.exec(await sender.log());
    assert.deepEqual(await unmetRules(`${node.url}/v1/content/${film}.m3u8`), new Set(['6.1', '9.9', '10.1']));
});

test("a film file meets Apple's rules, except the documented ones", async () => {
    const film = await node.publish(...(await makeParts(folder)));
    assert.deepEqual(await unmetRules(`${node.url}/v1/content/${film}.m3u8`), new Set(['5.3', '6.1', '10.1']));
});
