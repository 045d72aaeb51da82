/** Fills a media source with the renditions of a film. */

import { childOf, prefetch, sleep } from '../tasks.js';
import { append, isFull, onEviction, spans } from './media-source.js';
import { nextEstimate, RateMeter, shouldAbandon } from './quality.js';

/** Seconds that are loaded ahead, and while a managed source wants no loading. */
const AHEAD = 30;
const AHEAD_AT_REST = 10;

/** Seconds by which the sound may be loaded before the pictures. More would take the line from them. */
const SOUND_LEAD = 2.5;

/** Milliseconds between two looks at a buffer that needs nothing. */
const LOOK = 250;

/** Milliseconds that each failure in a row adds to the pause before the next attempt, and the longest pause. */
const BACKOFF = 1000;
const MAX_BACKOFF = 6000;

/** Failures in a row after which the film fails. For each of them the loader has tried all relays. */
const MAX_FAILURES = 3;

/** Milliseconds in which browsers skip a small gap themselves. WebKitGTK hangs at a jump while it starts. */
const GAP_WAIT = 600;

/** Seconds by which the starts of picture and sound may differ, which are skipped, and their ends, which must be loaded together. */
const MAX_START_GAP = 2;
const MAX_END_GAP = AHEAD_AT_REST - 2;

/**
 * @import { Octets } from '../relays/request.js'
 * @import { Source } from './media-source.js'
 * @import { Rendition, Segment } from './playlist.js'
 * @import { Renditions } from './renditions.js'
 * @typedef {(rate: number, buffered: number) => Rendition} Choice
 *
 * @typedef {object} Playback What the feeds of one media source share.
 * @property {HTMLVideoElement} video
 * @property {Source} source
 * @property {Pick<Renditions, 'rate' | 'playlist'> & { loader: Pick<Renditions['loader'], 'read' | 'relays'> }} renditions
 * @property {AbortSignal} signal
 * @property {(error: unknown) => void} onOutage Gets why segments fail, and `undefined` when one arrives again.
 * @property {{ start: number, onFound: () => unknown }} [uneven] Is told if a track does not cover the film from second `start` on.
 * A media source plays only what all tracks have.
 * @property {Retry} [retry] Replaces the feed's own handling of failures.
 *
 * @typedef {object} Retry
 * @property {(error: unknown, failures: number) => Promise<number>} onFailure Returns the pause in milliseconds.
 * @property {() => void} onRecovery
 */

/** Keeps the buffer of the pictures, or that of the sound, filled. */
class Feed {
    /** Time in the playlist up to which all is loaded; unknown after a jump. @type {number | undefined} */
    until;
    /** Time in the film at which the playlist begins; known with the first segment. @type {number | undefined} */
    offset;
    /** The rendition whose init segment the buffer has. @type {Rendition | undefined} */
    current;
    /** Time in the playlist at which the last requested segment begins. */
    lastStart = 0;
    isComplete = false;
    /** Measures the connection during a segment of pictures. The sound shares that, so its bytes count too. */
    meter = new RateMeter(0);

    /**
     * @param {Playback} playback
     * @param {Choice} choose
     * @param {Feed} [pictures] The feed that this one of the sound follows.
     */
    constructor(playback, choose, pictures) {
        const { video, source, renditions, signal } = playback;
        this.playback = playback;
        this.video = video;
        this.renditions = renditions;
        this.choose = choose;
        this.pictures = pictures;
        this.type = choose(renditions.rate, 0).type;
        this.buffer = source.addSourceBuffer(this.type);
        /** Ends the present step, or the pause after it. */
        this.loading = childOf(signal);

        video.addEventListener('seeking', () => this.restart(), { signal });
        onEviction(this.buffer, video, () => (this.until ?? 0) + (this.offset ?? 0), () => this.restart());
    }

    /** Goes on at the present time. */
    restart() {
        this.isComplete = false;
        this.loading.abort();
    }

    /** Seconds that the buffer has from the present time on. */
    buffered() {
        const now = this.video.currentTime;
        return (spans(this.buffer.buffered).find(({ start, end }) => start <= now && now < end)?.end ?? now) - now;
    }

