/** The exports that `playback/live.js` had in version 0.2.0: a player of an endless MP4 response. */

export { sleep } from '../tasks.js';

/** Seconds of buffer above which it plays 10 % faster, and 25 % faster. */
const ENOUGH = 0.9;
const MUCH = 1.8;

/** Seconds by which a player may fall behind before the stream is opened anew. */
const MAX_LAG = 5.5;

/** Milliseconds between two looks at the buffer, and their number for one decision: the buffer grows in steps. */
export const LOOK = 250;
const LOOKS = 8;

/** Milliseconds without a new picture after which the stream is opened anew. */
const STUCK = 15_000;

/** @type {(target: EventTarget, type: string) => Promise<Event>} */
const once = (target, type) => new Promise((resolve) => target.addEventListener(type, resolve, { once: true }));

/** Whether the browser needs {@link feed}. Firefox drops half of the pictures when it loads a stream itself. @type {() => boolean} */
export const needsFeed = () => navigator.userAgent.includes('Firefox');

/**
 * Plays an endless MP4 response through a media source.
 * @param {HTMLVideoElement} video
 * @param {string} url
 * @returns {Promise<void>}
 */
export async function feed(video, url) {
    const source = new MediaSource();
    video.src = URL.createObjectURL(source);
    await once(source, 'sourceopen');
    URL.revokeObjectURL(video.src);

    const buffer = source.addSourceBuffer('video/mp4');
    const write = async (/** @type {BufferSource} */ piece) => {
        buffer.appendBuffer(piece);
        await once(buffer, 'updateend');
        if (buffer.buffered.length > 0 && video.currentTime < buffer.buffered.start(0)) video.currentTime = buffer.buffered.start(0);
    };
    await fetch(url).then(({ body }) => body?.pipeTo(new WritableStream({ write }))).catch(() => undefined);
    if (source.readyState === 'open') source.endOfStream(video.readyState > 0 ? undefined : 'network');
}

/**
 * Makes the function that sets the speed of a player, to be called every {@link LOOK} ms with the time in ms.
 * It returns false when the stream has ended, has failed, or is far behind.
 * @param {HTMLVideoElement} video
 * @param {number} movedAt When the stream was opened.
 * @returns {(now: number) => boolean}
 */
export function pacer(video, movedAt) {
    /** Seconds of buffer at the last looks. @type {number[]} */
    let ahead = [];
    /** The least buffer that opening the stream can give. With rare keyframes it is long. */
    let best = Infinity;
    let time = 0;

    return (now) => {
        const { buffered, currentTime, paused } = video;
        if (currentTime !== time || paused) movedAt = now;
        time = currentTime;
        if (paused) best = 0;

        // The viewer has paused. What failed meanwhile is noticed when it goes on.
        if (paused && !video.ended && video.played.length > 0) return true;
        if (video.ended || video.error || now > movedAt + STUCK) return false;
        // Players of HLS keep their own distance.
        if (paused || buffered.length === 0 || video.currentSrc.includes('.m3u8')) return true;

        ahead = [buffered.end(buffered.length - 1) - time, ...ahead].slice(0, LOOKS);
        if (ahead.length < LOOKS) return true;

        const least = Math.min(...ahead);
        best = Math.min(best, Math.max(...ahead));
        video.playbackRate = least > MUCH ? 1.25 : least > ENOUGH ? 1.1 : 1;
        return least < best + MAX_LAG;
    };
}
