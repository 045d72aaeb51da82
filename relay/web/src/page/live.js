/**
 * The player of a channel's page: starts with the stream, opens it again after a failure, stays near its newest
 * picture, and leads to its film.
 */

import { feed, LOOK, needsFeed, pacer, sleep } from '../playback/live.js';
import { approach, hasPartners, isServing, leave, locate, untilChange } from './relays.js';

/** Milliseconds between two requests for the stream's state: while nothing plays, and while it plays. */
const POLL = 1500;
const SLOW_POLL = 5000;

/** Milliseconds without new data after which the relay is checked, and for the channel's state. */
const SILENT = 1000;
const TIMEOUT = 10_000;

const LIVE = 'Live now';

/**
 * @typedef {{ is_ended: boolean, film: string | null, is_paused?: boolean, viewers: number, title?: string | null, chat?: string | null }} Stream
 * @typedef {{ stream: Stream | null }} Channel
 */

/**
 * Opens the stream at its newest keyframe. Browsers start it by themselves only without sound.
 * @param {HTMLVideoElement} video
 */
function open(video) {
    const source = (/** @type {string} */ extension) =>
        Object.assign(document.createElement('source'), { src: locate(`${video.dataset.live}.${extension}?at=${Date.now()}`) });
    video.replaceChildren(source('mp4'), source('m3u8'));
    if (needsFeed()) void feed(video, source('mp4').src);
    else video.load();
    video.play().catch((/** @type {Error} */ error) => {
        if (error.name !== 'NotAllowedError') return;
        video.muted = true;
        video.play().catch(() => undefined);
    });
}

/**
 * Shows the state of the channel.
 * @param {string} text
 * @param {string | null} [film] Id of the film of a stream that has ended.
 */
function showState(text, film) {
    const status = document.querySelector('[role=status]');
    const target = document.body.classList.contains('embed') ? '_blank' : '';
    const link = film ? Object.assign(document.createElement('a'), { href: `../watch/${film}`, text: 'Watch its film', target }) : undefined;
    // Screen readers announce each change.
    if (status?.textContent !== text + (link?.text ?? '')) status?.replaceChildren(text, link ?? '');
    status?.classList.toggle('live', text === LIVE);
}

/** Shows the title of a running show, its viewers, and the link to its chat. @param {Stream | null | undefined} stream */
function describeShow(stream) {
    const title = Object.assign(document.createElement('bdi'), { textContent: stream?.title ?? '' });
    document.querySelector('#title')?.replaceChildren(stream?.title ? ': ' : '', title);

    const chat = stream?.chat?.startsWith('https://') ? stream.chat : '';
    Object.assign(document.querySelector('#chat') ?? {}, { href: chat, hidden: !chat });

    const viewers = stream?.viewers ? `${stream.viewers.toLocaleString('en')} watching` : '';
    document.querySelector('#viewers')?.replaceChildren(viewers);
    if (stream) showState(stream.is_paused ? 'The stream is paused' : LIVE);
}

/** Shows a button while the stream plays without sound. @param {HTMLVideoElement} video */
function addUnmuteButton(video) {
    const button = document.querySelector('#unmute');
    button?.addEventListener('click', () => (video.muted = false));
    for (const type of ['volumechange', 'playing', 'emptied']) {
        video.addEventListener(type, () => button?.toggleAttribute('hidden', !video.muted || video.paused));
    }
}

/** Leaves a relay that does not serve. */
async function checkRelay() {
    if (hasPartners && !(await isServing())) await leave();
}

/**
 * Returns when the stream has ended, has failed, or is far behind, and when the relay has changed.
 * @param {HTMLVideoElement} video
 * @param {AbortSignal} signal
 */
async function play(video, signal) {
    const relay = untilChange();
    const pace = pacer(video, performance.now());
    const ended = new AbortController();
    void describeUntil(video, ended.signal);

    let loadedAt = performance.now();
    video.onprogress = () => (loadedAt = performance.now());
    do {
        await sleep(LOOK);
        // The sender may pause too, which is no reason to change.
        if (!video.paused && video.currentTime > 0 && performance.now() > loadedAt + SILENT) {
            await checkRelay();
            loadedAt = performance.now();
        }
    } while (!signal.aborted && !relay.aborted && pace(performance.now()));
    ended.abort();
}

/**
 * Keeps the description of a running show up to date until `signal`.
 * @param {HTMLVideoElement} video
 * @param {AbortSignal} signal
 */
async function describeUntil(video, signal) {
    while (!signal.aborted) {
        await sleep(SLOW_POLL);
        /** @type {Stream | undefined} */
        const stream = await fetch(locate(`${video.dataset.live}.json`), { signal }).then((it) => it.json()).catch(() => undefined);
        if (stream && !stream.is_ended) describeShow(stream);
    }
}

/**
 * Follows the channel until `signal`.
 * @param {HTMLVideoElement} video
 * @param {AbortSignal} signal
 */
export async function follow(video, signal) {
    addUnmuteButton(video);
    let relay = untilChange();
    const pause = () => (relay.aborted ? 0 : video.currentTime > 0 && !video.ended ? LOOK : POLL);
    for (void approach(); !signal.aborted; await sleep(pause())) {
        relay = untilChange();
        const state = locate(video.dataset.channel ?? '');
        const answer = await fetch(state, { signal: hasPartners ? AbortSignal.timeout(TIMEOUT) : signal }).catch(() => undefined);
        if (signal.aborted) return;
        if (!answer || answer.status >= 500) await checkRelay();
        /** @type {Channel | undefined} */
        const channel = await answer?.json().catch(() => undefined);
        const stream = channel?.stream;
        describeShow(stream?.is_ended ? null : stream);
        if (stream && !stream.is_ended) {
            // The next relay has the same stream, so no time is spent on asking it.
            do {
                relay = untilChange();
                open(video);
                await play(video, signal);
                if (!relay.aborted) await checkRelay();
            } while (relay.aborted && !signal.aborted);
            continue;
        }
        if (video.currentSrc) video.replaceChildren();
        video.removeAttribute('src');
        if (video.currentTime > 0) video.load();
        const reason = answer?.status === 451 ? 'This channel is not shown here' : channel ? 'Not live now' : 'The node does not answer';
        showState(stream ? 'The stream has ended. ' : reason, stream?.film);
    }
}
