/**
 * The one place that decides what a browser plays with: `MediaSource`, or the `ManagedMediaSource` of iPhones since iOS 17.1.
 * @typedef {MediaSource & { streaming?: boolean }} Source A managed source is not `streaming` while it wants the radio to rest.
 */
import { once } from '../tasks.js';

export const HLS_TYPE = 'application/vnd.apple.mpegurl';

const kinds = /** @type {Partial<Record<'MediaSource' | 'ManagedMediaSource', typeof MediaSource>>} */ (globalThis);
const Kind = kinds.MediaSource ?? kinds.ManagedMediaSource;

export const hasMediaSource = Kind !== undefined;

/**
 * Whether the browser plays a file without a length. Apple's do not; they have HLS, and a managed source or none.
 * @type {(video: HTMLVideoElement) => boolean}
 */
export const playsEndlessFiles = (video) => hasMediaSource && !(kinds.ManagedMediaSource && video.canPlayType(HLS_TYPE));

/** @type {(type: string) => boolean} */
export const isSupported = (type) => Kind?.isTypeSupported(type) ?? false;

/** @type {(ranges: TimeRanges) => { start: number, end: number }[]} */
export const spans = (ranges) => Array.from({ length: ranges.length }, (_, at) => ({ start: ranges.start(at), end: ranges.end(at) }));

/** Gives a player another address, or none. @type {(video: HTMLVideoElement, url?: string) => void} */
export function setSource(video, url) {
    for (const source of video.querySelectorAll('source')) source.remove();
    if (url !== undefined) return void (video.src = url);

    video.removeAttribute('src');
    video.load();
}

/**
 * Gives a player a new media source at once, and resolves when that is open.
 * @param {HTMLVideoElement} video
 * @param {AbortSignal} signal Aborted when the source is no longer used.
 * @param {string} [remote] Address of a playlist that an AirPlay receiver can load instead.
 * @returns {Promise<Source>}
 */
export async function attach(video, signal, remote) {
    signal.throwIfAborted();
    if (!Kind) throw new Error('this browser has no media source');
    const source = new Kind();
    const url = URL.createObjectURL(source);
    signal.addEventListener('abort', () => URL.revokeObjectURL(url));

    // WebKit opens a managed source only beside a source for AirPlay, or if AirPlay is off.
    if (kinds.ManagedMediaSource && remote) {
        setSource(video);
        const sources = [{ src: url, type: 'video/mp4' }, { src: remote, type: HLS_TYPE }];
        video.prepend(...sources.map((attributes) => Object.assign(document.createElement('source'), attributes)));
        video.load();
    } else {
        if (!kinds.MediaSource && !video.disableRemotePlayback) {
            video.disableRemotePlayback = true;
            signal.addEventListener('abort', () => (video.disableRemotePlayback = false));
        }
        setSource(video, url);
    }

    await once(source, 'sourceopen', signal);
    return source;
}

/** Waits for the start of a player that must not load before it. @type {(video: HTMLVideoElement, signal: AbortSignal) => Promise<void>} */
export async function untilWanted(video, signal) {
    if (video.getAttribute('preload') === 'none' && video.paused && !video.autoplay) await once(video, 'play', signal);
}

/** @type {(buffer: SourceBuffer) => Promise<unknown>} */
const untilUpdated = (buffer) => new Promise((resolve) => buffer.addEventListener('updateend', resolve, { once: true }));

/** @type {(buffer: SourceBuffer, bytes: BufferSource) => Promise<unknown>} */
export function append(buffer, bytes) {
    buffer.appendBuffer(bytes);
    return untilUpdated(buffer);
}

/** Removes the media before a time. @type {(buffer: SourceBuffer, end: number) => Promise<unknown>} */
export function removeBefore(buffer, end) {
    buffer.remove(0, end);
    return untilUpdated(buffer);
}

/**
 * Calls `reload` when a managed source evicts what was not played yet. `loaded` returns the time up to which that was appended.
 * @type {(buffer: SourceBuffer, video: HTMLVideoElement, loaded: () => number, reload: () => void) => void}
 */
export function onEviction(buffer, video, loaded, reload) {
    buffer.addEventListener('bufferedchange', (event) => {
        const { removedRanges } = /** @type {{ removedRanges?: TimeRanges }} */ (event);
        if (removedRanges && spans(removedRanges).some(({ start, end }) => end > video.currentTime && start < loaded() - 0.1)) reload();
    });
}

/** Whether an append has failed because the buffer is full. @type {(error: unknown) => boolean} */
export const isFull = (error) => error instanceof DOMException && error.name === 'QuotaExceededError';
