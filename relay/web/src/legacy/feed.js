/**
 * The export that `playback/feed.js` had in version 0.2.0.
 * @import { ByteRange } from '../loaders/plain.js'
 * @import { Choice, Playback } from '../playback/feed.js'
 * @import { Rendition } from '../playback/playlist.js'
 *
 * @typedef {{ url: string, offset: number, length: number }} Bytes
 * @typedef {{ init: Bytes, segments: (Bytes & { start: number, end: number })[] }} Playlist
 *
 * @typedef {object} Connection The caller's connection to a relay.
 * @property {number} rate Its estimated rate in bit/s.
 * @property {(rendition: Rendition) => Promise<Playlist>} playlist
 * @property {(bytes: Bytes, signal: AbortSignal) => Promise<Response>} load
 * @property {(error: unknown, failures: number) => Promise<number>} onFailure Returns the pause in milliseconds.
 * @property {() => void} onRecovery
 */
import { feed } from '../playback/feed.js';
import { attach } from '../playback/media-source.js';
import { once } from '../tasks.js';

/** @type {(bytes: Bytes) => ByteRange} */
const rangeOf = ({ url, offset, length }) => ({ path: url, start: offset, end: offset + length });

/** @type {(connection: Connection) => Playback['renditions']} */
const renditionsOf = (connection) => ({
    get rate() {
        return connection.rate;
    },
    set rate(rate) {
        connection.rate = rate;
    },
    async playlist(rendition) {
        const playlist = await connection.playlist(rendition);
        const segments = playlist.segments.map((segment) => ({ range: rangeOf(segment), start: segment.start, end: segment.end }));
        return { init: rangeOf(playlist.init), segments, duration: segments.at(-1)?.end ?? 0 };
    },
    loader: {
        async *read({ path, start, end }, signal, onTransfer) {
            const response = await connection.load({ url: path, offset: start, length: end - start }, signal);
            const reader = response.body?.getReader();
            for (let piece = await reader?.read(); piece?.value; piece = await reader?.read()) {
                onTransfer?.(piece.value.length);
                yield piece.value;
            }
        },
    },
});

/**
 * Gives the player a new media source, from its present time on.
 * @param {HTMLVideoElement} video
 * @param {Choice[]} choices That of the pictures, and that of a separate sound track.
 * @param {number} start Earliest time to begin at, in seconds.
 * @param {Connection} connection
 * @returns {Promise<void>}
 */
export async function play(video, choices, start, connection) {
    const time = Math.max(video.currentTime, start);
    const wasPlaying = !video.paused;
    const closed = new AbortController();
    const { signal } = closed;

    const opening = attach(video, signal);
    video.preload = 'auto';
    if (wasPlaying) video.play().catch(() => undefined);
    const source = await opening;
    source.addEventListener('sourceclose', () => closed.abort());

    await feed({ video, source, renditions: renditionsOf(connection), signal, onOutage: () => undefined, retry: connection }, choices);
    await once(video, 'loadeddata', signal);
    if (time > video.currentTime) video.currentTime = time;
}
