/**
 * Plays a channel, for the node's pages and for `<nsn-video>`: waits for its stream, and opens that again after a failure.
 * @import { LiveLoader, Offer } from '../loaders/live.js'
 *
 * @typedef {object} Pace What the controls of a stream show. Times are whole seconds.
 * @property {number} behind By how much the viewer has chosen to be behind.
 * @property {number} time
 * @property {number} length Of the show so far; 0 if it cannot be rewound.
 * @property {string[]} qualities Their names, the best first; empty if there is no choice.
 * @property {string} choice One of these, or any other text for the automatic choice.
 * @property {string} notice What the viewer should know about the line; mostly empty.
 *
 * @typedef {{ film: string, time: number | undefined, isPlaying: boolean }} Ending The film of a stream, and the time of a viewer who was behind.
 *
 * @typedef {object} View What the viewer sees beside the picture.
 * @property {(error: NsnError | undefined) => void} onIdle Gets why nothing plays: an error, or none if there is no stream.
 * @property {(pace: Pace) => void} onPace Gets each change.
 * @property {() => void} [onDirect] Called if the browser plays the stream from a relay itself.
 * @property {() => unknown} [start] Starts the player for each stream. Without it, that is left to the viewer.
 * @property {string | undefined} [verified] Address of the verified stream as an endless file.
 */
import { NsnError } from '../error.js';
import { childOf, every, once, sleep } from '../tasks.js';
import { LiveFeed } from './live-feed.js';
import { attach, hasMediaSource, HLS_TYPE, playsEndlessFiles, setSource, untilWanted } from './media-source.js';
import { Pacer } from './pacer.js';
import { Playhead } from './playhead.js';
import { Show } from './show.js';

/** Milliseconds between two looks at the player, and before the next attempt after an error. */
const LOOK = 100;
const RETRY = 2000;

/** Milliseconds without a new picture after which the stream is opened anew. */
const STUCK = 15_000;

/** Milliseconds after which a head is too old to begin with. */
const MAX_OFFER_AGE = 2000;

/** Attempts without a picture after which the viewer gets a message. */
const MAX_FAILURES = 2;

/** Seconds of data with which any browser should play. */
const ENOUGH = 3;

/** Seconds of the past that are skipped after the browser has failed there. */
const DAMAGED = 2;

const SLOW_LINE = 'Your connection is too slow for this stream.';
const SOUND_CHOSEN = 'Sound only.';
const SOUND_FORCED = 'Sound only. The picture returns when your connection allows it.';

/** @type {Pace} */
export const NO_PACE = { behind: 0, time: 0, length: 0, qualities: [], choice: '', notice: '' };

/** @type {(feed: LiveFeed) => Pace} */
function paceOf({ show, playhead, buffer, behind }) {
    const { ladder } = show;
    const soundNotice = ladder.isSoundAlone(ladder.chosen) ? SOUND_CHOSEN : SOUND_FORCED;
    const length = show.hasPast ? Math.floor(show.edge) : 0;
    return {
        behind,
        time: playhead.isShifted ? Math.floor(playhead.time) : length,
        length,
        qualities: ladder.names,
        choice: ladder.choice,
        notice: ladder.isSoundAlone(ladder.wanted) && buffer.isSoundAlone ? soundNotice : '',
    };
}

export class LivePlayer {
    pacer = new Pacer();
    /** @type {LiveFeed | undefined} */
    feed;
    /** Whether a media source has opened here. A site's content security policy may forbid it. */
    hasFed = false;
    /** Attempts in a row that have failed without a picture. */
    failures = 0;
    /** The stream that plays, or that has played last. @type {Show | undefined} */
    show;
    /** Seconds of the stream at which the next attempt begins; unset for live. @type {number | undefined} */
    startAt;
    /** Name of the quality that the viewer has chosen. */
    choice = '';
    pace = NO_PACE;