    /** Seconds that it should have. @returns {number} */
    goal() {
        const { video, pictures } = this;
        // Until the film is started, its first picture is enough.
        const isWanted = !video.paused || video.played.length > 0 || video.autoplay || video.getAttribute('preload') === 'auto';
        if (!isWanted) return 1;
        if (!pictures || pictures.isComplete) return this.playback.source.streaming === false ? AHEAD_AT_REST : AHEAD;

        // Pictures may begin later than the sound, so a gap before them counts too.
        const loaded = (pictures.until ?? 0) + (pictures.offset ?? 0) - video.currentTime;
        return Math.max(loaded, pictures.buffered()) + SOUND_LEAD;
    }

    /** The rendition for a connection with this rate. @param {number} rate */
    renditionAt(rate) {
        return this.choose(rate / this.video.playbackRate, this.buffered());
    }

    /** Gives bytes to the buffer as they arrive. @type {(pieces: AsyncIterable<Octets>, signal: AbortSignal) => Promise<void>} */
    async append(pieces, signal) {
        for await (const bytes of pieces) {
            signal.throwIfAborted();
            await append(this.buffer, bytes);
        }
    }

    /** Makes the buffer forget an incomplete segment, and its position in the film. It keeps its media. */
    resetParser() {
        if (this.playback.source.readyState === 'open') this.buffer.abort();
        // After that, WebKitGTK drops all segments until it gets an init segment.
        this.current = undefined;
    }

    /** Prepares the buffer for an earlier segment. WebKitGTK drops sound that lies before the first segment since the last reset. */
    rewind() {
        // This opens the source again, which a reset needs.
        if (this.playback.source.readyState === 'ended') this.buffer.timestampOffset = 0;
        this.resetParser();
    }

    /** Loads the next segment. Returns false if none is needed now. @param {AbortSignal} signal */
    async step(signal) {
        const { video, buffer, renditions } = this;
        const rendition = this.renditionAt(renditions.rate);
        const { init, segments } = await renditions.playlist(rendition);
        signal.throwIfAborted();

        const until = (this.until ??= video.currentTime + this.buffered() - (this.offset ?? 0));
        const segment = segments.find(({ end }) => end > until + 0.01);
        this.isComplete = !segment;
        if (!segment || (this.offset !== undefined && until + this.offset > video.currentTime + this.goal())) return false;

        if (segment.start < this.lastStart) this.rewind();
        this.lastStart = segment.start;

        const meter = (this.meter = new RateMeter(performance.now()));
        let received = 0;
        /** @param {number} length */
        const onTransfer = (length) => {
            received += length;
            (this.pictures ?? this).meter.add(length, performance.now());
            if (!this.pictures) this.abandonIfLate(rendition, segment, received);
        };
        const index = rendition === this.current ? undefined : prefetch(renditions.loader.read(init, signal));
        const pieces = prefetch(renditions.loader.read(segment.range, signal, onTransfer));
        if (index) {
            // WebKitGTK lacks this, and takes the new init segment without it.
            if (this.type !== rendition.type && 'changeType' in buffer) buffer.changeType((this.type = rendition.type));
            this.current = undefined;
            await this.append(index, signal);
            this.current = rendition;
        }
        await this.append(pieces, signal);

        // Segments of sound are too short for a measurement.
        if (!this.pictures && received > 0) renditions.rate = nextEstimate(renditions.rate, meter.mean(performance.now()));
        const [first] = spans(buffer.buffered);
        this.offset ??= first ? first.start - segment.start : 0;
        this.until = segment.end;
        return true;
    }

    /**
     * Changes to a smaller quality before the buffer runs empty.
     * @param {Rendition} rendition
     * @param {Segment} segment
     * @param {number} received Bytes of it so far.
     */
    abandonIfLate(rendition, segment, received) {
        const rate = this.meter.recent(performance.now());
        if (rate === undefined) return;

        const other = this.renditionAt(rate);
        const length = segment.range.end - segment.range.start;
        const bits = { missing: 8 * (length - received), instead: other.average * (segment.end - segment.start) };
        if (other.peak >= rendition.peak || !shouldAbandon(bits, rate, this.buffered())) return;
        this.renditions.rate = rate;
        this.restart();
    }

