/**
 * Plays one live stream in one media source, near its newest picture.
 * @import { LivePart } from '../loaders/live.js'
 * @import { Pacer } from './pacer.js'
 */
import { typeOf } from '../loaders/fragments.js';
import { append, isFull, spans } from './media-source.js';

/** Seconds that are loaded ahead of a player that the viewer has paused, and of one that was never started. */
const MAX_BEHIND = 60;
const MAX_UNSTARTED = 12;

/** Seconds before the end of its data within which a browser stops, and by which a jump may miss its target. */
const NEAR_END = 0.5;
const JUMP_ERROR = 0.05;

/** WebKitGTK turns the sound on when the speed changes, and then pauses a player that has started by itself. It only jumps. */
const canChangeSpeed = () => !(navigator.vendor.startsWith('Apple') && navigator.platform.startsWith('Linux'));

const now = () => performance.now() / 1000;

export class LiveFeed {
    /** Whether the parts from before the start have arrived. */
    hasCaughtUp = false;
    /** Whether the viewer has paused or gone back, and stays behind. */
    isShifted = false;
    jumpedTo = NaN;
    speed = 1;

    /** @param {HTMLVideoElement} video @param {Pacer} pacer @param {AbortSignal} signal */
    constructor(video, pacer, signal) {
        this.video = video;
        this.pacer = pacer;
        pacer.restart();

        // Without controls, a viewer would have no way back.
        const shift = () => (this.isShifted = video.controls);
        video.addEventListener('pause', shift, { signal });
        video.addEventListener('seeking', () => Math.abs(video.currentTime - this.jumpedTo) > JUMP_ERROR && shift(), { signal });
        video.addEventListener('waiting', () => this.steer(), { signal });
    }

    /** Whole seconds by which the viewer has chosen to be behind; 0 if the stream plays live. @returns {number} */
    get behind() {
        const time = this.video.currentTime;
        return this.isShifted && this.pacer.isFar(time, now()) ? Math.round(this.pacer.distance(time, now())) : 0;
    }

    /**
     * Appends parts. Resolves with true at the end of the stream, and with false if the player is too far behind to go on.
     * @param {MediaSource} source
     * @param {AsyncIterable<LivePart>} parts
     * @param {number} newest Number of the newest part at the start.
     * @returns {Promise<boolean>}
     */
    async run(source, parts, newest) {
        const { video, pacer } = this;
        let buffer;
        try {
            for await (const { init, bytes, number, transfer } of parts) {
                // Only once: after an init segment, browsers drop pictures up to the next keyframe.
                if (!buffer) {
                    buffer = source.addSourceBuffer(typeOf(init));
                    source.duration = Infinity;
                    await append(buffer, init);
                }
                await append(buffer, bytes);

                const end = spans(buffer.buffered).at(-1)?.end;
                if (end === undefined) continue;
                pacer.arrive({ end, transfer }, now());
                this.hasCaughtUp ||= number >= newest;
                this.steer();

                const limit = video.paused && video.played.length === 0 ? MAX_UNSTARTED : MAX_BEHIND;
                if (pacer.isTooLate || end > video.currentTime + limit) return false;
            }
        } catch (error) {
            if (isFull(error)) return false;
            throw error;
        }
        return buffer !== undefined;
    }

    /** Sets the speed and the position of the player. @type {() => void} */
    steer() {
        const { video, pacer } = this;
        const { currentTime: time, paused, seeking } = video;
        const isWaiting = video.readyState < video.HAVE_FUTURE_DATA;
        const ranges = spans(video.buffered);
        if (ranges.length === 0) return;

        // A stream begins at its own time, and has a gap where a relay has missed parts.
        const next = ranges.find(({ start }) => start > time);
        const hasData = ranges.some(({ start, end }) => start <= time && time < end - NEAR_END);
        const isFirst = Number.isNaN(this.jumpedTo);
        if (next && !hasData && (isWaiting || isFirst)) return this.jump(next.start + 0.001);
        if (isFirst) this.jumpedTo = time;

        if (!paused && !pacer.isFar(time, now())) this.isShifted = false;
        if (paused || seeking || this.isShifted || !this.hasCaughtUp) {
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

    /** @type {() => void} */
    returnToLive() {
        if (this.behind > 0) this.jump(this.pacer.target(now()));
        this.isShifted = false;
    }
}