    /** @param {HTMLVideoElement} video @param {LiveLoader} loader @param {View} view @param {AbortSignal} signal */
    constructor(video, loader, view, signal) {
        this.video = video;
        this.loader = loader;
        this.view = view;
        this.signal = signal;

        /** Whether the viewer wants it to play. Browsers pause at an error and at the end. */
        this.isPlaying = !video.paused;
        video.addEventListener('play', () => (this.isPlaying = true), { signal });
        video.addEventListener('pause', () => (this.isPlaying &&= video.ended || video.error !== null), { signal });
    }

    /** Plays the streams of the channel. Resolves with the film of one that it has shown. @type {() => Promise<Ending>} */
    async follow() {
        const { loader, signal } = this;
        let shown;
        for (;;) {
            try {
                const offer = await loader.find(signal);
                if (offer && !offer.head.isEnded) {
                    shown = offer.head.stream;
                    await this.play(offer, this.showOf(offer));
                }

                const { head } = loader;
                if (head?.film && head.stream === shown) return { film: head.film, time: this.startAt, isPlaying: this.isPlaying };
                if (!offer || head?.isEnded) this.idle(undefined);
                await sleep(LOOK, signal);
            } catch (error) {
                signal.throwIfAborted();
                this.idle(NsnError.from(error));
                await sleep(RETRY, signal);
            }
        }
    }

    /** @type {() => void} */
    returnToLive() {
        this.feed?.returnToLive();
        this.video.play().catch(() => undefined);
    }

    /** Sets the quality by its name. Any other text leaves the choice to the connection. @type {(name: string) => void} */
    choose(name) {
        this.choice = name;
        if (this.show) this.show.ladder.choice = name;
        this.feed?.applyChoice();
    }

    /** @type {(offer: Offer) => Show} */
    showOf({ head }) {
        if (this.show?.head.stream === head.stream) return this.show;

        // A time belongs to one stream.
        if (this.show) this.startAt = undefined;
        this.show = new Show(this.loader, head);
        this.show.ladder.choice = this.choice;
        return this.show;
    }

    /** @type {(error: NsnError | undefined) => void} */
    idle(error) {
        // A viewer who is behind has much in the buffer.
        if (error?.isWithheld && this.video.readyState > 0) setSource(this.video);
        this.pacer = new Pacer();
        this.reportPace();
        this.view.onIdle(error);
    }

    /** Plays a stream in the first way that the browser has. @type {(offer: Offer, show: Show) => Promise<void>} */
    async play(offer, show) {
        const { video, loader, view } = this;
        if (hasMediaSource) {
            const hasWorked = await this.attempt((signal) => this.playParts(offer, show, signal));
            this.failures = hasWorked ? 0 : this.failures + 1;
            if (this.hasFed && this.failures >= MAX_FAILURES) throw new NsnError('bad_request', 'this browser cannot decode the stream');
            if (this.hasFed) return;
        }

        this.startAt = undefined;
        const playlist = video.canPlayType(HLS_TYPE) && loader.address(offer.relay, 'm3u8');
        const url = playsEndlessFiles(video) ? (view.verified ?? loader.address(offer.relay, 'mp4')) : playlist;
        if (url && url !== view.verified) view.onDirect?.();
        // A new address, since browsers would play what they have loaded before.
        if (url && (await this.attempt((signal) => this.playAddress(`${url}?at=${offer.head.time}`, signal)))) return;
        throw new NsnError('bad_request', 'this browser cannot play live streams');
    }

    /**
     * Runs one way to play until it ends, fails or is stuck. Resolves with false if the browser has failed before any picture.
     * @type {(play: (signal: AbortSignal) => Promise<void>) => Promise<boolean>}
     */
    async attempt(play) {
        const { video } = this;
        const running = childOf(this.signal);
        const { signal } = running;
        let hasPicture = false;
        video.addEventListener('loadeddata', () => (hasPicture = true), { signal });
        video.addEventListener('error', () => running.abort(), { signal });
        this.watch(running);

        try {
            const playing = play(signal);
            if (this.startAt !== undefined && this.hasFed) this.keepState();
            else if (this.view.start) this.view.start();
            else if (this.isPlaying) video.play().catch(() => undefined);
            await playing;
            return true;
        } catch (error) {
            this.signal.throwIfAborted();
            if (error instanceof NsnError) throw error;
            return hasPicture;
        } finally {
            running.abort();
            if (this.feed) this.leave(this.feed);
            this.reportPace();
        }
    }

