/** What `publish()` decides without a real node. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { startFaultyRpc } from './publish/faults.js';
import { load } from './relay.js';

const { publish } = await load('publish/index.ts');
const { mediaTypeOf } = await load('publish/media-types.ts');
const { Rpc } = await load('publish/rpc.ts');

test('a long rate limit is waited out at a node that has only refused a call so far', async (context) => {
    const faults = ['refuse', 'limit', 'limit', 'drop'];
    const address = await startFaultyRpc(context, '', () => faults.shift());
    let now = Date.now();
    context.mock.method(Date, 'now', () => now);
    const rpc = new Rpc([address], { signal: new AbortController().signal, report: () => (now += 60_000) });

    assert.equal(await rpc.tryCall('system_properties'), undefined);
    assert.equal(await rpc.call('state_getMetadata'), '0x');
});

test('the bytes decide the type only on request, or if nothing else names one', () => {
    const detected = 'video/mp4;film=99';
    const unknown = 'application/octet-stream';
    for (const [extension, reported, expected] of [
        ['mp4', '', 'video/mp4'],
        ['', 'video/webm;codecs=vp8', 'video/webm'],
        ['flac', '', unknown],
        ['', '', detected],
        ['bin', unknown, detected],
    ]) {
        assert.equal(mediaTypeOf({ extension, reported, detected }, {}), expected);
        assert.equal(mediaTypeOf({ extension, reported, detected }, { detectType: true }), detected);
    }
    assert.equal(mediaTypeOf({ extension: 'mp4', reported: '' }, { detectType: true }), 'video/mp4');
});

test('options that cannot take effect are refused before the film is read', async () => {
    const file = { size: 1, slice: () => assert.fail('the film was read') };
    const account = { publicKey: new Uint8Array(32) };
    const invitation = { token: 'token' };
    const poster = new Blob([Uint8Array.of(0xff, 0xd8)]);
    const text = new Blob(['WEBVTT']);

    for (const [signer, options, expected] of [
        [account, { poster }, /with an account.*use an invitation.*detectType/],
        [account, { subtitles: { en: text } }, /with an account/],
        [account, { register: false }, /always registers/],
        [account, {}, /needs a gateway/],
        [invitation, { poster, private: true }, /private film.*detectType/],
        [invitation, { subtitles: { en: text }, link: '-/a#k=yqdlZ-tYemfogSmv7Ws5PQ' }, /private film/],
        [invitation, { poster: text }, /no JPEG/],
        [invitation, { subtitles: { 'en/US': text } }, /tag such as/],
        [invitation, { subtitles: { en: 'WEBVTT' } }, /no File or Blob/],
        [invitation, { subtitles: { en: new Blob([new Uint8Array(2 << 20)]) } }, /limit 1 MiB/],
        [invitation, { poster, subtitles: Object.fromEntries([...'abcdefgh'].map((tag) => [tag, text])) }, /too many/],
    ]) {
        await assert.rejects(publish(file, signer, options), expected);
    }
});
