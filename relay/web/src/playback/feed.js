/** Plays the renditions of a film with Media Source Extensions. */

import { nextEstimate, RateMeter, shouldAbandon } from './quality.js';

/** Seconds that are loaded ahead. */
const AHEAD = 30;

/** Seconds by which the sound may be loaded before the pictures. More would take the line from them. */
const SOUND_LEAD = 2.5;

/** Milliseconds between two looks at a buffer that needs nothing. */
const LOOK = 250;

/** Milliseconds in which browsers skip a small gap themselves. WebKitGTK hangs at a jump while it starts. */
const GAP_WAIT = 600;

/**
 * @import { Bytes, MediaPlaylist, Rendition, Segment } from './playlist.js'
 * @typedef {(rate: number, buffered: number) => Rendition} Choice
 */

/**
 * @typedef {object} Loader The connection to a relay.
 * @property {number} rate Its estimated rate in bit/s.
 * @property {(rendition: Rendition) => Promise<MediaPlaylist>} playlist
 * @property {(bytes: Bytes, signal: AbortSignal) => Promise<Response>} load
 * @property {(error: unknown, failures: number) => Promise<number>} onFailure Returns the pause in ms.
 * @property {() => void} onRecovery
 */

/** @param {EventTarget} target @param {string} type */
const once = (target, type) => new Promise((resolve) => target.addEventListener(type, resolve, { once: true }));

/** @param {TimeRanges} ranges */
const spans = (ranges) => Array.from({ length: ranges.length }, (_, at) => ({ start: ranges.start(at), end: ranges.end(at) }));

/** Keeps the buffer of the pictures, or that of the sound, filled. */
class Feed {
    /** Time in the playlist up to which all is loaded; unknown after a jump. @type {number | undefined} */
    until;
    /** Time in the film at which the playlist begins; known with the first segment. @type {number | undefined} */
    offset;
    /** The rendition whose init segment the buffer has. @type {Rendition | undefined} */
    current;
    isComplete = false;
    loading = new AbortController();

    /**
     * @param {HTMLVideoElement} video
     * @param {SourceBuffer} buffer
     * @param {Choice} choose
     * @param {Loader} loader
     * @param {Feed} [pictures] The feed that this one of the sound follows.
     */
    constructor(video, buffer, choose, loader, pictures) {
        this.video = video;
        this.buffer = buffer;
        this.choose = choose;
        this.loader = loader;
        this.pictures = pictures;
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
        if (video.paused && video.played.length === 0) return 1;
        if (!pictures || pictures.isComplete) return AHEAD;

        // Pictures may begin later than the sound, so a gap before them counts too.
        const loaded = (pictures.until ?? 0) + (pictures.offset ?? 0) - video.currentTime;
        return Math.max(loaded, pictures.buffered()) + SOUND_LEAD;
    }

    /** The rendition for a connection with this rate. @param {number} rate */
    renditionAt(rate) {
        return this.choose(rate / this.video.playbackRate, this.buffered());
    }

    /**
     * Gives bytes to the buffer as they arrive.
     * @param {Promise<Response>} response
     * @param {(length: number) => void} [onBytes]
     */
    async append(response, onBytes) {
        const reader = (await response).body?.getReader();
        for (let read; (read = await reader?.read())?.value; ) {
            onBytes?.(read.value.length);
            this.buffer.appendBuffer(read.value);
            await once(this.buffer, 'updateend');
        }
    }

    /** Loads the next segment. Returns false if none is needed now. @param {AbortSignal} signal */
    async step(signal) {
        const { video, buffer, loader } = this;
        const rendition = this.renditionAt(loader.rate);
        const { init, segments } = await loader.playlist(rendition);
        signal.throwIfAborted();

        const until = (this.until ??= video.currentTime + this.buffered() - (this.offset ?? 0));
        const segment = segments.find(({ end }) => end > until + 0.01);
        this.isComplete = !segment;
        if (!segment || (this.offset !== undefined && until + this.offset > video.currentTime + this.goal())) return false;

        const meter = new RateMeter(performance.now());
        const response = loader.load(segment, signal);
        response.catch(() => undefined);
        if (rendition !== this.current) {
            // WebKitGTK lacks this, and takes the new init segment without it.
            if (this.current && this.current.type !== rendition.type && 'changeType' in buffer) buffer.changeType(rendition.type);
            await this.append(loader.load(init, signal));
            this.current = rendition;
        }
        await this.append(response, (length) => {
            meter.add(length, performance.now());
            this.abandonIfLate(rendition, segment, meter);
            signal.throwIfAborted();
        });

        // Segments of sound are too short for a measurement.
        if (!this.pictures) loader.rate = nextEstimate(loader.rate, meter.mean(performance.now()));
        const [first] = spans(buffer.buffered);
        this.offset ??= first ? first.start - segment.start : 0;
        this.until = segment.end;
        return true;
    }