    /** Makes the player fail. @type {() => void} */
    giveUp() {
        const { source } = this.playback;
        if (source.readyState !== 'open') return;
        for (const buffer of Array.from(source.sourceBuffers)) buffer.abort();
        source.endOfStream('network');
    }

    /** @param {() => void} onStep */
    async run(onStep) {
        const { source, signal, onOutage, retry } = this.playback;
        const isRunning = () => !signal.aborted && source.readyState !== 'closed' && !this.video.error;
        for (let failures = 0; isRunning(); this.loading = childOf(signal)) {
            const { loading } = this;
            let pause = LOOK;
            try {
                if (await this.step(loading.signal)) {
                    if (failures > 1) onOutage(undefined);
                    if (failures > 0) retry?.onRecovery();
                    pause = failures = 0;
                }
                onStep();
            } catch (error) {
                this.resetParser();
                // The browser frees what was played when its buffer is full.
                const isFailure = isRunning() && !loading.signal.aborted && !isFull(error);
                if (isFailure && ++failures > 1) onOutage(error);
                // A page waits for its relays. A site with the element expects the error of a `<video>`.
                if (failures >= MAX_FAILURES && !retry && !this.renditions.loader.relays?.arePartners) this.giveUp();
                pause = Math.min(BACKOFF * Math.max(1, failures), MAX_BACKOFF);
                if (isFailure && retry) pause = await retry.onFailure(error, failures);
            }

            if (pause > 0) await sleep(pause, loading.signal);
            if (loading.signal.aborted) this.until = undefined;
            loading.abort();
        }
    }
}

/**
 * Whether one track begins much later, or ends much earlier, than another.
 * @param {{ offset: number | undefined, duration: number }[]} tracks An offset is unknown until a segment was loaded.
 * @param {number} start
 */
function isUneven(tracks, start) {
    /** @param {number[]} times */
    const spread = (times) => Math.max(...times) - Math.min(...times);
    const starts = tracks.flatMap(({ offset }) => (offset === undefined ? [] : Math.max(offset, start)));
    const ends = tracks.map(({ offset = 0, duration }) => Math.max(offset, 0) + duration);
    return spread(starts) > MAX_START_GAP || spread(ends) > MAX_END_GAP;
}

/**
 * Begins to fill an open media source. Rejects if the browser or the playlists do not allow that.
 * @param {Playback} playback
 * @param {Choice[]} choices That of the pictures, and that of a separate sound track.
 * @returns {Promise<void>}
 */
export async function feed(playback, choices) {
    const { video, source, renditions, signal, uneven } = playback;
    const playlists = await Promise.all(choices.map((choose) => renditions.playlist(choose(renditions.rate, 0))));
    source.duration = playlists[0]?.duration ?? 0;
    /** @type {Feed[]} */
    const feeds = [];
    for (const choose of choices) feeds.push(new Feed(playback, choose, feeds[0]));

    let inGapSince = Infinity;
    const onStep = () => {
        const tracks = playlists.map(({ duration }, at) => ({ duration, offset: feeds[at]?.offset }));
        if (uneven && !signal.aborted && isUneven(tracks, uneven.start)) return void uneven.onFound();

        const now = video.currentTime;
        if (source.readyState === 'open' && feeds.every((it) => it.isComplete && !it.buffer.updating)) source.endOfStream();

        // Tracks need not begin together, and browsers wait for what one of them does not have.
        const ends = feeds.map(({ until = -Infinity, offset = 0 }) => until + offset);
        const isLoaded = Math.min(...ends) > now;
        // What lies beyond was loaded before a jump back.
        const next = spans(video.buffered).find(({ start, end }) => end > now && start < Math.max(...ends));
        const isInGap = isLoaded && !video.paused && next && next.start > now && video.readyState < video.HAVE_FUTURE_DATA;
        inGapSince = isInGap ? Math.min(inGapSince, performance.now()) : Infinity;
        if (isInGap && performance.now() > inGapSince + GAP_WAIT) video.currentTime = next.start + 0.001;
    };
    for (const one of feeds) void one.run(onStep);
}
