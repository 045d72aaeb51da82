/** Finds the position in the Exif data of a photo. */
import { hasMark, numberAt } from './bytes.js';

/** Tags for the position of the GPS directory, and for the latitude within it. */
const GPS_DIRECTORY = 0x8825;
const GPS_LATITUDE = 2;

/** Exif 3.0 defines this many GPS tags. */
const MAX_GPS_TAGS = 32;

/** A directory has a count, and then entries: a tag, and these fields at these positions. */
const COUNT_LENGTH = 2;
const ENTRY = { type: 2, count: 4, value: 8, length: 12 };

/**
 * Bytes of one value by its type: SHORT, LONG, SLONG, RATIONAL and SRATIONAL. The others have one.
 * @type {Record<number, number>}
 */
const TYPE_LENGTHS = { 3: 2, 4: 4, 9: 4, 5: 8, 10: 8 };

/**
 * The parts of `tiff` that hold the GPS directory and its values, if a latitude is among them.
 * @type {(tiff: Uint8Array) => Generator<Uint8Array>}
 */
export function* gpsParts(tiff) {
    const isBigEndian = hasMark(tiff, 'MM');
    /** @type {(at: number, length: number) => number} */
    const number = (at, length) => (isBigEndian ? numberAt(tiff, at, length) : numberAt(tiff.slice(at, at + length).reverse(), 0, length));
    /** @type {(directory: number) => number[]} */
    const entriesOf = (directory) => {
        const length = Math.min(number(directory, COUNT_LENGTH), tiff.length / ENTRY.length);
        return Array.from({ length }, (_, index) => directory + COUNT_LENGTH + index * ENTRY.length);
    };

    const pointer = entriesOf(number(4, 4)).find((entry) => number(entry, 2) === GPS_DIRECTORY);
    if (pointer === undefined) return;

    const directory = number(pointer + ENTRY.value, 4);
    const entries = entriesOf(directory);
    const end = directory + COUNT_LENGTH + number(directory, COUNT_LENGTH) * ENTRY.length;
    if (end > tiff.length || !entries.some((entry) => number(entry, 2) === GPS_LATITUDE)) return;
    yield tiff.subarray(directory, end);

    for (const entry of entries.slice(0, MAX_GPS_TAGS)) {
        const length = (TYPE_LENGTHS[number(entry + ENTRY.type, 2)] ?? 1) * number(entry + ENTRY.count, 4);
        const start = number(entry + ENTRY.value, 4);
        // Shorter values are within their entry.
        if (length > 4 && start + length <= tiff.length) yield tiff.subarray(start, start + length);
    }
}
