/** The limits of `detectType`. test/publish compares it with `nsn-node` for each container. */
import assert from 'node:assert/strict';
import { readFile } from 'node:fs/promises';
import { test } from 'node:test';
import { detectType } from '../src/upload/detect.js';

const SAMPLE = await readFile(new URL('../../../scripts/media/sample.mp4', import.meta.url));
const TABLE = '{"film.m3u8":[0,1],"poster.jpg":[5,1,0,2]}';

test('only a valid table with a playlist makes a film file', async () => {
    assert.equal(await detectType(new Blob([SAMPLE, TABLE])), `video/mp4;film=${TABLE.length}`);

    const many = Array.from({ length: 256 }, (_, name) => `"${name}":[0,1]`).join();
    const parts = ['"a":[0,99999999]', '"a":[1,0]', '"a":[-1,2]', '"a":[1]', '"a":[]', '"a":["0",1]', '"<":[0,1]', many];
    for (const end of ['', '{"a":[0,1]}', TABLE.slice(0, -1), ...parts.map((part) => `{"film.m3u8":[0,1],${part}}`)]) {
        assert.equal(await detectType(new Blob([SAMPLE, end])), 'video/mp4', end);
    }
});

test('images and text have no type', async () => {
    for (const text of ['', '\0\0\0\x18ftyp', '\0\0\0\x18ftypheic', '\xff\xd8\xff', '\xff\xfeH\0', 'GIF89a', TABLE]) {
        assert.equal(await detectType(new Blob([Buffer.from(text, 'latin1')])), undefined, text);
    }
});
