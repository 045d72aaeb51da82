/** Finds what keeps browsers from playing a file. The counterpart in Rust is `relay/media/src/check.rs`. */
import { DamageError, fileBoxes, isMp4 } from './boxes.js';
import { hasMark, read, textOf } from './bytes.js';
import { uncommonCodecs } from './codecs.js';

/**
 * @import { Bytes } from './tus.js'
 * @typedef {{ isDamaged?: boolean, video?: string | undefined, audio?: string | undefined, container?: string | undefined }} Obstacles
 *     Codecs and container are named only if not all browsers play them.
 */

/** Bytes at the beginning of a file that tell its container. */
const HEAD = 1024;

/** The beginning of a Matroska or WebM file. */
export const EBML = '\x1a\x45\xdf\xa3';

/** Positions of the packets of a transport stream. Those of cameras and discs have a time before each packet. */
const TRANSPORT = [
    { first: 0, distance: 188 },
    { first: 4, distance: 192 },
];
const SYNC_BYTE = 0x47;

/**
 * Returns sentences for the publisher, in the words of a node. Files that are no films have none.
 * @type {(file: Bytes) => Promise<string[]>}
 */
export const check = async (file) => describe(await diagnose(file));

/** @type {(obstacles: Obstacles) => string[]} */
export function describe({ isDamaged, video, audio, container }) {
    if (isDamaged) return ['The file is incomplete or damaged, so players may not open it.'];

    // Converting the codecs changes the container too.
    const uncommon = [video, audio].filter(Boolean).join(' and ') || container;
    return uncommon ? [`Not all browsers play ${uncommon}. MP4 with H.264 and AAC plays everywhere.`] : [];
}

/**
 * Returns the obstacles of a file, and the payload of its `moov` if it is an MP4 file.
 * @type {(file: Bytes) => Promise<Obstacles & { moov?: Uint8Array }>}
 */
export async function diagnose(file) {
    const head = await read(file, 0, HEAD);
    try {
        const moov = isMp4(head) ? await readIndex(file) : undefined;
        return { container: uncommonContainer(head), ...(moov && { moov, ...uncommonCodecs(moov) }) };
    } catch (error) {
        if (!(error instanceof DamageError)) throw error;
        return { isDamaged: true };
    }
}

/**
 * Returns the payload of `moov`, or nothing for an image. It can throw a `DamageError`.
 * @type {(file: Bytes) => Promise<Uint8Array | undefined>}
 */
async function readIndex(file) {
    let moov;
    let isImage = false;
    for await (const { type, load } of fileBoxes(file)) {
        if (type === 'moov') moov = (await load()).payload;
        if (moov && (type === 'mdat' || type === 'moof')) break;
        // HEIF and AVIF images have this in place of tracks.
        if (type === 'meta') isImage = true;
    }

    if (!moov && !isImage) throw new DamageError();
    return moov;
}

/** @type {(head: Uint8Array) => string | undefined} */
function uncommonContainer(head) {
    if (hasMark(head, EBML) && !textOf(head).includes('webm')) return 'Matroska';
    if (hasMark(head, 'RIFF') && hasMark(head, 'AVI', 8)) return 'AVI';
    if (hasMark(head, '\x30\x26\xb2\x75\x8e\x66')) return 'Windows Media';
    if (hasMark(head, 'FLV\x01')) return 'Flash Video';
    if (hasMark(head, 'ftypqt', 4)) return 'QuickTime';
    if (hasMark(head, '\0\0\x01\xba')) return 'an MPEG program stream';
    if (hasMark(head, 'OggS') && head.some((_, at) => hasMark(head, '\x80theora', at))) return 'Ogg Theora';

    const isTransport = TRANSPORT.some(({ first, distance }) => [0, 1, 2, 3].every((packet) => head[first + packet * distance] === SYNC_BYTE));
    return isTransport ? 'an MPEG transport stream' : undefined;
}
