/** The format of private films. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { test } from 'node:test';
import { cipherOf, DATA, HEADER, newKey, PREFACE, RECORD } from '../src/private/cipher.js';
import { collect, decrypt } from '../src/private/decrypt.js';
import { encrypt, readPlaintext } from '../src/private/encrypt.js';

const KEY = newKey();
const TEXTS = { type: 'video/mp4', title: 'Фильм', description: 'a\nb' };

const bytesOf = async (blob) => Buffer.from(await (await blob).arrayBuffer());
const encrypted = async (file) => encrypt(await readPlaintext(file, TEXTS, () => undefined), KEY);

async function inSlices(source, step) {
    const slices = [];
    for (let at = 0; at < source.size; at += step) slices.push(await source.slice(at, at + step));
    return bytesOf(new Blob(slices));
}

async function decrypted(bytes, start, end, key = KEY) {
    const film = await decrypt(bytes.length, (from, to) => [bytes.subarray(from, from + 9), bytes.subarray(from + 9, to)], key);
    assert.equal(film.title, TEXTS.title);
    return bytesOf(collect(film.read(start, end ?? film.size)));
}

test('records are those of RFC 8188', async () => {
    for (const [key, encoded, index, text] of [
        ['yqdlZ-tYemfogSmv7Ws5PQ', 'I1BsxtFttlv3u_Oo94xnmwAAEAAA-NAVub2qFgBEuQKRapoZu-IxkIva3MEB1PD-ly8Thjg', 0, 'I am the walrus'],
        ['BO3ZVPxUlnLORbVGMpbT1Q', 'uNCkWiNYzKTnBN9ji3-qWAAAABkCYTHOG8chz_gnvgOqdGYovxyjuqRyJFjEDyoF1Fvkj6hQPdPHI51OEUKEpgz3SsLWIqS_uA', 1, 'e walrus'],
    ]) {
        const body = Buffer.from(encoded, 'base64url');
        const cipher = await cipherOf(key, body.subarray(0, 16));
        const record = Buffer.from(await cipher.seal(index, Buffer.from(text), true));
        assert.deepEqual(record, body.subarray(-record.length));
        assert.equal(Buffer.from(await cipher.open(index, record, true)).toString(), text);
    }
});

test('ranges return of films that end near a record', async () => {
    for (const length of [1, 16, 33].flatMap((records) => [-1, 0, 1].map((beyond) => records * DATA - PREFACE + beyond))) {
        const film = randomBytes(length);
        const bytes = await inSlices(await encrypted(new Blob([film])), 700_001);
        for (const [start, end] of [[0, length], [0, 1], [length - 1, length], [length >> 2, length >> 1]]) {
            assert.ok(film.subarray(start, end).equals(await decrypted(bytes, start, end)), `${start} to ${end} of ${length}`);
        }
    }
});

test('neighbouring ranges load each record once, in any order', async () => {
    const plain = randomBytes(900_000);
    const bytes = await inSlices(await encrypted(new Blob([plain])), 1e6);
    let loaded = 0;
    const film = await decrypt(bytes.length, (from, to) => ((loaded += to - from), [bytes.subarray(from, to)]), KEY);

    for (const start of [8, 0, 2, 1, 7, 3, 4, 6, 5].map((at) => at * 100_000)) {
        assert.ok(plain.subarray(start, start + 100_000).equals(await bytesOf(collect(film.read(start, start + 100_000)))));
    }
    assert.equal(loaded, bytes.length);
});

test('each change of the ciphertext fails', async () => {
    const bytes = await inSlices(await encrypted(new Blob([randomBytes(200_000)])), 1e6);
    const record = (index) => bytes.subarray(HEADER + index * RECORD, HEADER + (index + 1) * RECORD);
    const swapped = Buffer.concat([bytes.subarray(0, HEADER), ...[0, 2, 1, 3].map(record)]);
    const flipped = bytes.map((byte, at) => (at === 100_000 ? byte ^ 1 : byte));

    for (const wrong of [swapped, flipped, ...[0, 5, 17].map((rest) => bytes.subarray(0, HEADER + 3 * RECORD + rest))]) {
        await assert.rejects(decrypted(wrong, 0), /damaged/);
    }
    await assert.rejects(decrypted(bytes, 0, 1, newKey()), /does not fit/);
});

test('a changed film never reuses a nonce', async () => {
    let text = 'one';
    const file = { size: 3, slice: () => new Blob([text]) };
    const first = await encrypted(file);
    const salt = await bytesOf(first.slice(0, 16));

    text = 'two';
    await assert.rejects(first.slice(0, 100), /has changed/);
    assert.notDeepEqual(await bytesOf((await encrypted(file)).slice(0, 16)), salt);
});
