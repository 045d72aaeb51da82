/**
 * Finds the tags in which phones and cameras store where a film or photo was made. They are blanked in place, so all
 * positions in the file stay valid. The counterpart in Rust is `relay/media/src/mp4/location.rs`.
 */
import { boxes, DamageError, fileBoxes, find, isMp4 } from './boxes.js';
import { hasMark, numberAt, read, textOf } from './bytes.js';
import { EBML } from './check.js';
import { gpsParts } from './exif.js';

/**
 * @import { Box } from './boxes.js'
 * @import { Patch } from './bytes.js'
 * @import { Bytes } from './tus.js'
 */

/** Bytes that are searched at the beginning of a JPEG file, and at both ends of a Matroska file. */
const SEARCHED = 1 << 20;

/** Boxes of the index that may contain tags, and the boxes that hold those. */
const CONTAINERS = ['moov', 'trak', 'mdia', 'minf', 'stbl'];
const HOLDERS = ['udta', 'meta', 'uuid'];

/** Boxes within a holder that are no tags. */
const FRAMING = ['hdlr', 'keys', 'free'];

/** Maximum number of boxes around a tag: the containers, `udta`, `meta` and `ilst`. */
const MAX_DEPTH = 8;

/** The type of the `uuid` box with XMP (XMP specification, part 3). */
const XMP_UUID = '\xbe\x7a\xcf\xcb\x97\xa9\x42\xe8\x9c\x71\x99\x94\x91\xe3\xaf\xac';

/** Ids of Matroska's elements (RFC 9559). The language and the default flag may come between the two. */
const TAG_NAME = 0x45a3;
const TAG_STRING = 0x4487;
const MAX_ELEMENTS = 4;

/** Markers of JPEG: the segment with Exif or XMP, and the start of the image data. */
const APP1 = 0xe1;
const START_OF_SCAN = 0xda;
const EXIF = 'Exif\0\0';

const FREE = new TextEncoder().encode('free');
const SPACE = 0x20;

/**
 * The patches that blank the location tags of an MP4, QuickTime, Matroska or JPEG file.
 * @type {(file: Bytes) => Promise<Patch[]>}
 */
export async function locationPatches(file) {
    const head = await read(file, 0, SEARCHED);
    const isPadded = head[0] === 0 && hasMark(head, 'free', 4);
    /** @type {Patch[]} */
    const patches = [];

    if (isMp4(head) || isPadded) {
        await searchMp4(file, patches);
    } else if (hasMark(head, EBML)) {
        new Search(0, head, patches).matroska();

        const start = file.size - SEARCHED;
        if (start > 0) new Search(start, await read(file, start, file.size), patches).matroska();
    } else if (hasMark(head, '\xff\xd8')) {
        new Search(0, head, patches).jpeg(head.subarray(2));
    }
    return patches;
}

/** @type {(file: Bytes, patches: Patch[]) => Promise<void>} */
async function searchMp4(file, patches) {
    try {
        for await (const { type, start, load } of fileBoxes(file)) {
            if (type !== 'moov' && !HOLDERS.includes(type)) continue;
            const box = await load();
            new Search(start, box.whole, patches).index(box, 0);
        }
    } catch (error) {
        // A damaged file is published too, with the tags that come before the damage.
        if (!(error instanceof DamageError)) throw error;
    }
}

/** A search in a part of a file. Each array that its methods take is a view of that part. */
class Search {
    /** Whether the current holder has a tag that is no location. */
    hasOtherTags = false;

    /**
     * @param {number} start Position of `bytes` in the file.
     * @param {Uint8Array} bytes
     * @param {Patch[]} patches Receives what is found.
     */
    constructor(start, bytes, patches) {
        this.start = start;
        this.bytes = bytes;
        this.patches = patches;
    }

    /**
     * Replaces the beginning of `part`, by default all of it with zeros.
     * @param {Uint8Array} part
     */
    replace(part, bytes = new Uint8Array(part.length)) {
        this.patches.push({ at: this.start + part.byteOffset - this.bytes.byteOffset, bytes });
    }

    /** @param {Box} box Becomes padding. */
    free({ whole, payload }) {
        this.replace(whole.subarray(4), FREE);
        this.replace(payload);
    }

    /** @type {(box: Box, depth: number) => void} */
    index(box, depth) {
        if (CONTAINERS.includes(box.type) && depth < MAX_DEPTH) {
            for (const child of boxes(box.payload)) this.index(child, depth + 1);
            return;
        }

        const before = this.patches.length;
        this.hasOtherTags = false;
        this.tag(box, depth);
        // Unlike a node, this package also frees a holder that has become empty. The ids of published films depend on that.
        if (HOLDERS.includes(box.type) && this.patches.length > before && !this.hasOtherTags) this.free(box);
    }

