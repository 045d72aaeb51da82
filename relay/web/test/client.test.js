/* global Response */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { after, test } from 'node:test';
import { parseRange } from '../src/playback/range.js';
import { load, publish, startRelay } from './relay.js';

const { createClient } = await load('client.ts');
const { parseWorkerPath, workerPath } = await load('address.ts');
const { isMedia } = await load('media.ts');

const bytes = randomBytes(5_000_000);
const film = publish(bytes, 'video/mp4');
const relays = [];
after(() => relays.forEach((relay) => relay.kill()));

/** A client of new relays with these faults. */
async function connect(...faults) {
    const started = await Promise.all(faults.map((fault) => startRelay([film], fault)));
    relays.push(...started);
    return { started, client: createClient({ relays: started.map(({ url }) => url) }) };
}

const read = async (response) => Buffer.from(await response.arrayBuffer());

test('a content and its parts arrive as published', async () => {
    const { client } = await connect({});
    const whole = await client.fetch(`${film.id}.mp4`);
    assert.deepEqual([whole.status, whole.headers.get('content-type')], [200, 'video/mp4']);
    assert.ok((await read(whole)).equals(bytes));
    for (const [range, from, to] of [
        ['bytes=0-', 0, bytes.length],
        ['bytes=1048570-1048580', 1048570, 1048581],
        ['bytes=-3', bytes.length - 3, bytes.length],
    ]) {
        const part = await client.fetch(film.id, { range });
        assert.equal(part.status, 206);
        assert.equal(part.headers.get('content-range'), `bytes ${from}-${to - 1}/${bytes.length}`);
        assert.ok((await read(part)).equals(bytes.subarray(from, to)), range);
    }
    assert.equal((await client.fetch(film.id, { range: 'bytes=5000000-' })).status, 416);
});

test('the beginning comes with the manifest', async () => {
    const { started, client } = await connect({});
    const other = publish(randomBytes(100_000), 'video/mp4');
    started[0].add(other);
    assert.ok((await read(await client.fetch(other.id))).equals(other.bytes));
    assert.deepEqual(started[0].requests.filter((path) => !path.startsWith('/v1/relays')), [`/v1/manifest/${other.id}`]);
});

test('damaged and missing data is fetched elsewhere', async () => {
    for (const fault of [{ damage: true }, { missing: true }]) {
        const { started, client } = await connect(fault, { far: 20 });
        assert.ok((await read(await client.fetch(film.id))).equals(bytes));
        for (const { requests } of started) assert.ok(requests.some((path) => path.startsWith('/v1/')));
    }
});

test('a killed relay is replaced within the response', async () => {
    const { started, client } = await connect({ rate: 5000 }, { rate: 5000 });
    const parts = [];
    for await (const part of (await client.fetch(film.id)).body) {
        parts.push(part);
        if (parts.length === 100) started.find(({ requests }) => requests.length > 2).kill();
    }
    assert.ok(Buffer.concat(parts).equals(bytes));
});

test('content that no relay has is named', async () => {
    const { client } = await connect({}, {});
    await assert.rejects(client.fetch('ab'.repeat(32)), { name: 'NsnError', code: 'not_found' });
    await assert.rejects(client.fetch('film.mp4'), TypeError);
});

test('a cancelled read ends its requests', async () => {
    const { started, client } = await connect({ rate: 1000 });
    const reader = (await client.fetch(film.id)).body.getReader();
    await reader.read();
    await reader.cancel();
    const asked = started[0].requests.length;
    await new Promise((resolve) => setTimeout(resolve, 300));
    assert.equal(started[0].requests.length, asked);
});

test('ranges follow RFC 9110', () => {
    assert.deepEqual(parseRange(null, 100), [0, 100]);
    assert.deepEqual(parseRange('bytes=0-', 100), [0, 100]);
    assert.deepEqual(parseRange('bytes=10-19', 100), [10, 20]);
    assert.deepEqual(parseRange('bytes=-10', 100), [90, 100]);
    assert.deepEqual(parseRange('bytes=90-500', 100), [90, 100]);
    assert.equal(parseRange('bytes=100-', 100), undefined);
});

test('the path of the worker keeps its options', () => {
    const id = 'ab'.repeat(32);
    const options = { relays: ['https://a.example', 'http://[::1]:9080'], rpc: undefined, region: 'eu' };
    const path = workerPath(id, options, '3');
    assert.deepEqual(parseWorkerPath(path), { id, part: undefined, options, player: '3' });
    assert.equal(parseWorkerPath(`${path}/film.m3u8`)?.part, 'film.m3u8');
    // A relative address in a playlist.
    const { pathname } = new URL(`${'cd'.repeat(32)}.mp4`, new URL(path, 'https://films.example'));
    assert.deepEqual(parseWorkerPath(pathname)?.options, options);
    for (const other of ['/', '/film.mp4', '/nsn/', `/nsn/${id}`, `/nsn//${id}/x/y`, '/nsn//film.mp4']) {
        assert.equal(parseWorkerPath(other), undefined, other);
    }
});

test('only media is served under a site of its own', () => {
    for (const type of ['video/mp4', 'audio/mpeg', 'text/vtt', 'image/png', 'video/mp4; codecs="avc1"']) {
        assert.ok(isMedia(type), type);
    }
    for (const type of ['text/html', 'image/svg+xml', 'application/xhtml+xml', 'video/', 'text/vtt,text/html']) {
        assert.ok(!isMedia(type), type);
    }
});

test('a relay of another region stands in for a dead one', async (context) => {
    const far = await startRelay([film], {});
    relays.push(far);
    const dead = Array.from({ length: 8 }, (_, at) => ({ region: 'eu', urls: [`https://127.0.0.1:1/${at}`] }));
    const listed = { region: 'us', urls: [far.url.replace('http:', 'https:')] };

    const { fetch } = globalThis;
    context.mock.method(globalThis, 'fetch', async (url, options) => {
        if (url !== 'rpc') return fetch(url.replace('https:', 'http:'), options);
        return Response.json({ result: JSON.parse(options.body).method === 'relay_v1_find' ? dead : [listed] });
    });
    assert.ok((await read(await createClient({ rpc: 'rpc', region: 'eu' }).fetch(film.id))).equals(bytes));
});
