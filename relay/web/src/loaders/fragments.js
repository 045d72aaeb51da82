/**
 * Reads the fragmented MP4 of a live stream.
 * @import { Octets } from '../relays/request.js'
 * @import { ByteReader } from './bytes.js'
 * @typedef {{ bytes: Octets, number: number, transfer: number }} Part `transfer` is the seconds from its first byte to its last.
 * @typedef {{ side: number, bitRate: number }} Format Of a quality: the shorter side of its picture, 0 for sound alone, and its bit/s.
 */
import { NsnError } from '../error.js';
import { concat } from '../relays/request.js';
import { toHex } from './bytes.js';

/** Bytes of the header of a box. */
const HEADER = 8;

/** Offsets from the type of a box: of the track in `tfhd`, the first sample's flags in `trun`, and the picture's size in `avc1`. */
const TRACK_AT = 8;
const FLAGS_AT = 24;
const SIZE_AT = 28;

/** Bytes of a part within which the header of its first track lies. */
const FIRST_TRACK = 128;

const VIDEO_TRACK = 1;
const NON_SYNC = 0x1_0000;

const MAX_FURTHER_QUALITIES = 4;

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

/** Whether a part begins with a keyframe. @type {(part: Uint8Array) => boolean} */
export function hasKeyframe(part) {
    const text = asText(part.subarray(0, FIRST_TRACK));
    return numberAt(part, text.indexOf('tfhd') + TRACK_AT) === VIDEO_TRACK && !(numberAt(part, text.indexOf('trun') + FLAGS_AT) & NON_SYNC);
}

/** The boxes that follow `ftyp` in an init segment. @type {(init: Uint8Array) => { moov: Uint8Array, show: Uint8Array }} */
function split(init) {
    const start = numberAt(init, 0);
    const end = start + numberAt(init, start);
    return { moov: init.subarray(start, end), show: init.subarray(end) };
}

/** The shorter side of a stream's picture in pixels; 0 without one. @type {(init: Uint8Array) => number} */
export function sideOf(init) {
    const { moov } = split(init);
    const entry = asText(moov).indexOf('avc1');
    const size = entry < 0 ? 0 : numberAt(moov, entry + SIZE_AT);
    return Math.min(size >>> 16, size & 0xffff);
}

/** The further qualities that the show in the first quality's init segment lists. @type {(init: Uint8Array) => Format[]} */
export function furtherFormats(init) {
    const text = asText(split(init).show.subarray(HEADER));
    try {
        /** @type {{ width: number, height: number, bit_rate: number }[]} */
        const listed = JSON.parse(text.slice(text.indexOf('{'))).qualities ?? [];
        return listed.slice(0, MAX_FURTHER_QUALITIES).map((it) => ({ side: Math.min(it.width, it.height) || 0, bitRate: Number(it.bit_rate) || 0 }));
    } catch {
        return [];
    }
}

/** The media type of a stream, with the codecs in its init segment: H.264, AAC, or both. @type {(init: Uint8Array) => string} */
export function typeOf(init) {
    const { moov } = split(init);
    const text = asText(moov);

    const config = text.indexOf('avcC');
    const profile = config + 'avcC'.length + 1;
    const video = config < 0 ? [] : [`avc1.${toHex(moov.subarray(profile, profile + 3))}`];
    const audio = text.includes('mp4a') ? ['mp4a.40.2'] : [];
    return `${config < 0 ? 'audio' : 'video'}/mp4; codecs="${[...video, ...audio].join()}"`;
}