    /** @type {(box: Box, depth: number) => void} */
    tag(box, depth) {
        const { type, payload } = box;
        if (isLocation(box)) {
            this.free(box);
        } else if (type === 'XMP_' || type === 'xml ') {
            this.xmp(payload);
        } else if (type === 'uuid' && hasMark(payload, XMP_UUID)) {
            this.xmp(payload.subarray(XMP_UUID.length));
        } else if (type === 'meta' && depth < MAX_DEPTH) {
            this.meta(payload, depth + 1);
        } else if ((type === 'udta' || type === 'ilst') && depth < MAX_DEPTH) {
            for (const child of boxes(payload)) this.tag(child, depth + 1);
        } else if (!FRAMING.includes(type)) {
            this.hasOtherTags = true;
        }
    }

    /**
     * Apple's form: `keys` lists names, and the type of an item in `ilst` is the number of its name.
     * @type {(payload: Uint8Array, depth: number) => void}
     */
    meta(payload, depth) {
        // MP4 has a version and flags here, QuickTime has none.
        const children = numberAt(payload, 0, 4) === 0 ? payload.subarray(4) : payload;
        const locationKeys = Array.from(boxes(find(children, 'keys')?.subarray(8)), (key) => namesLocation(key.payload));

        for (const child of boxes(children)) {
            if (child.type !== 'ilst') {
                this.tag(child, depth);
                continue;
            }
            for (const item of boxes(child.payload)) {
                if (locationKeys[numberAt(item.whole, 4, 4) - 1]) this.free(item);
                else this.tag(item, depth + 1);
            }
        }
    }

    /** @param {Uint8Array} packet Is blanked as a whole if it has a position. White space is the padding of XMP. */
    xmp(packet) {
        if (/GPSLatitude/i.test(textOf(packet))) this.replace(packet, new Uint8Array(packet.length).fill(SPACE));
        else this.hasOtherTags = true;
    }

    matroska() {
        for (let at = 0; at < this.bytes.length; at++) {
            const value = numberAt(this.bytes, at, 2) === TAG_NAME && matroskaLocation(this.bytes.subarray(at));
            if (value) this.replace(value);
        }
    }

    /** @param {Uint8Array} segments Each has a marker and a length of two bytes. The length counts itself. */
    jpeg(segments) {
        while (segments[0] === 0xff && segments[1] !== START_OF_SCAN) {
            const end = 2 + numberAt(segments, 2, 2);
            if (!(end >= 4 && end <= segments.length)) return;

            const payload = segments.subarray(4, end);
            if (segments[1] === APP1 && hasMark(payload, EXIF)) {
                for (const part of gpsParts(payload.subarray(EXIF.length))) this.replace(part);
            } else if (segments[1] === APP1) {
                this.xmp(payload);
            }
            segments = segments.subarray(end);
        }
    }
}

/**
 * Whether a box is the location tag of Android and QuickTime, that of 3GPP, or a free-form one of iTunes.
 * @type {(box: Box) => boolean}
 */
function isLocation({ type, payload }) {
    // Version and flags come before the name.
    const name = type === '----' && find(payload, 'name')?.subarray(4);
    return name ? namesLocation(name) : type === '©xyz' || type === 'loci';
}

/**
 * Whether a tag is `location`, `LOCATION-eng`, `com.apple.quicktime.location.ISO6709` or the like.
 * @type {(name: Uint8Array) => boolean}
 */
const namesLocation = (name) => /(^|[._-])location($|[._-])/i.test(textOf(name));

/**
 * The value of the location tag whose name is the first of `elements`, unless it is blank.
 * @type {(elements: Uint8Array) => Uint8Array | undefined}
 */
function matroskaLocation(elements) {
    for (let count = 0; count <= MAX_ELEMENTS; count++) {
        // An id has two bytes here, and a value of up to 126 bytes has a length of one byte.
        const length = numberAt(elements, 2, 1) - 0x80;
        const value = elements.subarray(3, 3 + length);
        if (value.length !== length || (count === 0 && !namesLocation(value))) break;

        if (numberAt(elements, 0, 2) === TAG_STRING) return value.some((byte) => byte !== 0) ? value : undefined;
        elements = elements.subarray(3 + length);
    }
    return undefined;
}
