/**
 * The position and the speed of a live player: near the newest picture, or where the viewer has gone.
 * @import { Pacer } from './pacer.js'
 */
import { now } from '../tasks.js';
import { spans } from './media-source.js';

/** Seconds before the end of its data within which a browser stops at normal speed, and by which a jump may miss its target. */
const NEAR_END = 0.5;
const JUMP_ERROR = 0.05;

/** Seconds by which a jump goes beyond the start of the data, which browsers round. */
const INSIDE = 0.001;

/**
 * Whether a change of the speed goes unnoticed. In WebKit it does not, so the player only jumps there. On Apple's systems,
 * each change halts the picture for up to 0.3 s (WebKit bug 163433), which would cause the next correction. WebKitGTK turns
 * the sound on, and then pauses a player that has started by itself.
 */
const canChangeSpeed = () => !navigator.vendor.startsWith('Apple');

export class Playhead {
    /** The target of the running jump, once the player knows of it. */
    jumpedTo = NaN;
    speed = 1;

    /** @param {HTMLVideoElement} video @param {Pacer} pacer @param {number | undefined} start Seconds; unset for live. */
    constructor(video, pacer, start) {
        this.video = video;
        this.pacer = pacer;
        /** Whether the viewer has paused or gone back, and stays behind. */
        this.isShifted = start !== undefined;
        /** The time to jump to when the buffer has new data. @type {number | undefined} */
        this.pending = start ?? 0;
    }

    /** The present time of the stream, also while the player has a new source. @returns {number} */
    get time() {
        return this.pending ?? this.video.currentTime;
    }

    /** Whether the browser wants more data before it starts a live stream. WebKitGTK would wait for ever in front of a gap. @returns {boolean} */
    get awaitsAutoplay() {
        const { autoplay, paused, seeking, played, readyState } = this.video;
        return autoplay && paused && !seeking && !this.isShifted && played.length === 0 && readyState < this.video.HAVE_ENOUGH_DATA;
    }

    /** Calls a function with the time of each jump that the viewer makes. @type {(onSeek: (time: number) => void, signal: AbortSignal) => void} */
    watchSeeks(onSeek, signal) {
        const { video } = this;
        video.addEventListener('seeking', () => this.reportSeek(onSeek), { signal });
        video.addEventListener('seeked', () => video.seeking || (this.jumpedTo = NaN), { signal });
    }

    /** Calls a function with the target of the running jump, unless that is known. @type {(onSeek: (time: number) => void) => void} */
    reportSeek(onSeek) {
        const { currentTime } = this.video;
        if (Math.abs(currentTime - this.jumpedTo) <= JUMP_ERROR) return;

        this.jumpedTo = currentTime;
        onSeek(currentTime);
    }

    /** Sets speed and position. Only while the newest parts arrive, the pacer knows the live edge. @type {(isAtEdge: boolean) => void} */
    steer(isAtEdge) {
        const { video, pacer, pending, time } = this;
        const { paused, seeking } = video;
        const isWaiting = video.readyState < video.HAVE_FUTURE_DATA;
        const ranges = spans(video.buffered);
        if (!ranges[0]) return;

        // A stream begins at its own time, and has a gap where a relay has missed parts.
        this.pending = undefined;
        const isAtOrigin = pending === 0 && ranges[0].start === 0 && video.currentTime === 0;
        if (pending !== undefined && !isAtOrigin) return this.jump(Math.max(pending, ranges[0].start + INSIDE));
        const next = ranges.find(({ start }) => start > time);
        const hasData = ranges.some(({ start, end }) => start <= time && time < end - NEAR_END * Math.max(1, video.playbackRate));
        if (next && ((!hasData && isWaiting) || this.awaitsAutoplay)) return this.jump(next.start + INSIDE);

        if (this.isShifted && isAtEdge && !paused && !pacer.isLineSlow && !pacer.isFar(time, now())) {
            this.isShifted = false;
            // A viewer who has caught up at a higher speed would stall now.
            if (video.playbackRate > 1) video.playbackRate = this.speed = 1;
        }
        if (paused || seeking || this.isShifted || !isAtEdge) {
            pacer.rest(now());
        } else {
            const target = pacer.steer({ time, isWaiting }, now());
            if (target !== undefined) this.jump(target);
        }

        // A speed that the viewer has chosen stays until the pacer needs another one.
        if (pacer.speed !== this.speed && canChangeSpeed()) video.playbackRate = this.speed = pacer.speed;
    }

    /** @type {(time: number) => void} */
    jump(time) {
        this.video.currentTime = this.jumpedTo = time;
    }
}