    /** Lets a new source play or pause as the last one did, whatever `autoplay` says. @type {() => void} */
    keepState() {
        if (this.isPlaying) this.video.play().catch(() => undefined);
        else this.video.pause();
    }

    /** Keeps what the next attempt needs to know of one that has ended. @type {(feed: LiveFeed) => void} */
    leave({ show, playhead, buffer, isRewound }) {
        const { error, ended, played } = this.video;
        this.feed = undefined;
        this.startAt = isRewound && !ended ? playhead.time + (error ? DAMAGED : 0) : undefined;
        // Firefox fails at sound alone on a device without sound.
        if (error && buffer.quality && played.length === 0) show.ladder.update(buffer.quality, { isPlayable: false });
    }

    /** Replaces the media source of a running stream. @type {(remote: string | undefined, signal: AbortSignal) => Promise<MediaSource>} */
    reopen(remote, signal) {
        const { video } = this;
        const { playbackRate } = video;
        const opening = attach(video, signal, remote);
        video.playbackRate = playbackRate;
        if (this.isPlaying || this.feed?.playhead.isShifted) this.keepState();
        return opening;
    }

    /** @type {(offer: Offer, show: Show, signal: AbortSignal) => Promise<void>} */
    async playParts(offer, show, signal) {
        const { video, loader } = this;
        const began = performance.now();
        const remote = loader.relays.arePartners ? loader.address(offer.relay, 'm3u8') : undefined;
        // The source stays closed while an AirPlay receiver plays the playlist.
        const source = await Promise.race([attach(video, signal, remote), once(video, 'ended', signal)]);
        if (!source) return;
        this.hasFed = true;
        await untilWanted(video, signal);

        // A tab in the background, or a player without preloading, gets here late.
        const current = performance.now() < began + MAX_OFFER_AGE ? offer : await loader.find(signal);
        if (!current) return;

        // A site may have set the time of a player that had no source yet.
        const playhead = new Playhead(video, this.pacer, video.currentTime || this.startAt);
        const feed = (this.feed = new LiveFeed(show, playhead, { source, reopen: () => this.reopen(remote, signal) }, signal));
        if ((await feed.run(current)) || feed.isRewound) return;

        if (this.pacer.isTooLate && loader.reporter.relay) {
            await loader.relays.fail(loader.reporter.relay);
        } else if (video.paused && !loader.head?.isEnded) {
            await once(video, 'play', signal);
        }
    }

    /** @type {(url: string, signal: AbortSignal) => Promise<void>} */
    playAddress(url, signal) {
        setSource(this.video, url);
        return once(this.video, 'ended', signal);
    }

    /** Steers the player, and ends an attempt whose picture stands still. @type {(attempt: AbortController) => void} */
    watch(attempt) {
        const { video } = this;
        let time = NaN;
        let movedAt = 0;
        every(LOOK, attempt.signal, () => {
            this.feed?.steer();
            this.reportPace();

            // The loader deals with missing data.
            const lacksData = this.feed && this.feed.origin !== 'none' && this.feed.ahead < ENOUGH;
            const isPostponed = document.hidden && video.readyState === video.HAVE_NOTHING;
            if (video.currentTime !== time || video.paused || lacksData || isPostponed) movedAt = performance.now();
            time = video.currentTime;
            if (performance.now() > movedAt + STUCK) attempt.abort();
        });
    }

    /** @type {() => void} */
    reportPace() {
        const isLineSlow = this.pacer.isLineSlow && this.feed?.origin !== 'past';
        const pace = { ...(this.feed ? paceOf(this.feed) : NO_PACE), ...(isLineSlow && { notice: SLOW_LINE }) };
        if (this.signal.aborted || JSON.stringify(pace) === JSON.stringify(this.pace)) return;

        this.pace = pace;
        this.view.onPace(this.pace);
    }
}
