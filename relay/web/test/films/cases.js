/** The films of the test, as `make.js` takes them. */
import { createHash } from 'node:crypto';

const LARGE = { width: 600, height: 450 };
const LEAN = { width: 1280, height: 720, kbit: 250 };
const SHORT_SOUND = { video: { ...LARGE, end: 70, kbit: 300 }, sounds: [{ end: 4.2 }] };
const LATE_SOUND = { video: { ...LARGE, end: 10 }, sounds: [{ start: 6 }] };

/** Kinds of files that are hard to convert. */
export const NAMED = {
    'spatial audio of an iPhone': { container: 'mov', video: { ...LARGE, codec: 'hevc' }, sounds: [{}, { codec: 'apac' }], notes: [/apac sound track is left out/] },
    'HDR from a phone': { container: 'mov', video: { ...LARGE, codec: 'hdr' }, isRotated: true, notes: [/HDR colours/] },
    'a lean film': { video: LEAN, sounds: [] },
    'sound that ends early': SHORT_SOUND,
    'sound that begins late': { ...LATE_SOUND, container: 'mkv' },
    'sound that begins a moment late': { sounds: [{ start: 0.2 }] },
    'pictures that begin late': { container: 'flv', video: { start: 1 } },
    'pictures that end early': { video: LARGE, sounds: [{ end: 45 }] },
    'a gap in the sound': { container: 'mkv', video: LARGE, sounds: [{ codec: 'opus', gap: { start: 1.2, end: 2.4 } }] },
    'pixels of 3:2': { video: { ...LARGE, sar: 1.5 } },
    'pixels of 3:2 in VP8': { container: 'webm', video: { codec: 'vp8', sar: 1.5 }, sounds: [] },
    'only keyframes': { video: { ...LARGE, group: 1 } },
    'one keyframe': { video: { ...LARGE, group: 9999, end: 16 } },
    'H.264 in AVI': { container: 'avi', video: LARGE, sounds: [] },
    'a cut between keyframes': { video: { ...LARGE, group: 100 }, cut: 2 },
    'a cut within a picture': { cut: 0.505 },
    'two subtitles in one language': { container: 'mkv', subtitles: ['eng', 'eng'] },
    'subtitles that ffmpeg cannot read': { container: 'mkv', subtitles: ['eng'], hasUnknownSubtitles: true, notes: [/have a format that/] },
    'a recording that turns upright': { container: 'webm', video: { codec: 'vp8', width: 800, height: 450 }, sounds: [], turnsAt: 2 },
};

/** Films as version 0.3.0 converted them: the tracks as they are, and 360p at this rate in kbit/s. */
export const PUBLISHED = {
    'a lower quality with more bits': { video: LEAN, lowerKbit: 800 },
    'sound that ends early': { ...SHORT_SOUND, lowerKbit: 100 },
    // Firefox ignores the late start, also in the original file (docs/reference/films.md).
    'sound that begins late': { ...LATE_SOUND, lowerKbit: 100, isSoundOffIn: 'firefox' },
};

/** What each container holds. AVI has no times, so its tracks have neither a late start nor gaps. */
const CONTAINERS = {
    mp4: { video: ['h264', 'h264', 'hevc', 'mpeg4'], sound: ['aac', 'aac', 'ac3', 'mp3'], hasText: true, hasEdits: true },
    mov: { video: ['h264', 'hevc', 'h264 with 10 bits'], sound: ['aac', 'alac'], hasEdits: true },
    mkv: { video: ['h264', 'h264', 'vp9', 'mpeg2'], sound: ['aac', 'opus', 'flac', 'eac3', 'pcm'], hasText: true },
    webm: { video: ['vp8', 'vp9'], sound: ['opus', 'vorbis'], hasText: true },
    ts: { video: ['h264', 'mpeg2'], sound: ['aac', 'ac3', 'mp2'] },
    flv: { video: ['h264'], sound: ['aac'], maxSounds: 1 },
    avi: { video: ['mpeg4'], sound: ['pcm', 'ac3'], lacksTimes: true },
};

const SIZES = ['320x180', '320x180', '180x320', '322x242', '600x450', '450x600', '854x480'];

/** Numbers from 0 to 1 that follow from a seed. */
function randomNumbers(seed) {
    let count = 0;
    return () => createHash('sha256').update(`${seed} ${count++}`).digest().readUInt32BE() / 2 ** 32;
}

/** The film of a seed. */
export function seeded(seed) {
    const random = randomNumbers(seed);
    const pick = (list) => list[Math.floor(random() * list.length)];
    const between = (min, max) => Number((min + random() * (max - min)).toFixed(2));
    const sometimes = (values) => (random() < 0.3 ? values : {});

    const container = pick(Object.keys(CONTAINERS));
    const can = CONTAINERS[container];
    const ifTimed = (values) => (can.lacksTimes ? {} : sometimes(values));

    const codec = pick(can.video);
    const [width, height] = pick(SIZES).split('x').map(Number);
    const odd = codec.startsWith('vp') ? pick([0, 1]) : 0;
    const video = {
        ...{ codec, width: width + odd, height: height + odd },
        ...{ rate: pick([10, 15, 24_000 / 1001, 25, 30, height < 400 ? 60 : 12]), group: pick([1, 12, 50, 250]), kbit: pick([80, 400, 2000]) },
        ...(codec === 'mpeg2' ? {} : sometimes({ sar: pick([0.75, 1.5]) })),
        ...ifTimed({ start: between(0.1, 1.5) }),
    };

    const sounds = Array.from({ length: Math.min(pick([0, 1, 1, 1, 2, 3]), can.maxSounds ?? Infinity) }, () => {
        const codec = pick(can.sound);
        return {
            ...{ codec, hertz: codec === 'opus' ? 48_000 : pick([32_000, 44_100, 48_000]), channels: pick([1, 2, codec.startsWith('mp') ? 2 : 6]) },
            ...ifTimed({ start: between(0.02, 1.2) }),
            ...ifTimed({ gap: { start: 2, end: between(2.03, 2.5) } }),
            ...sometimes({ end: between(2.6, 7) }),
        };
    });

    const subtitles = can.hasText ? pick([[], [], ['ger'], ['eng', 'eng', 'fre']]) : [];
    const edits = can.hasEdits && subtitles.length === 0 ? { ...sometimes({ cut: between(0.1, 1.5) }), ...sometimes({ isRotated: true }) } : {};
    return { container, video, sounds, subtitles, ...edits };
}
