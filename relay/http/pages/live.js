/**
 * The player of a channel's page: starts with the stream, opens it again after a failure, stays near its newest
 * picture, and leads to its film.
 */

import { approach, hasPartners, isServing, leave, locate, untilChange } from './relays.js';

/** Seconds of buffer above which it plays 10 % faster, 25 % faster, and opens the stream anew. */
const ENOUGH = 0.9;
const MUCH = 1.8;
const TOO_MUCH = 6;

/** Milliseconds between two looks at the buffer, and their number for one decision: the buffer grows in steps. */
const LOOK = 250;
const LOOKS = 8;

/** Milliseconds between two requests for the channel's state while nothing plays. */
const POLL = 1500;

/** Milliseconds without a new picture after which the stream is opened anew. */
const STUCK = 15_000;

/** Milliseconds without new data after which the relay is checked, and for the channel's state. */
const SILENT = 1000;
const TIMEOUT = 10_000;

/**
 * @typedef {{ is_ended: boolean, film: string | null, title?: string | null, chat?: string | null }} Stream
 * @typedef {{ stream: Stream | null }} Channel
 */

/** @param {number} millis */
const sleep = (millis) => new Promise((resolve) => setTimeout(resolve, millis));

/**
 * Plays an endless MP4 response through a media source. Firefox drops half of its pictures when it loads it itself.
 * @param {HTMLVideoElement} video
 * @param {string} url
 */
async function feed(video, url) {
    const source = new MediaSource();
    const event = (/** @type {EventTarget} */ target, /** @type {string} */ type) =>
        new Promise((resolve) => target.addEventListener(type, resolve, { once: true }));
    video.src = URL.createObjectURL(source);
    await event(source, 'sourceopen');
    URL.revokeObjectURL(video.src);
    const buffer = source.addSourceBuffer('video/mp4');
    const write = async (/** @type {BufferSource} */ piece) => {
        buffer.appendBuffer(piece);
        await event(buffer, 'updateend');
        if (buffer.buffered.length > 0 && video.currentTime < buffer.buffered.start(0)) video.currentTime = buffer.buffered.start(0);
    };
    await fetch(url).then(({ body }) => body?.pipeTo(new WritableStream({ write }))).catch(() => undefined);
    if (source.readyState === 'open') source.endOfStream(video.readyState > 0 ? undefined : 'network');
}

/**
 * Opens the stream at its newest key picture. Browsers start it by themselves only without sound.
 * @param {HTMLVideoElement} video
 */
function open(video) {
    const source = (/** @type {string} */ extension) =>
        Object.assign(document.createElement('source'), { src: locate(`${video.dataset.live}.${extension}?at=${Date.now()}`) });
    video.replaceChildren(source('mp4'), source('m3u8'));
    if (navigator.userAgent.includes('Firefox')) void feed(video, source('mp4').src);
    else video.load();
    video.play().catch((/** @type {Error} */ error) => {
        if (error.name !== 'NotAllowedError') return;
        video.muted = true;
        video.play().catch(() => undefined);
    });
}

/** Shows the title of a show and the link to its chat. @param {Stream | null | undefined} stream */
function describeShow(stream) {
    const title = Object.assign(document.createElement('bdi'), { textContent: stream?.title ?? '' });
    document.querySelector('#title')?.replaceChildren(stream?.title ? ': ' : '', title);

    const chat = stream?.chat?.startsWith('https://') ? stream.chat : '';
    Object.assign(document.querySelector('#chat') ?? {}, { href: chat, hidden: !chat });
}

/** Leaves a relay that does not serve. @param {HTMLVideoElement} video */
async function checkRelay(video) {
    if (hasPartners && !(await isServing())) await leave();
}

/**
 * Returns when the stream has ended, has failed, or is far behind, and when the relay has changed.
 * @param {HTMLVideoElement} video
 * @param {AbortSignal} signal
 */
async function play(video, signal) {
    /** @type {number[]} */
    let ahead = [];
    const relay = untilChange();
    let loadedAt = performance.now();
    video.onprogress = () => (loadedAt = performance.now());
    for (let [time, movedAt] = [0, performance.now()]; !signal.aborted && !relay.aborted; await sleep(LOOK)) {
        const { buffered, currentTime, paused } = video;
        if (paused && !video.ended && video.played.length > 0) {
            // The viewer has paused. What failed meanwhile is noticed when it goes on.
            movedAt = performance.now();
            continue;
        }
        if (video.ended || video.error || performance.now() > movedAt + STUCK) return;
        if (currentTime !== time || paused) [time, movedAt] = [currentTime, performance.now()];
        // The sender may pause too, which is no reason to change.
        if (time > 0 && performance.now() > loadedAt + SILENT) {
            await checkRelay(video);
            if (relay.aborted) return;
            loadedAt = performance.now();
        }
        // Players of HLS keep their own distance.
        if (paused || buffered.length === 0 || video.currentSrc.includes('.m3u8')) continue;
        ahead = [buffered.end(buffered.length - 1) - currentTime, ...ahead].slice(0, LOOKS);
        const least = ahead.length === LOOKS ? Math.min(...ahead) : 0;
        if (least > TOO_MUCH && time > 0) return;
        video.playbackRate = least > MUCH ? 1.25 : least > ENOUGH ? 1.1 : 1;
    }
}

/**
 * Follows the channel until `signal`.
 * @param {HTMLVideoElement} video
 * @param {AbortSignal} signal
 */
export async function follow(video, signal) {
    const status = document.querySelector('[role=status]');
    let relay = untilChange();
    const pause = () => (relay.aborted ? 0 : video.currentTime > 0 && !video.ended ? LOOK : POLL);
    for (void approach(); !signal.aborted; await sleep(pause())) {
        relay = untilChange();
        const state = locate(video.dataset.channel ?? '');
        const answer = await fetch(state, { signal: hasPartners ? AbortSignal.timeout(TIMEOUT) : signal }).catch(() => undefined);
        if (signal.aborted) return;
        if (!answer || answer.status >= 500) await checkRelay(video);
        /** @type {Channel | undefined} */
        const channel = await answer?.json().catch(() => undefined);
        const stream = channel?.stream;
        describeShow(stream?.is_ended ? null : stream);
        if (stream && !stream.is_ended) {
            status?.replaceChildren('Live now');
            // The next relay has the same stream, so no time is spent on asking it.
            do {
                relay = untilChange();
                open(video);
                await play(video, signal);
                if (!relay.aborted) await checkRelay(video);
            } while (relay.aborted && !signal.aborted);
            continue;
        }
        if (video.currentSrc) video.replaceChildren();
        video.removeAttribute('src');
        if (video.currentTime > 0) video.load();
        const film = stream?.film && Object.assign(document.createElement('a'), { href: `../watch/${stream.film}`, text: 'Watch its film' });
        const reason = answer?.status === 451 ? 'This channel is not shown here' : channel ? 'Not live now' : 'The node does not answer';
        const text = stream ? 'The stream has ended. ' : reason;
        // Screen readers announce each change.
        if (status?.textContent !== text + (film ? film.text : '')) status?.replaceChildren(text, film || '');
    }
}
