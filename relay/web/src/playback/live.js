/**
 * Plays a channel, for the node's pages and for `<nsn-video>`: waits for its stream, and opens that again after a failure.
 * @import { LiveLoader, Offer } from '../loaders/live.js'
 *
 * @typedef {object} View What the viewer sees beside the picture.
 * @property {(error: NsnError | undefined) => void} onIdle Gets why nothing plays: an error, or none if there is no stream.
 * @property {(state: { behind: number, isLineSlow: boolean }) => void} onPace Gets each change; `behind` is in seconds.
 * @property {() => void} [onDirect] Called if the browser plays the stream from a relay itself.
 * @property {() => unknown} [start] Starts the player for each stream. Without it, that is left to the viewer.
 * @property {string | undefined} [verified] Address of the verified stream as an endless file.
 */
import { NsnError } from '../error.js';
import { childOf, every, once, sleep } from '../tasks.js';
import { LiveFeed } from './live-feed.js';
import { attach, hasMediaSource, HLS_TYPE, playsEndlessFiles, setSource, spans, untilWanted } from './media-source.js';
import { Pacer } from './pacer.js';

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

export const SLOW_LINE = 'Your connection is too slow for this stream.';

/** The text of the button that leads back. @type {(behind: number) => string} */
export const backToLive = (behind) => `Back to live (${behind} s behind)`;

export class LivePlayer {
    pacer = new Pacer();
    /** @type {LiveFeed | undefined} */
    feed;
    /** Whether a media source has opened here. A site's content security policy may forbid it. */
    hasFed = false;
    /** Attempts in a row that have failed without a picture. */
    failures = 0;
    pace = { behind: 0, isLineSlow: false };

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

    /** Plays the streams of the channel. Resolves with the film of one that it has shown. @type {() => Promise<string>} */
    async follow() {
        const { loader, signal } = this;
        let shown;
        for (;;) {
            try {
                const offer = await loader.find(signal);
                if (offer && !offer.head.isEnded) {
                    shown = offer.head.stream;
                    await this.play(offer);
                }

                const { head } = loader;
                if (head?.film && head.stream === shown) return head.film;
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

    /** @type {(error: NsnError | undefined) => void} */
    idle(error) {
        this.pacer = new Pacer();
        this.reportPace();
        this.view.onIdle(error);
    }

    /** Plays a stream in the first way that the browser has. @type {(offer: Offer) => Promise<void>} */
    async play(offer) {
        const { video, loader, view } = this;
        if (hasMediaSource) {
            const hasWorked = await this.attempt((signal) => this.playParts(offer, signal));
            this.failures = hasWorked ? 0 : this.failures + 1;
            if (this.hasFed && this.failures >= MAX_FAILURES) throw new NsnError('bad_request', 'this browser cannot decode the stream');
            if (this.hasFed) return;
        }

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
            if (this.view.start) this.view.start();
            else if (this.isPlaying) video.play().catch(() => undefined);
            await playing;
            return true;
        } catch (error) {
            this.signal.throwIfAborted();
            if (error instanceof NsnError) throw error;
            return hasPicture;
        } finally {
            running.abort();
            this.feed = undefined;
            this.reportPace();
        }
    }

    /** @type {(offer: Offer, signal: AbortSignal) => Promise<void>} */
    async playParts(offer, signal) {
        const { video, loader } = this;
        const began = performance.now();
        const remote = loader.relays.arePartners ? loader.address(offer.relay, 'm3u8') : undefined;
        // The source stays closed while an AirPlay receiver plays the playlist.
        const source = await Promise.race([attach(video, signal, remote), once(video, 'ended', signal)]);
        if (!source) return;
        this.hasFed = true;
        await untilWanted(video, signal);

        this.feed = new LiveFeed(video, this.pacer, signal);
        // A tab in the background, or a player without preloading, gets here late.
        const current = performance.now() < began + MAX_OFFER_AGE ? offer : await loader.find(signal);
        if (!current) return;

        if (await this.feed.run(source, loader.read(current, signal), current.head.end - 1)) {
            source.endOfStream();
            if (video.played.length > 0) await once(video, 'ended', signal);
        } else if (this.pacer.isTooLate && loader.reporter.relay) {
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
        const { video, loader } = this;
        let time = NaN;
        let movedAt = 0;
        every(LOOK, attempt.signal, () => {
            this.feed?.steer();
            this.reportPace();

            // The loader deals with missing data.
            const end = spans(video.buffered).at(-1)?.end ?? 0;
            const lacksData = this.feed && !loader.head?.isEnded && end < video.currentTime + ENOUGH;
            const isPostponed = document.hidden && video.readyState === video.HAVE_NOTHING;
            if (video.currentTime !== time || video.paused || lacksData || isPostponed) movedAt = performance.now();
            time = video.currentTime;
            if (performance.now() > movedAt + STUCK) attempt.abort();
        });
    }

    /** @type {() => void} */
    reportPace() {
        const behind = this.feed?.behind ?? 0;
        const { isLineSlow } = this.pacer;
        if (this.signal.aborted || (behind === this.pace.behind && isLineSlow === this.pace.isLineSlow)) return;

        this.pace = { behind, isLineSlow };
        this.view.onPace(this.pace);
    }
}
