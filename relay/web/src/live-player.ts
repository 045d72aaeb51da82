/** Plays a channel in a `<video>`: waits for its stream, opens it again after a failure, and stays near its end. */

import { NsnError } from './error.js';
import { nextHead, type Channel, type Head } from './head.js';
import { KEEP_ALIVE } from './messages.js';
import { RelayPool, type Options, type Relay } from './relays.js';

/** Seconds of buffer above which it plays 10 % faster, 25 % faster, and opens the stream anew. */
const ENOUGH = 0.9;
const MUCH = 1.8;
const TOO_MUCH = 6;

/** Ms between two looks at the buffer, and their number for one decision: the buffer grows in steps. */
const LOOK = 250;
const LOOKS = 8;

/** Ms without a new picture after which the stream is opened anew. */
const STUCK = 15_000;

const sleep = (ms: number): Promise<void> => new Promise((resolve) => setTimeout(resolve, ms));

export interface LivePlayer {
    readonly video: HTMLVideoElement;
    /** The address of the stream, of which `relay` has a head. */
    readonly address: (relay: Relay) => string;
    /** Gets why nothing plays: an error, or none if there is no stream. */
    readonly onWait: (error: NsnError | undefined) => void;
}

/** Plays an endless MP4 response through a media source. Firefox drops half of its pictures when it loads it itself. */
async function feed(video: HTMLVideoElement, url: string): Promise<void> {
    const source = new MediaSource();
    const event = (target: EventTarget, type: string): Promise<Event> =>
        new Promise((resolve) => {
            target.addEventListener(type, resolve, { once: true });
        });
    video.src = URL.createObjectURL(source);
    await event(source, 'sourceopen');
    URL.revokeObjectURL(video.src);
    const buffer = source.addSourceBuffer('video/mp4');
    const write = async (piece: BufferSource): Promise<void> => {
        buffer.appendBuffer(piece);
        await event(buffer, 'updateend');
        if (buffer.buffered.length > 0 && video.currentTime < buffer.buffered.start(0)) video.currentTime = buffer.buffered.start(0);
    };
    await fetch(url).then(({ body }) => body?.pipeTo(new WritableStream({ write }))).catch(() => undefined);
    if (source.readyState === 'open') source.endOfStream(video.readyState > 0 ? undefined : 'network');
}

/** Returns when the stream has ended, has failed, or is far behind. */
async function watch(video: HTMLVideoElement, signal: AbortSignal): Promise<void> {
    let ahead: number[] = [];
    for (let [time, movedAt, looks] = [0, performance.now(), 0]; !signal.aborted; looks++) {
        await sleep(LOOK);
        if ('serviceWorker' in navigator && looks % LOOKS === 0) navigator.serviceWorker.controller?.postMessage(KEEP_ALIVE);
        const { buffered, currentTime, paused } = video;
        if (paused && !video.ended && video.played.length > 0) {
            // The viewer has paused. What failed meanwhile is noticed when it goes on.
            movedAt = performance.now();
            continue;
        }
        if (video.ended || video.error || performance.now() > movedAt + STUCK) return;
        if (currentTime !== time || paused) [time, movedAt] = [currentTime, performance.now()];
        if (paused || buffered.length === 0) continue;
        ahead = [buffered.end(buffered.length - 1) - currentTime, ...ahead].slice(0, LOOKS);
        const least = ahead.length === LOOKS ? Math.min(...ahead) : 0;
        if (least > TOO_MUCH) return;
        video.playbackRate = least > MUCH ? 1.25 : least > ENOUGH ? 1.1 : 1;
    }
}

/** Plays the streams of a channel until `signal`. Returns the film of one that was shown to its end. */
export async function playLive(channel: Channel, options: Options, player: LivePlayer, signal: AbortSignal): Promise<string> {
    const [{ video }, pool, tried] = [player, RelayPool.of(options), new Set<Relay>()];
    let [time, shown, isPlaying] = [0, 0, !video.paused];
    let error: NsnError | undefined;
    for (;;) {
        const relay = await pool.next(tried, signal);
        if (!relay) {
            player.onWait(tried.size > 0 ? error : new NsnError('unreachable', 'no relay is known'));
            tried.clear();
            await sleep(4 * LOOK);
            continue;
        }
        let head: Head | undefined;
        try {
            [head, error] = [await nextHead(relay, channel, time, signal), undefined];
        } catch (caught) {
            error = NsnError.from(caught);
            pool.failed(relay, error);
        }
        signal.throwIfAborted();
        time = head?.time ?? time;
        if (head?.film !== undefined && head.stream === shown) return head.film;
        if (!head || head.isEnded) {
            tried.add(relay);
            continue;
        }
        // A new address, since browsers would play what they have loaded before.
        const url = `${player.address(relay)}?at=${String(time)}`;
        if (navigator.userAgent.includes('Firefox')) void feed(video, url);
        else video.src = url;
        shown = head.stream;
        if (isPlaying) video.play().catch(() => undefined);
        await watch(video, signal);
        signal.throwIfAborted();
        [isPlaying, video.playbackRate] = [video.played.length > 0 || isPlaying, 1];
        tried.clear();
    }
}
