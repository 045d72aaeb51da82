/** Makes the files of `scripts/media/cases.json`. The README beside that table describes its fields. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

const TABLE = JSON.parse(readFileSync(new URL('../../../scripts/media/cases.json', import.meta.url)));

export const CASES = TABLE.cases;

export const assemble = (parts) => Buffer.concat(parts.map(bytesOf));

function bytesOf(part) {
    if (typeof part === 'string') return Buffer.from(part, 'latin1');
    if (typeof part === 'number') return Buffer.alloc(part);
    if (part.hex) return Buffer.from(part.hex.replaceAll(' ', ''), 'hex');
    if (part.track) return bytesOf(['trak', ['tkhd', 84], ['mdia', ['mdhd', 24], ['hdlr', 8, part.track], ['minf', ['stbl', ['stsd', 8, part.entry]]]]]);

    const box = assemble([4, ...part]);
    box.writeUInt32BE(box.length);
    return box;
}

function encode(options) {
    const folder = mkdtempSync(join(tmpdir(), 'nsn-media.'));
    try {
        execFileSync('ffmpeg', `${TABLE.source} ${options} file`.split(' '), { cwd: folder });
        return readFileSync(join(folder, 'file'));
    } finally {
        rmSync(folder, { recursive: true });
    }
}

export function fileOf({ ffmpeg, parts, cut = 0 }) {
    const whole = ffmpeg ? encode(ffmpeg) : assemble(parts);
    return whole.subarray(0, whole.length - cut);
}

/** The bytes that the table expects after the location is removed. */
export function withoutLocation(file, { location = [], emptied = [] }) {
    const expected = Buffer.from(file);
    for (const { from, write } of [...location, ...emptied]) {
        const mark = assemble(from);
        assert.ok(file.includes(mark), `the file lacks ${mark}`);
        for (let at = file.indexOf(mark); at >= 0; at = file.indexOf(mark, at + 1)) expected.set(assemble(write), at);
    }
    return expected;
}
