/** Finds the media type of a file from its bytes. The counterpart in Rust is `relay/media/src/detect.rs`. */
import { DamageError, boxes, fileBoxes, find, isMp4 } from './boxes.js';
import { hasMark, read, textOf } from './bytes.js';
import { EBML } from './check.js';

/** @import { Bytes } from './tus.js' */

/** Bytes at the beginning of a file that tell its container. */
const HEAD = 1024;

/** Maximum length of a film file's table in bytes, of parts in it, and of ranges in a part. */
const MAX_TABLE = 64 << 10;
const MAX_PARTS = 256;
const MAX_RANGES = 4;

const PLAYLIST = 'film.m3u8';
const OPENING_BRACE = 0x7b;

/**
 * The media type of a film or a sound file; `undefined` for other files. That of a film file names its table.
 * @param {Bytes} file
 * @returns {Promise<string | undefined>}
 */
export async function detectType(file) {
    const head = await read(file, 0, HEAD);
    if (!isMp4(head)) return containerType(head);

    const length = tableLength(await read(file, Math.max(0, file.size - MAX_TABLE), file.size), file.size);
    if (length !== undefined) return `${(await hasVideo(file)) ? 'video' : 'audio'}/mp4;film=${length}`;
    if (hasMark(head, 'ftypM4A', 4)) return 'audio/mp4';
    return hasMark(head, 'ftypqt', 4) || !hasMark(head, 'ftyp', 4) ? 'video/quicktime' : 'video/mp4';
}

/** @type {(head: Uint8Array) => string | undefined} */
function containerType(head) {
    if (hasMark(head, EBML)) return textOf(head).includes('webm') ? 'video/webm' : 'video/x-matroska';
    if (hasMark(head, 'OggS')) return 'application/ogg';
    if (hasMark(head, 'fLaC')) return 'audio/flac';
    if (hasMark(head, 'RIFF') && hasMark(head, 'WAVE', 8)) return 'audio/wav';
    if (['ID3', '\xff\xfb', '\xff\xf3', '\xff\xf2'].some((mark) => hasMark(head, mark))) return 'audio/mpeg';
    return [0, 4].some((first) => [0, 1, 2, 3].every((packet) => hasMark(head, 'G', first + packet * (188 + first)))) ? 'video/mp2t' : undefined;
}

/**
 * The length of the table at the end of a file of `total` bytes; `undefined` if it has no valid one.
 * @type {(tail: Uint8Array, total: number) => number | undefined}
 */
function tableLength(tail, total) {
    const start = tail.lastIndexOf(OPENING_BRACE);
    if (start < 0) return undefined;

    let table;
    try {
        table = JSON.parse(textOf(tail.subarray(start)));
    } catch {
        return undefined;
    }

    const parts = Object.entries(table);
    const isValid = parts.length <= MAX_PARTS && parts.every(([name, numbers]) => /^[a-z0-9.-]{1,64}$/.test(name) && isPart(numbers, total));
    return isValid && PLAYLIST in table ? tail.length - start : undefined;
}

/**
 * Whether these are the starts and lengths of ranges within `total` bytes.
 * @type {(numbers: unknown, total: number) => boolean}
 */
function isPart(numbers, total) {
    if (!Array.isArray(numbers) || !numbers.every(Number.isSafeInteger)) return false;

    const ranges = numbers.flatMap((start, at) => (at % 2 === 0 ? [{ start, length: numbers[at + 1] ?? 0 }] : []));
    return ranges.length > 0 && ranges.length <= MAX_RANGES && ranges.every(({ start, length }) => start >= 0 && length > 0 && start + length <= total);
}

/** @type {(file: Bytes) => Promise<boolean>} */
async function hasVideo(file) {
    try {
        for await (const { type, load } of fileBoxes(file)) {
            if (type === 'moov') return [...boxes((await load()).payload)].some((box) => hasMark(find(box.payload, 'mdia', 'hdlr') ?? new Uint8Array(), 'vide', 8));
        }
    } catch (error) {
        if (!(error instanceof DamageError)) throw error;
    }
    return true;
}
