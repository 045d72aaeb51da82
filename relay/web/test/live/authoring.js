/** Checks what a node serves as HLS against Apple's authoring specification. docs/reference/hls.md explains the rules. */
import assert from 'node:assert/strict';
import { writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { folder, run } from '../nodes.js';

/**
 * @typedef {Record<string, string>} Attributes
 * @typedef {{ url: string, text: string, headers: Headers }} Playlist
 * @typedef {{ seconds: number, bytes: Buffer, isRedirected: boolean }} Segment
 * @typedef {Playlist & { target: number, isLive: boolean, segments: Segment[] }} MediaPlaylist
 * @typedef {Record<string, boolean>} Results Whether each rule is met, by its number.
 */

/** Seconds by which times may differ through rounding, and by which the tracks of a film may differ in length. */
const ROUNDING = 0.002;
const TRACK_TOLERANCE = 0.1;

/** @type {(numbers: number[]) => number} */
const sum = (numbers) => numbers.reduce((total, number) => total + number, 0);

/** @type {(segments: Segment[]) => number} */
const duration = (segments) => sum(segments.map(({ seconds }) => seconds));

/** @type {(segments: Segment[]) => number} */
const bitRate = (segments) => (8 * sum(segments.map(({ bytes }) => bytes.length))) / duration(segments);

/** The attributes of all tags with a name. An address in the next line is their `URI`. @type {(text: string, name: string) => Attributes[]} */
export function tags(text, name) {
    return Array.from(text.matchAll(new RegExp(`^#EXT-X-${name}:(.*)(?:\n([^#\n]+))?`, 'gm')), ([, list, URI]) => {
        const pairs = Array.from(list.matchAll(/([A-Z-]+)=(?:"([^"]*)"|([^,]*))/g), ([, key, quoted, plain]) => [key, quoted ?? plain]);
        return { URI, ...Object.fromEntries(pairs) };
    });
}

/** @type {(url: string | URL) => Promise<Playlist>} */
export async function loadPlaylist(url) {
    const response = await fetch(url);
    assert.equal(response.status, 200, String(url));
    return { url: response.url, text: await response.text(), headers: response.headers };
}

/** `range` is `LENGTH@START`. @type {(url: URL, range?: string) => Promise<Omit<Segment, 'seconds'>>} */
async function loadBytes(url, range) {
    const [length, start] = range?.split('@').map(Number) ?? [];
    const response = await fetch(url, { headers: range ? { range: `bytes=${start}-${start + length - 1}` } : {} });
    assert.ok(response.ok, String(url));
    return { bytes: Buffer.from(await response.arrayBuffer()), isRedirected: response.redirected };
}

/** @type {(url: URL) => Promise<MediaPlaylist>} */
async function loadMedia(url) {
    const playlist = await loadPlaylist(url);
    const segments = [];
    for (const [, seconds, range, name] of playlist.text.matchAll(/#EXTINF:(.*),\n(?:#EXT-X-BYTERANGE:(.*)\n)?(.*)/g)) {
        segments.push({ seconds: Number(seconds), ...(await loadBytes(new URL(name, url), range)) });
    }
    assert.ok(segments.length > 0, playlist.text);

    const target = Number(/TARGETDURATION:(\d+)/.exec(playlist.text)[1]);
    return { ...playlist, target, isLive: !playlist.text.includes('#EXT-X-ENDLIST'), segments };
}

/** The highest bit rate of successive segments that last 0.5 to 1.5 target durations. @type {(media: MediaPlaylist) => number} */
function peakRate({ segments, target }) {
    const runs = segments.flatMap((_, first) => segments.map((_, last) => segments.slice(first, last + 1)));
    return Math.max(...runs.filter((it) => Math.abs(duration(it) - target) <= target / 2).map(bitRate));
}

/** The rules for the video itself, as ffprobe reads it. @type {(variant: Attributes, media: MediaPlaylist) => Promise<Results>} */
async function checkVideo(variant, { url, text, segments }) {
    const [map] = tags(text, 'MAP');
    assert.ok(map, `8.20: ${text}`);
    const init = await loadBytes(new URL(map.URI, url), map.BYTERANGE);
    const pieces = [init, ...segments].map(({ bytes }) => bytes);
    await writeFile(join(folder, 'variant.mp4'), Buffer.concat(pieces));
    const { stdout } = await run('ffprobe', ...'-v error -select_streams v -show_streams -show_packets -of json variant.mp4'.split(' '));
    const { streams: [video], packets } = JSON.parse(stdout);

    const starts = segments.map((_, index) => sum(pieces.slice(0, index + 1).map(({ length }) => length)));
    const firstFrames = starts.map((start) => packets.find(({ pos }) => Number(pos) >= start));
    const timeOf = (packet) => packet.dts_time - packets[0].dts_time;
    const frame = timeOf(packets.at(-1)) / (packets.length - 1);
    return {
        '1.10': video.codec_tag_string === 'avc1',
        '7.3': packets.every((packet, index) => Math.abs(timeOf(packet) - index * frame) < ROUNDING),
        '7.4': firstFrames.every(({ flags }) => flags.includes('K')),
        '8.1': firstFrames.every((packet, index) => Math.abs(timeOf(packet) - duration(segments.slice(0, index))) <= frame),
        '9.1': /^avc1\.\w{6},mp4a\.40\.\d+$/.test(variant.CODECS),
        '9.2': variant.RESOLUTION === `${video.width}x${video.height}`,
        '9.15': Math.abs(variant['FRAME-RATE'] - 1 / frame) < 0.5,
    };
}

/** @type {(variant: Attributes, media: MediaPlaylist, sounds: MediaPlaylist[]) => Results} */
function checkRates(variant, media, sounds) {
    const withSound = (rateOf) => rateOf(media) + Math.max(0, ...sounds.map(rateOf));
    const average = withSound(({ segments }) => bitRate(segments)) / variant['AVERAGE-BANDWIDTH'];
    const peak = withSound(peakRate) / variant.BANDWIDTH;

    if (media.isLive) return { '1.28': average < 1.1, '1.29': peak < 1.25 };
    return { '1.26': Math.abs(average - 1) <= 0.1, '1.27': Math.abs(peak - 1) <= 0.1 };
}

/** @type {(media: MediaPlaylist) => Results} */
function checkMedia({ text, target, isLive, segments }) {
    const [control] = tags(text, 'SERVER-CONTROL');
    return {
        '7.7': segments.every(({ seconds }) => seconds <= target + 0.5),
        '8.4': !isLive || text.includes('#EXT-X-PROGRAM-DATE-TIME:'),
        '8.6': isLive || text.includes('#EXT-X-PLAYLIST-TYPE:VOD'),
        '8.11': !isLive || segments.length >= 6,
        '8.18': segments.every(({ isRedirected }) => !isRedirected),
        '14.3': tags(text, 'PART-INF').every((info) => control['PART-HOLD-BACK'] >= 3 * info['PART-TARGET']),
    };
}

/** @type {(playlist: Playlist) => Results} */
const checkDelivery = ({ headers }) => ({
    '10.1': headers.get('content-encoding') === 'gzip',
    '10.4': headers.get('content-type') === 'application/vnd.apple.mpegurl',
});

/**
 * The numbers of the rules that a multivariant playlist, or what it names, does not meet. It expects H.264 at a constant
 * frame rate, with AAC.
 * @type {(url: string) => Promise<Set<string>>}
 */
export async function unmetRules(url) {
    const main = await loadPlaylist(url);
    const variants = tags(main.text, 'STREAM-INF');
    assert.ok(variants.length > 0, `no multivariant playlist: ${url}`);

    const renditions = tags(main.text, 'MEDIA');
    const loadAll = (listed) => Promise.all(listed.map(({ URI }) => loadMedia(new URL(URI, main.url))));
    const videos = await loadAll(variants);
    const sounds = await loadAll(renditions.filter(({ TYPE }) => TYPE === 'AUDIO'));
    const subtitles = await loadAll(renditions.filter(({ TYPE }) => TYPE === 'SUBTITLES'));

    const all = [...videos, ...sounds, ...subtitles];
    const results = [...all.map(checkMedia), ...[main, ...all].map(checkDelivery)];
    for (const [index, variant] of variants.entries()) {
        results.push(await checkVideo(variant, videos[index]), checkRates(variant, videos[index], sounds));
    }
    results.push({
        '5.3': subtitles.every(({ segments }) => segments[0].bytes.includes('X-TIMESTAMP-MAP')),
        '6.1': tags(main.text, 'I-FRAME-STREAM-INF').length > 0,
        '8.2': [...videos, ...sounds].every(({ target }) => target === videos[0].target),
        // Live playlists end at different times.
        '8.7': all.every(({ isLive, segments }) => isLive || Math.abs(duration(segments) - duration(videos[0].segments)) < TRACK_TOLERANCE),
        '8.10': renditions.every(({ LANGUAGE }) => LANGUAGE),
        '9.9': variants.length > 1,
        '9.12': main.text.includes('#EXT-X-INDEPENDENT-SEGMENTS'),
    });
    return new Set(results.flatMap((result) => Object.keys(result).filter((rule) => !result[rule])));
}