    /**
     * Changes to a smaller quality before the buffer runs empty.
     * @param {Rendition} rendition
     * @param {Segment} segment
     * @param {RateMeter} meter
     */
    abandonIfLate(rendition, segment, meter) {
        const rate = meter.recent(performance.now());
        if (rate === undefined) return;

        const other = this.renditionAt(rate);
        const bits = { missing: 8 * segment.length - meter.bits, instead: other.average * (segment.end - segment.start) };
        if (other.peak >= rendition.peak || !shouldAbandon(bits, rate, this.buffered())) return;
        this.loader.rate = rate;
        this.restart();
    }

    /** @param {MediaSource} source @param {() => void} onStep */
    async run(source, onStep) {
        for (let failures = 0; source.readyState !== 'closed' && !this.video.error; ) {
            const { signal } = this.loading;
            let pause = LOOK;
            try {
                if (await this.step(signal)) {
                    if (failures > 0) this.loader.onRecovery();
                    pause = failures = 0;
                }
                onStep();
            } catch (error) {
                if (source.readyState === 'open') this.buffer.abort();
                // The browser frees what was played when its buffer is full.
                const isFull = error instanceof DOMException && error.name === 'QuotaExceededError';
                pause = signal.aborted || isFull ? 4 * LOOK : await this.loader.onFailure(error, ++failures);
            }

            if (pause > 0 && !signal.aborted) await once(AbortSignal.any([signal, AbortSignal.timeout(pause)]), 'abort');
            if (!signal.aborted) continue;
            this.loading = new AbortController();
            this.until = undefined;
        }
    }
}

/** Time at which the next media source begins, while a player loads its first picture. @type {WeakMap<HTMLVideoElement, number>} */
const pending = new WeakMap();

/**
 * Gives the player a new media source, from its present time on.
 * @param {HTMLVideoElement} video
 * @param {Choice[]} choices That of the pictures, and that of a separate sound track.
 * @param {number} start Earliest time to begin at.
 * @param {Loader} loader
 */
export async function play(video, choices, start, loader) {
    const [playlist] = await Promise.all(choices.map((choose) => loader.playlist(choose(loader.rate, 0))));
    const source = new MediaSource();
    const wasPlaying = !video.paused;
    pending.set(video, Math.max(pending.get(video) ?? video.currentTime, start));
    URL.revokeObjectURL(video.src);
    video.src = URL.createObjectURL(source);
    video.preload = 'auto';
    if (wasPlaying) video.play().catch(() => undefined);

    await once(source, 'sourceopen');
    source.duration = playlist?.segments.at(-1)?.end ?? 0;
    /** @type {Feed[]} */
    const feeds = [];
    for (const choose of choices) feeds.push(new Feed(video, source.addSourceBuffer(choose(loader.rate, 0).type), choose, loader, feeds[0]));

    let inGapSince = Infinity;
    const onStep = () => {
        const now = video.currentTime;
        if (source.readyState === 'open' && feeds.every((it) => it.isComplete && !it.buffer.updating)) source.endOfStream();

        // Tracks need not begin together, and browsers wait for what one of them does not have.
        const isLoaded = feeds.every(({ until = -Infinity, offset = 0 }) => until + offset > now);
        const next = spans(video.buffered).find(({ end }) => end > now);
        const isInGap = isLoaded && !video.paused && next && next.start > now && video.readyState < video.HAVE_FUTURE_DATA;
        inGapSince = isInGap ? Math.min(inGapSince, performance.now()) : Infinity;
        if (isInGap && performance.now() > inGapSince + GAP_WAIT) video.currentTime = next.start + 0.001;
    };
    for (const feed of feeds) void feed.run(source, onStep);

    const closed = new AbortController();
    const restart = () => feeds.forEach((feed) => feed.restart());
    video.addEventListener('seeking', restart, { signal: closed.signal });
    source.addEventListener('sourceclose', () => {
        closed.abort();
        restart();
    });

    // WebKitGTK never ends a jump in a stream that has no picture yet.
    await once(video, 'loadeddata');
    const time = pending.get(video) ?? 0;
    pending.delete(video);
    if (time > video.currentTime) video.currentTime = time;
}
