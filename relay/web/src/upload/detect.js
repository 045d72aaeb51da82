/** Finds the media type of a file from its bytes. The counterpart in Rust is `relay/media/src/detect.rs`. */
import { hasMark, read, textOf } from './bytes.js';
import { diagnose, EBML } from './check.js';
import { sampleEntries } from './codecs.js';

/** @import { Bytes } from './tus.js' */

/** Bytes at the beginning of a file that tell its container. */
const HEAD = 1024;

/** Maximum length of a film file's table in bytes, of parts in it, and of ranges in a part. */
const MAX_TABLE = 64 << 10;
const MAX_PARTS = 256;
const MAX_RANGES = 4;

/** Brands of images that have the boxes of an MP4 file. */
const IMAGE_BRANDS = ['avif', 'avis', 'heic', 'heix', 'mif1', 'msf1'];

/** The beginnings of an MP3 file: a tag, or the header of a frame of layer 3. */
const MP3_STARTS = ['ID3', '\xff\xf2', '\xff\xf3', '\xff\xfa', '\xff\xfb'];

/** Positions of the first sync bytes of a transport stream, with packets of 188 or 192 bytes. */
const SYNC_POSITIONS = [
    [0, 188, 376, 564],
    [4, 196, 388, 580],
];
const SYNC_BYTE = 0x47;

const PLAYLIST = 'film.m3u8';
const OPENING_BRACE = 0x7b;

/**
 * The media type of a film or a sound file; `undefined` for other files. That of a film file names its table.
 * @param {Bytes} file
 * @returns {Promise<string | undefined>}
 */
export async function detectType(file) {
    const type = containerType(await read(file, 0, HEAD));
    if (!type?.endsWith('/mp4')) return type;

    const length = tableLength(await read(file, Math.max(0, file.size - MAX_TABLE), file.size), file.size);
    if (length === undefined) return type;

    const { moov = new Uint8Array() } = await diagnose(file);
    const [video] = sampleEntries(moov, 'vide');
    return `${video ? 'video' : 'audio'}/mp4;film=${length}`;
}

/** @type {(head: Uint8Array) => string | undefined} */
function containerType(head) {
    if (hasMark(head, 'ftyp', 4)) return brandType(textOf(head.subarray(8, 12)));
    if (hasMark(head, EBML)) return textOf(head).includes('webm') ? 'video/webm' : 'video/x-matroska';
    if (hasMark(head, 'OggS')) return 'application/ogg';
    if (hasMark(head, 'fLaC')) return 'audio/flac';
    if (hasMark(head, 'RIFF') && hasMark(head, 'WAVE', 8)) return 'audio/wav';
    if (MP3_STARTS.some((start) => hasMark(head, start))) return 'audio/mpeg';
    return SYNC_POSITIONS.some((positions) => positions.every((at) => head[at] === SYNC_BYTE)) ? 'video/mp2t' : undefined;
}

/** @type {(brand: string) => string | undefined} */
function brandType(brand) {
    if (brand === 'qt  ') return 'video/quicktime';
    if (brand === 'M4A ') return 'audio/mp4';
    return brand.length === 4 && !IMAGE_BRANDS.includes(brand) ? 'video/mp4' : undefined;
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
