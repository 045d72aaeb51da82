/** Reads the duration that a container states. Browsers report none for a format that they cannot play. */
import { find } from './boxes.js';
import { hasMark, numberAt } from './bytes.js';

/** Ids of Matroska's elements (RFC 9559). */
const SEGMENT = '\x18\x53\x80\x67';
const INFO = '\x15\x49\xa9\x66';
const TIMESTAMP_SCALE = '\x2a\xd7\xb1';
const DURATION = '\x44\x89';

/** Nanoseconds of a Matroska timestamp unless the file says otherwise. */
const DEFAULT_SCALE = 1e6;

/**
 * Seconds of an MP4 file by the payload of its `moov`. It is 0 or NaN if that does not state them.
 * @type {(moov: Uint8Array) => number}
 */
export function mp4Seconds(moov) {
    const header = find(moov, 'mvhd') ?? new Uint8Array();
    // Version, flags and two dates come first.
    const scaleAt = 4 + 2 * timeLength(header);
    const scale = numberAt(header, scaleAt, 4);
    if (!find(moov, 'mvex')) return numberAt(header, scaleAt + 4, timeLength(header)) / scale;

    // `mvhd` does not count fragments.
    const extended = find(moov, 'mvex', 'mehd') ?? new Uint8Array();
    return numberAt(extended, 4, timeLength(extended)) / scale;
}

/** @type {(payload: Uint8Array) => number} Bytes of a time in a box, by the box's version. */
const timeLength = ([version]) => (version === 1 ? 8 : 4);

/**
 * Seconds of a Matroska or WebM file. It is 0 if the file states none, and NaN if `head` is too short to tell.
 * @type {(head: Uint8Array) => number}
 */
export function matroskaSeconds(head) {
    const info = findElement(findElement(head, SEGMENT), INFO);
    if (!info) return NaN;

    const duration = findElement(info, DURATION);
    if (duration?.length !== 4 && duration?.length !== 8) return 0;

    const view = new DataView(duration.buffer, duration.byteOffset);
    const timestamps = duration.length === 4 ? view.getFloat32(0) : view.getFloat64(0);
    const scale = findElement(info, TIMESTAMP_SCALE);
    return (timestamps * (scale ? numberAt(scale, 0, scale.length) : DEFAULT_SCALE)) / 1e9;
}

/**
 * The payload of the first element with an id, as far as `elements` has it.
 * @type {(elements: Uint8Array | undefined, id: string) => Uint8Array | undefined}
 */
function findElement(elements, id) {
    while (elements?.length) {
        const sizeAt = integerLength(elements[0]);
        const sizeLength = integerLength(elements[sizeAt]);
        const start = sizeAt + sizeLength;
        const size = elements.slice(sizeAt, start).map((byte, at) => (at === 0 ? byte & (0xff >> sizeLength) : byte));
        const end = start + numberAt(size, 0, size.length);

        if (hasMark(elements, id)) return elements.subarray(start, end);
        elements = elements.subarray(end);
    }
    return undefined;
}

/** @type {(first?: number) => number} Bytes of an EBML integer: one more than the leading zeros of its first byte. */
const integerLength = (first = 0) => Math.clz32(first << 24) + 1;
