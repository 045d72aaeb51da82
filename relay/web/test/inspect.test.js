/** The check before publishing: the table that `relay/media` follows too, and damaged files. `NSN_FUZZ_SEED` chooses other damage. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { inspect, read } from '../src/upload/inspect.js';
import { assemble, CASES, fileOf, withoutLocation } from './media-cases.js';

const SEED = BigInt(process.env.NSN_FUZZ_SEED ?? 1);
const DAMAGED_FILES = 3000;

/** CPU time for a file of a few megabytes. Linear work takes a fraction of it, and quadratic work hours. */
const MAX_CPU_SECONDS = 10;

const files = new Map(CASES.map((row) => [row, fileOf(row)]));

async function inSlices(bytes, count) {
    const step = Math.ceil(bytes.size / count);
    const slices = [];
    for (let at = 0; at < bytes.size; at += step) slices.push(await read(bytes, at, at + step));
    return Buffer.concat(slices);
}

/** Inspects a file, and fails if that costs more than the file's size explains. */
async function inspectWithinBounds(file, name) {
    let readsLeft = 8 + file.length / 4096;
    let bytesLeft = 6 * file.length;
    const slice = (start, end) => {
        const part = file.subarray(start, end);
        readsLeft--;
        bytesLeft -= part.length;
        assert.ok(start >= 0 && start <= file.length && readsLeft >= 0 && bytesLeft >= 0, `reads of ${name}`);
        return new Blob([part]);
    };

    const before = process.cpuUsage();
    const result = await inspect({ size: file.length, slice }, true);
    assert.ok(process.cpuUsage(before).user < MAX_CPU_SECONDS * 1e6, `time of ${name}`);

    readsLeft = bytesLeft = Infinity;
    return result;
}

for (const [row, file] of files) {
    test(row.name, async () => {
        const expected = [];
        if (row.damaged) expected.push('The file is incomplete or damaged, so players may not open it.');
        if (row.uncommon) expected.push(`Not all browsers play ${row.uncommon}. MP4 with H.264 and AAC plays everywhere.`);
        const withLocation = (sentence) => (row.location ? [...expected, sentence] : expected);

        const removed = await inspect(new Blob([file]), true);
        const blanked = await inSlices(removed.bytes, 23);
        assert.deepEqual(removed.findings, withLocation('The location where the film was made is removed.'));
        assert.ok(blanked.equals(withoutLocation(file, row)));
        assert.deepEqual((await inspect(new Blob([blanked]), true)).findings, expected);

        const kept = await inspect(new Blob([file]), false);
        assert.deepEqual(kept.findings, withLocation('The film contains the location where it was made, which every viewer can read.'));
        assert.ok(file.equals(await inSlices(kept.bytes, 1)));
    });
}

test('a damaged file keeps its length, and changes only by blanks that are reported', async () => {
    let state = SEED;
    // A linear congruential generator, with Knuth's constants.
    const below = (limit) => {
        state = BigInt.asUintN(64, state * 6364136223846793005n + 1442695040888963407n);
        return Number(state >> 32n) % limit;
    };
    const samples = [...files.values()].filter(({ length }) => length > 16 && length < 20_000);
    const blanks = Buffer.from('\0 free');

    for (let round = 0; round < DAMAGED_FILES; round++) {
        const name = `file ${round} of seed ${SEED}`;
        const whole = Buffer.from(samples[below(samples.length)]);
        for (let count = below(4); count >= 0; count--) whole[below(whole.length)] = [0, 1, 8, 255, below(256)][below(5)];
        const file = below(4) ? whole : whole.subarray(0, below(whole.length));

        const { bytes, findings } = await inspectWithinBounds(file, name);
        const result = await inSlices(bytes, 1 + below(3));
        assert.equal(result.length, file.length, name);
        assert.ok(result.every((byte, at) => byte === file[at] || blanks.includes(byte)), name);
        assert.equal(/is removed/.test(findings.join()), !result.equals(file), name);
        assert.match(findings.join(), /^[ -~]*$/, name);
    }
});

test('files of very many or very deep parts take linear time and few reads', async () => {
    const repeated = (count, ...parts) => assemble(parts).toString('latin1').repeat(count);
    const shapes = {
        'many boxes': [['moov'], repeated(20_000, ['udta'])],
        'deep boxes': [['moov', repeated(50_000, 4, 'trak')], ['udta', repeated(50_000, 4, 'udta')], ['meta', repeated(50_000, 8, 'meta')]],
        'many keys': [['moov', ['meta', ['keys', 8, repeated(50_000, ['mdta', 'location'])], repeated(50_000, ['ilst', ['\0\0\0\x01', 'x']])]]],
        'many names': ['\x1a\x45\xdf\xa3', repeated(50_000, '\x45\xa3\x88LOCATION')],
        'long directories': ['\xff\xd8', repeated(20_000, '\xff\xe1\0\x12Exif\0\0MM\0*\0\0\0\x08\xff\xff')],
    };

    for (const [name, parts] of Object.entries(shapes)) {
        const file = assemble(parts);
        assert.equal((await inSlices((await inspectWithinBounds(file, name)).bytes, 1)).length, file.length);
    }
});

test('an index of gigabytes is not read', async () => {
    const slice = (start, end) => {
        assert.ok(start === 0 && end <= 1 << 20);
        return new Blob([assemble([4, 'moov', end - 8])]);
    };
    assert.match((await inspect({ size: 2 ** 36, slice }, true)).findings.join(), /damaged/);
});

test('a failed read is not taken for damage', async () => {
    const file = new Blob([assemble([['mdat', 50_000], ['moov']])]);
    const slice = (start, end) => (start === 0 ? file.slice(start, end) : Promise.reject(new Error('unplugged')));
    await assert.rejects(inspect({ size: file.size, slice }, true), /unplugged/);
});
