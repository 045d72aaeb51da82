/** Collects the facts of a file from which the upload page tells what viewers will get. It decodes nothing. */
import { hasMark, read } from './bytes.js';
import { diagnose, EBML } from './check.js';
import { sampleEntries } from './codecs.js';
import { detectType } from './detect.js';
import { matroskaSeconds, mp4Seconds } from './duration.js';

/**
 * @import { Obstacles } from './check.js'
 * @typedef {object} Facts
 * @property {string} type The media type by the bytes, or else by the name; may be empty.
 * @property {Obstacles} obstacles
 * @property {number} bitRate The mean in bit/s; 0 if it is unknown.
 * @property {boolean} lacksDuration Whether players have to guess it, as for a browser's recording.
 * @property {boolean} takesSubtitles Whether a node can add subtitles without conversion.
 * @property {string[]} parts The names in the table of a film file; empty for other files.
 */

/** Bytes in which a Matroska file's duration is searched. mkvmerge puts 4 KiB of padding before it. */
const HEAD = 64 << 10;

/** @type {(file: Blob) => Promise<Facts>} */
export async function examine(file) {
    const head = await read(file, 0, HEAD);
    const type = (await detectType(file)) ?? file.type;
    const { moov, ...obstacles } = await diagnose(file);

    const isMatroska = hasMark(head, EBML);
    const seconds = isMatroska ? matroskaSeconds(head) : moov ? mp4Seconds(moov) : NaN;

    return {
        type,
        obstacles,
        bitRate: seconds > 0 ? (8 * file.size) / seconds : 0,
        lacksDuration: isMatroska && seconds === 0,
        takesSubtitles: !!moov && (!hasMark(head, 'ftypqt', 4) || hasOnlyAac(moov)),
        parts: await partsOf(file, type),
    };
}

/** @type {(moov: Uint8Array) => boolean} */
const hasOnlyAac = (moov) => [...sampleEntries(moov, 'soun')].every(({ type }) => type === 'mp4a');

/** @type {(file: Blob, type: string) => Promise<string[]>} */
async function partsOf(file, type) {
    const tableLength = Number(/;film=(\d+)/.exec(type)?.[1]);
    return tableLength ? Object.keys(JSON.parse(await file.slice(-tableLength).text())) : [];
}
