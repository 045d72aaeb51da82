/**
 * Reads the fragmented MP4 of a live stream.
 * @import { Octets } from '../relays/request.js'
 * @import { ByteReader } from './bytes.js'
 * @typedef {{ bytes: Octets, number: number, transfer: number }} Part `transfer` is the seconds from its first byte to its last.
 */
import { NsnError } from '../error.js';
import { concat } from '../relays/request.js';
import { toHex } from './bytes.js';

/** Bytes of the header of a box. */
const HEADER = 8;

/** @type {(bytes: Uint8Array, at: number) => number} */
const numberAt = (bytes, at) => new DataView(bytes.buffer, bytes.byteOffset, bytes.length).getUint32(at);

/** @type {(bytes: Uint8Array) => string} One character for each byte. */
const asText = (bytes) => new TextDecoder('latin1').decode(bytes);

/** @type {(reader: ByteReader) => Promise<{ type: string, pieces: Octets[] }>} */
async function readBox(reader) {
    const header = await reader.read(HEADER);
    const length = numberAt(header, 0);
    return { type: asText(header.subarray(4)), pieces: [header, await reader.read(length - HEADER)] };
}

/**
 * The parts that follow the init segment of an endless response, numbered from `first` on.
 * @type {(reader: ByteReader, first: number) => AsyncGenerator<Part, void>}
 */
export async function* readParts(reader, first) {
    for (let number = first; await reader.hasMore(); ) {
        const began = performance.now();
        const { type, pieces } = await readBox(reader);
        // A relay sends this after a long silence. The next head shows whether the sender pauses.
        if (type === 'free') return;
        if (type !== 'moof') throw new NsnError('corrupt', 'the relay sent an invalid stream');

        const bytes = concat([...pieces, ...(await readBox(reader)).pieces]);
        yield { bytes, number: number++, transfer: (performance.now() - began) / 1000 };
    }
}

/** The media type of a stream, with the codecs in its init segment: H.264, AAC, or both. @type {(init: Uint8Array) => string} */
export function typeOf(init) {
    // The show's title follows `moov`, and may contain any letters.
    const start = numberAt(init, 0);
    const moov = init.subarray(start, start + numberAt(init, start));
    const text = asText(moov);

    const config = text.indexOf('avcC');
    const profile = config + 'avcC'.length + 1;
    const video = config < 0 ? [] : [`avc1.${toHex(moov.subarray(profile, profile + 3))}`];
    const audio = text.includes('mp4a') ? ['mp4a.40.2'] : [];
    return `${config < 0 ? 'audio' : 'video'}/mp4; codecs="${[...video, ...audio].join()}"`;
}
