/**
 * Names the codecs of an MP4 file that not all browsers play. A codec that is not listed as common is one of them.
 * The counterpart in Rust is `relay/media/src/mp4/sample_entry.rs`.
 */
import { boxes, find } from './boxes.js';
import { hasMark, numberAt } from './bytes.js';

/** @import { Box } from './boxes.js' */

/** Types of sample entries that all browsers play, whatever their configuration. */
const COMMON_VIDEO = ['vp08', 'vp09', 'av01'];
const COMMON_AUDIO = ['.mp3', 'ms\0U', 'Opus', 'fLaC'];

/** Types of the video tracks that hold the images of chapters. */
const IMAGES = ['jpeg', 'png '];

/** Names for people, each with the types of its sample entries. */
const VIDEO_NAMES = {
    'HEVC (H.265)': ['hvc1', 'hev1'],
    'Dolby Vision': ['dvh1', 'dvhe'],
    'Apple ProRes': ['ap4h', 'apch', 'apcn', 'apco', 'apcs'],
    encrypted: ['encv'],
};

/** The same for sound. Numbers are the object types of an `mp4a` entry. */
const AUDIO_NAMES = {
    'AC-3 (Dolby Digital)': ['ac-3', 0xa5],
    'E-AC-3 (Dolby Digital Plus)': ['ec-3', 0xa6],
    DTS: ['dtsc', 'dtse', 'dtsh', 'dtsl', 0xa9, 0xaa, 0xab, 0xac],
    'Apple Lossless': ['alac'],
    encrypted: ['enca'],
    uncompressed: ['fl32', 'fl64', 'in24', 'in32', 'ipcm', 'lpcm', 'raw ', 'sowt', 'twos'],
};

const H264_PROFILES = { 'H.264 with 10 bits per colour': [110], 'H.264 with 4:2:2 colours': [122], 'H.264 with 4:4:4 colours': [44, 244] };
const MPEG2_OBJECT_TYPES = [0x60, 0x61, 0x62, 0x63, 0x64, 0x65];

/** Bytes before the boxes of a sample entry. Those of sound depend on the entry's version. */
const VIDEO_FIELDS = 78;
const AUDIO_FIELDS = [28, 44, 64];

/** Tags of the descriptors in `esds` (ISO/IEC 14496-1, 7.2.6). */
const STREAM_DESCRIPTOR = 3;
const DECODER_DESCRIPTOR = 4;

/**
 * The uncommon codecs in the payload of `moov`: that of the first video track unless another one is common, and the same for sound.
 * @type {(moov: Uint8Array) => { video: string | undefined, audio: string | undefined }}
 */
export function uncommonCodecs(moov) {
    const video = [...sampleEntries(moov, 'vide')].filter(({ type }) => !IMAGES.includes(type)).map(uncommonVideo);
    const audio = [...sampleEntries(moov, 'soun')].map(uncommonAudio);
    return { video: video.includes(undefined) ? undefined : video[0], audio: audio.includes(undefined) ? undefined : audio[0] };
}

/** @type {(moov: Uint8Array, handlerType: string) => Generator<Box>} */
export function* sampleEntries(moov, handlerType) {
    for (const { type, payload } of boxes(moov)) {
        const handler = type === 'trak' && find(payload, 'mdia', 'hdlr');
        if (!handler || !hasMark(handler, handlerType, 8)) continue;

        // Version, flags and the number of entries come first.
        const [entry] = boxes(find(payload, 'mdia', 'minf', 'stbl', 'stsd')?.subarray(8));
        if (entry) yield entry;
    }
}

/** @type {(entry: Box) => string | undefined} */
function uncommonVideo({ type, payload }) {
    const config = payload.subarray(VIDEO_FIELDS);
    if (type === 'avc1' || type === 'avc3') return nameOf(H264_PROFILES, find(config, 'avcC')?.[1]);
    if (type === 'mp4v') return MPEG2_OBJECT_TYPES.includes(objectType(find(config, 'esds'))) ? 'MPEG-2' : 'MPEG-4 Part 2 (DivX, Xvid)';
    return COMMON_VIDEO.includes(type) ? undefined : (nameOf(VIDEO_NAMES, type) ?? printable(type));
}

/** @type {(entry: Box) => string | undefined} */
function uncommonAudio({ type, payload }) {
    if (type !== 'mp4a') return COMMON_AUDIO.includes(type) ? undefined : (nameOf(AUDIO_NAMES, type) ?? printable(type));

    const version = numberAt(payload, 8, 2);
    const config = payload.subarray(AUDIO_FIELDS[version] ?? AUDIO_FIELDS[0]);
    return nameOf(AUDIO_NAMES, objectType(find(config, 'esds') ?? find(config, 'wave', 'esds')));
}

/** @type {(names: Record<string, unknown[]>, code: unknown) => string | undefined} */
const nameOf = (names, code) => Object.keys(names).find((name) => names[name]?.includes(code));

/** @type {(type: string) => string} */
const printable = (type) => type.replace(/[^ -~]/g, (character) => `\\x${character.charCodeAt(0).toString(16).padStart(2, '0')}`);

/**
 * The object type in the payload of `esds`, or NaN.
 * @type {(esds: Uint8Array | undefined) => number}
 */
function objectType(esds) {
    // The box begins with version and flags, and the stream's descriptor with an id and flags.
    const stream = descriptor(esds?.subarray(4), STREAM_DESCRIPTOR);
    return descriptor(stream?.subarray(3), DECODER_DESCRIPTOR)?.[0] ?? NaN;
}

/**
 * What follows the header of a descriptor: its tag, and a length of up to four bytes with 7 bits each.
 * @type {(bytes: Uint8Array | undefined, tag: number) => Uint8Array | undefined}
 */
function descriptor(bytes, tag) {
    if (bytes?.[0] !== tag) return undefined;
    const last = bytes.subarray(1, 5).findIndex((byte) => byte < 0x80);
    return last < 0 ? undefined : bytes.subarray(last + 2);
}
