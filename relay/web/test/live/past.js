/**
 * The past of a stream with several qualities, in a chain of relays: `scripts/live.sh past`. Each test needs those before it.
 *
 * The encoder is mostly away, so all bytes that a node fetches are of the past.
 */
import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { run, startNode, stopAll, until } from '../nodes.js';
import { loadPlaylist, tags } from './authoring.js';
import { Quality } from './heads.js';
import { ALICE, allQualitiesAt, channelAt, keepFollowing, push, QUALITIES, startSender, statusAt, statusCode } from './network.js';

/** @typedef {Awaited<ReturnType<typeof startNode>>} Node */

/** Seconds of the show, with two parts in each, and how much faster than real time it is sent. */
const SECONDS = 80;
const SPEED = 4;

/** The parts before the first number are read at once. Those up to the second are left for later tests, and are old too. */
const READ = 70;
const OLD = 90;

const SOURCES = '-f lavfi -i testsrc2=s=160x90:r=15 -f lavfi -i anoisesrc=r=48000:seed=1';
await run('ffmpeg', ...`-nostdin -v error ${SOURCES} -t ${SECONDS} -preset ultrafast -g 15 -aac_coder fast show.mp4`.split(' '));

after(stopAll);
const node = await startNode('node', '--super-node', { settings: '[shards.live]\nfollowers = 1\nbytes_per_second = 100_000_000' });
const [near, far] = await Promise.all(['near', 'far'].map((name) => startNode(name, '--relay', { join: node })));

/** @type {Quality[]} */
let qualities;
/** @type {Awaited<ReturnType<typeof startSender>>} */
let sender;

/** @type {(numbers: number[]) => number} */
const sum = (numbers) => numbers.reduce((total, number) => total + number, 0);

/** @type {(relay: Node) => Promise<number>} */
const fetchedBytes = (relay) => relay.metric('nsn_relay_live_fetched_bytes_total');

/** @type {(at: Node, start: number, end: number) => Promise<import('./heads.js').Part[][]>} */
const verifyAll = (at, start, end) => Promise.all(qualities.map((quality) => quality.verifyParts(at, start, end)));

/** @type {(urls: string[], status: number) => Promise<void>} */
async function expectStatus(urls, status) {
    for (const url of urls) assert.equal(await statusCode(url), status, url);
}

test('a stream without a film has no past, and one without options no further quality', async () => {
    const plain = await startSender('plain', node, '--account', 'account.key', '--film', 'none');
    await push(plain, 'show.mp4', SECONDS / 2, 4 * SPEED);
    const [only, ...further] = await Quality.allAt(node);
    await until('the end of the first part', async () => (await statusCode(only.file(node, '0-0.mp4'))) === 404, 10);

    assert.deepEqual(further, []);
    await expectStatus(['head?from=0', 'head?at=0', 'rewind.m3u8'].map((name) => only.file(node, name)), 404);
    await expectStatus(['.mp4', '.m3u8', '/head'].map((name) => `${channelAt(node)}/q1${name}`), 404);
    plain.kill('SIGINT');
    await plain.ended;
});

test('the super-node has the same moments in all qualities', async () => {
    sender = await startSender('sender', node, '--account', 'account.key', QUALITIES);
    await push(sender, 'show.mp4', SECONDS, SPEED);
    qualities = await Quality.allAt(node);

    const [first, ...further] = (await verifyAll(node, 0, OLD)).map((parts) => parts.map(({ millis, isKey }) => ({ millis, isKey })));
    assert.deepEqual(further, [first, first]);
});

test('a relay below a relay serves old parts, and each fetches them once', async () => {
    for (const [index, relay] of [near, far].entries()) {
        keepFollowing(relay);
        assert.equal((await allQualitiesAt(relay)).depth, index + 2);
    }

    const before = await Promise.all([near, far].map(fetchedBytes));
    const [parts] = await Promise.all([far, far, far].map((relay) => verifyAll(relay, 0, READ)));
    for (const relay of [near, far]) await verifyAll(relay, 0, READ);

    const length = sum(parts.flat().map(({ length }) => length));
    assert.deepEqual(await Promise.all([near, far].map(fetchedBytes)), before.map((bytes) => bytes + length));
});

test('a head is found by its time', async () => {
    for (const quality of qualities) {
        const first = await quality.pastHead(far, 'at=0');
        const second = await quality.pastHead(far, `from=${first.end}`);
        assert.deepEqual([first.first, first.millis], [0, 0]);
        assert.equal(second.millis, sum(first.parts.map(({ millis }) => millis)));

        assert.deepEqual(await quality.pastHead(far, `at=${second.millis - 1}`), first);
        assert.deepEqual(await quality.pastHead(far, `at=${second.millis}`), second);
        assert.ok((await quality.pastHead(far, `at=${2000 * SECONDS}`)).end >= 2 * SECONDS - 2);
    }
});

