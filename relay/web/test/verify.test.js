import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ByteReader } from '../src/loaders/bytes.js';
import { encode, GROUP, hex, load, publish } from './relay.js';

const { hash } = await load('blake3.ts');
const { verifiedGroups } = await load('verify.ts');
const { readManifest } = await load('manifest.ts');

const pattern = (length) => Buffer.from({ length }).map((_, at) => at % 251);

/** A response that delivers `bytes` in pieces of `length`. */
function stream(bytes, length = 1000) {
    let at = 0;
    const body = new ReadableStream({
        pull(controller) {
            if (at >= bytes.length) return controller.close();
            controller.enqueue(new Uint8Array(bytes.subarray(at, at + length)));
            at += length;
        },
    });
    const reader = body.getReader();
    return new ByteReader({ read: async () => (await reader.read()).value });
}

async function collect(groups) {
    const parts = [];
    for await (const group of groups) parts.push(group);
    return Buffer.concat(parts);
}

test('hashes match the published test vectors', () => {
    const vectors = {
        0: 'af1349b9f5f9a1a6a0404dea36dcc9499bcb25c9adc112b7cc9a93cae41f3262',
        1: '2d3adedff11b61f14c886e35afa036736dcd87a74d27b5c1510225d0f592e213',
        1024: '42214739f095a406f3fc83deb889744ac00df831c10daa55189b5d121c855af7',
        1025: 'd00278ae47eb27b34faecf67b4fe263f82d5412916c1ffd97c8cb7fb814b8444',
        102400: 'bc3e3d41a1146b069abffad3c0d44860cf664390afce4d9661f7902e7943e085',
    };
    for (const [length, expected] of Object.entries(vectors)) {
        assert.equal(hex(hash(pattern(Number(length)))), expected, length);
    }
});

test('every range of groups is verified', async () => {
    for (const length of [1, GROUP, GROUP + 1, 5 * GROUP - 7, 64 * GROUP]) {
        const blob = pattern(length);
        const groups = Math.ceil(length / GROUP);
        for (const [from, to] of [[0, groups], [groups - 1, groups], [groups >> 1, groups], [0, 1]]) {
            const { id, body } = encode(blob, from, to);
            assert.equal(hex(id), hex(hash(blob)));
            const found = await collect(verifiedGroups(stream(body), id, length, from, to));
            assert.ok(found.equals(blob.subarray(from * GROUP, to * GROUP)), `${length} ${from}-${to}`);
            // The reader may stop before the end of the response.
            const first = await collect(verifiedGroups(stream(encode(blob, 0, groups).body), id, length, 0, to));
            assert.ok(first.equals(blob.subarray(0, to * GROUP)));
        }
    }
});

test('a changed byte is never handed on', async () => {
    const blob = pattern(5 * GROUP);
    const { id, body } = encode(blob, 0, 5);
    for (const at of [0, 70, 200, 2 * GROUP, body.length - 1]) {
        const changed = Buffer.from(body);
        changed[at] ^= 1;
        const received = [];
        await assert.rejects(async () => {
            for await (const group of verifiedGroups(stream(changed), id, blob.length)) received.push(group);
        }, { code: 'corrupt' });
        const verified = Buffer.concat(received);
        assert.ok(verified.equals(blob.subarray(0, verified.length)));
    }
    await assert.rejects(collect(verifiedGroups(stream(body.subarray(0, -1)), id, blob.length)), {
        code: 'unreachable',
    });
});

test('the manifest of the protocol page is read', () => {
    const id = 'e4f943271e32bdc2b6d6c170e926cc482dbdd356e958b692add1241b77e230f7';
    const shard = '8e4c7c1b99dbfd50e7a95185fead5ee1448fa904a2fdd778eaf5f2dbfd629a99';
    const bytes = Buffer.from(`0128746578742f706c61696e060000000000000004${shard}06000000`, 'hex');
    const { type, total, shards } = readManifest(bytes, id);
    assert.deepEqual([type, total, shards.length, hex(shards[0].id)], ['text/plain', 6, 1, shard]);
    assert.throws(() => readManifest(bytes, 'ab'.repeat(32)), { code: 'corrupt' });
    const broken = bytes.subarray(0, -1);
    assert.throws(() => readManifest(broken, hex(hash(broken))), { code: 'not_found' });
});

test('a manifest of many shards is read', () => {
    const { id, manifest, shards } = publish(pattern(100_000), 'video/mp4', 5);
    const read = readManifest(manifest, id);
    assert.deepEqual([read.type, read.total, read.shards.length], ['video/mp4', 100_000, 20_000]);
    assert.equal(read.shards[7].offset, 35);
    assert.ok(shards.has(hex(read.shards[7].id)));
});
