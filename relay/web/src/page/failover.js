/** Keeps a film playing when its relay fails, and moves it to a nearer one. Loaded if the page names partners. */

import { approach, isHome, leave, locate, untilChange } from './relays.js';

/** Milliseconds of waiting without data after which the relay is left, doubled while the next one is no better. */
const PATIENCE = 2000;
const MAX_PATIENCE = 16_000;

/** Milliseconds between two looks at the player. */
const LOOK = 100;

/** Milliseconds of short waits after which a second relay is tried. */
const SLOW = 1200;

/** Changes without a picture after which an error counts as the film's own. */
const MAX_CHANGES = 3;

export class Failover {
    /** Changes of the relay since the film has last had data to play. */
    changes = 0;
    isLeaving = false;
    /** Whether no relay has answered. The player then goes on trying. */
    isLost = false;
    /** When the player has last got data, or has not needed any. */
    activeAt = performance.now();
    /** Where the film goes on, until its new source is loaded. @type {number | undefined} */
    resumeAt;
    /** Whether the viewer wants it to play. Browsers pause a film at an error. */
    isPlaying;

    /**
     * @param {HTMLVideoElement} video
     * @param {AbortSignal} signal Ends it.
     * @param {(text: string) => void} say Shows why the film does not play.
     */
    constructor(video, signal, say) {
        this.video = video;
        this.signal = signal;
        this.say = say;
        this.address = video.dataset.playlist ?? video.src;
        this.isPlaying = !video.paused;

        video.addEventListener('play', () => (this.isPlaying = true));
        video.addEventListener('pause', () => (this.isPlaying &&= video.error !== null));
        video.addEventListener('progress', () => (this.activeAt = performance.now()));
        video.addEventListener('loadedmetadata', () => {
            if (this.resumeAt && !this.isStream()) video.currentTime = this.resumeAt;
            this.resumeAt = undefined;
        });
        this.followChanges();
        this.watch();
        this.watchSpeed();

        if (!isHome()) this.move();
        if (video.readyState >= video.HAVE_METADATA) void this.approach();
        else video.addEventListener('loadedmetadata', () => void this.approach(), { once: true });
    }

    /** Whether a script loads the film. It follows the relay by itself, and keeps its buffer. */
    isStream() {
        return this.video.src.startsWith('blob:');
    }

    followChanges() {
        const onChange = () => {
            this.move();
            queueMicrotask(() => this.followChanges());
        };
        untilChange().addEventListener('abort', onChange, { signal: this.signal });
    }

    async approach() {
        await approach();
        const field = document.querySelector('input[value$=".m3u"]');
        if (!isHome() && field instanceof HTMLInputElement) field.value = locate(field.value);
    }

    /** Loads the film from the current relay, at the same time and with the same subtitles. */
    move() {
        const { video } = this;
        this.activeAt = performance.now();
        for (const track of video.querySelectorAll('track')) if (track.readyState !== track.LOADED) track.src = locate(track.src);
        for (const link of document.querySelectorAll('a')) if (link.search === '?download') link.href = locate(link.href);
        if (this.isStream()) return;

        this.resumeAt ??= video.currentTime;
        const { playbackRate } = video;
        video.src = locate(video.src);
        video.playbackRate = playbackRate;
        if (this.isPlaying) video.play().catch(() => undefined);
    }

    /** Goes on at another relay. Resolves with whether there is one. */
    async leave() {
        if (!this.isLeaving) this.changes++;
        this.isLeaving = true;
        const hasRelay = await leave(this.address);
        if (hasRelay && this.isLost) this.say('');

        this.isLeaving = false;
        this.isLost = !hasRelay;
        this.activeAt = performance.now();
        return hasRelay;
    }

    /** Handles an error of the player. Resolves with whether another relay is being tried. */
    async recover() {
        return this.changes < MAX_CHANGES && this.leave();
    }

    /** Leaves a relay from which the film arrives too slowly. It does so once, since the viewer's line may be the cause. */
    watchSpeed() {
        const { video } = this;
        let waited = 0;
        const timer = setInterval(() => {
            // The start, a change of the relay and a jump are no signs of a slow one.
            const isExcused = video.paused || video.seeking || video.played.length === 0;
            const isWaiting = video.readyState < video.HAVE_FUTURE_DATA && !isExcused;
            // Short waits add up, and are forgotten at a tenth of that speed.
            waited = Math.max(0, waited + (isWaiting ? LOOK : -LOOK / 10));
            if (waited < SLOW) return;

            clearInterval(timer);
            void this.leave();
        }, LOOK);
        this.signal.addEventListener('abort', () => clearInterval(timer));
    }

    watch() {
        const { video } = this;
        let loaded = 0;
        let played = 0;
        const timer = setInterval(async () => {
            const { buffered, currentTime, readyState, seeking } = video;
            const hasData = readyState >= video.HAVE_FUTURE_DATA && !seeking;
            // A damaged film fails at the same time at each relay.
            if (hasData && Math.abs(currentTime - played) > 2) {
                this.changes = 0;
                played = currentTime;
            }

            let end = 0;
            for (let at = 0; at < buffered.length; at++) end += buffered.end(at);
            const isWaiting = video.error ? this.isLost : !hasData && !video.ended && (this.isPlaying || seeking);
            if (!isWaiting || end !== loaded || this.isLeaving) this.activeAt = performance.now();
            loaded = end;

            if (performance.now() < this.activeAt + Math.min(PATIENCE * 2 ** this.changes, MAX_PATIENCE)) return;
            if (!(await this.leave()) && !video.error) this.say('The connection was lost. The film goes on when a relay answers.');
        }, LOOK);
        video.addEventListener('playing', () => this.isLost && this.say(''));
        this.signal.addEventListener('abort', () => clearInterval(timer));
    }
}