test('the playlists of the whole show agree at all nodes', async () => {
    const { text, url } = await loadPlaylist(`${channelAt(far)}.m3u8?rewind`);
    const urls = tags(text, 'STREAM-INF').map(({ URI }) => new URL(URI, url).href);
    assert.deepEqual(urls, qualities.slice(0, -1).map((quality) => quality.file(far, 'rewind.m3u8')));

    const whole = (await loadPlaylist(qualities[0].file(node, 'rewind.m3u8'))).text;
    const seconds = sum(Array.from(whole.matchAll(/#EXTINF:(.*),/g), ([, seconds]) => Number(seconds)));
    assert.ok(seconds > 0.9 * SECONDS, whole);
    assert.match(whole, /PLAYLIST-TYPE:EVENT/);
    assert.doesNotMatch(whole, /#EXT-X-(GAP|PART|ENDLIST)/);
    for (const url of urls) assert.equal((await loadPlaylist(url)).text, whole);
});

test('a request beyond the past is refused', async () => {
    const names = ['head?from=100000', 'head?from=x', '100000-100001.mp4', '0-64.mp4', '5-4.mp4'];
    for (const url of [...names.map((name) => qualities[1].file(far, name)), `${channelAt(far)}/1/head?from=0`, `${channelAt(far)}/q3/head`]) {
        assert.ok([400, 404].includes(await statusCode(url)), url);
    }
});

test('changed old parts of a parent are refused', async () => {
    // The super-node keeps the place of the one relay, and the other cannot take it meanwhile.
    far.child.kill('SIGSTOP');
    near.args.push('--test-corrupt');
    await near.restart();
    near.args.pop();
    await allQualitiesAt(near);
    far.child.kill('SIGCONT');

    const refused = () => far.metric('nsn_relay_live_refused_total');
    for (const quality of qualities) {
        const before = await refused();
        const statuses = new Set();
        await until('a refusal', async () => {
            statuses.add(await statusCode(quality.file(far, `${READ}-${READ}.mp4`)));
            return (await refused()) > before;
        }, 30);
        assert.deepEqual([...statuses].filter((status) => status !== 502 && status !== 503), []);
    }
});

test('the past comes from another parent when the first is lost', async () => {
    await near.stop();
    await push(sender, 'show.mp4', SPEED, SPEED);
    await until('the other parent', async () => (await statusAt(far)).depth === 2);
    await verifyAll(far, READ, OLD);
});

test('a denied or barred channel is refused in all qualities, with its past', async () => {
    const ids = (await verifyAll(far, 0, 1)).map(([{ id }]) => id);
    const urlsAt = (at) =>
        qualities.flatMap((quality) => [
            ...['.mp4', '.m3u8', '.m3u8?rewind', '/head'].map((name) => quality.address(at) + name),
            ...['init.mp4', '0-0.mp4', 'head?from=0', 'live.m3u8', 'rewind.m3u8'].map((name) => quality.file(at, name)),
        ]);

    // A blob does not name its channel. So a relay that denies one would fetch a part again that is requested by its id.
    const shardsAt = (at, headers) => Promise.all(ids.map((id) => statusCode(`${at.url}/v1/shard/${id}`, headers)));
    const cachedAt = (at) => shardsAt(at, { 'cache-control': 'only-if-cached' });

    /** @type {(at: Node, ...command: string[]) => Promise<void>} */
    async function expectRefusal(at, ...command) {
        await allQualitiesAt(at);
        await expectStatus(urlsAt(at), 200);
        assert.deepEqual(await cachedAt(at), [200, 200, 200]);
        await at.command(...command);
        await until('the refusal', async () => (await statusCode(`${channelAt(at)}.json`)) === 451, 2);
        await expectStatus(urlsAt(at), 451);
        await until(`the purge at ${at.name}`, async () => !(await cachedAt(at)).includes(200), 2);
    }

    await near.start();
    await expectRefusal(near, 'relay', 'deny', ALICE);
    await expectRefusal(far, 'channel', 'bar', ALICE, '--key-file', 'account.key');
    await until('the purge at the super-node', async () => !(await shardsAt(node)).includes(200), 5);
    await expectStatus(urlsAt(node), 451);
    for (const relay of [near, far]) assert.ok(!(await shardsAt(relay)).includes(200), relay.name);
});
