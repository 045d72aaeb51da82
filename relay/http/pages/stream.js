/**
 * Plays the playlist of a film with Media Source Extensions, in the quality that the connection allows.
 * It knows the playlists of `content publish` only: fragmented MP4 in byte ranges.
 */

import { leave, locate, untilChange } from './relays.js';

/** Seconds that are loaded ahead. */
const AHEAD = 30;

/** Part of the measured rate that a quality may need. */
const SHARE = 0.7;

/** Milliseconds after which a segment that arrives too slowly is given up. */
const PATIENCE = 1500;

/** Milliseconds in which browsers skip a small gap themselves. WebKitGTK hangs at a jump while it starts. */
const GAP_WAIT = 600;

/** Attempts to load a segment, each a second later than the one before. */
const ATTEMPTS = 6;

/**
 * @typedef {{ url: string, range: string }} Bytes
 * @typedef {Bytes & { start: number, end: number }} Segment
 * @typedef {{ index: Bytes, segments: Segment[] }} List
 * @typedef {{ url: string, type: string, rate: number, label: string, list?: Promise<List> | undefined }} Rendition
 * @typedef {(rate: number) => Rendition} Choice
 */

/** @param {string} line @param {string} name */
const attribute = (line, name) => new RegExp(`[:,]${name}=(?:"([^"]*)"|([^,]*))`).exec(line)?.slice(1).join('') ?? '';

/** @param {EventTarget} target @param {string} type */
const once = (target, type) => new Promise((resolve) => target.addEventListener(type, resolve, { once: true }));

/** @param {string} url @param {RequestInit} [options] */
async function get(url, options) {
    const signal = AbortSignal.any([untilChange(), ...(options?.signal ? [options.signal] : [])]);
    const response = await fetch(locate(url), { ...options, signal });
    if (!response.ok) throw new Error((await response.text()).trim().slice(0, 100));
    return response;
}

/**
 * Reads a playlist, again if the relay changes meanwhile.
 * @param {string} address
 * @returns {Promise<{ text: string, url: string }>}
 */
async function getText(address) {
    const relay = untilChange();
    try {
        const response = await get(address);
        return { text: await response.text(), url: response.url };
    } catch (error) {
        if (relay.aborted) return getText(address);
        throw error;
    }
}

/** @param {Bytes} bytes @param {AbortSignal} signal */
function load({ url, range }, signal) {
    const response = get(url, { headers: { range }, signal, cache: 'no-store' });
    response.catch(() => undefined);
    return response;
}

/** @param {Rendition} rendition @returns {Promise<List>} */
async function readList({ url }) {
    const { text } = await getText(url);
    /** @param {string} address @param {string} range `LENGTH@START` */
    const bytes = (address, range) => {
        const [length = NaN, start = NaN] = range.split('@').map(Number);
        if (Number.isNaN(length + start)) throw new Error('the playlist has no byte ranges');
        return { url: new URL(address, url).href, range: `bytes=${start}-${start + length - 1}` };
    };
    const map = /^#EXT-X-MAP.*/m.exec(text)?.[0] ?? '';
    let end = 0;
    const segments = [...text.matchAll(/^#EXTINF:([\d.]+).*\s+#EXT-X-BYTERANGE:(\S+)\s+(\S+)/gm)].map(
        ([, seconds, range = '', address = '']) => ({ ...bytes(address, range), start: end, end: (end += Number(seconds)) }),
    );
    return { index: bytes(attribute(map, 'URI'), attribute(map, 'BYTERANGE')), segments };
}

/** @param {Rendition} rendition */
function listOf(rendition) {
    rendition.list ??= readList(rendition);
    rendition.list.catch(() => (rendition.list = undefined));
    return rendition.list;
}

/** @param {TimeRanges} ranges */
const spans = (ranges) => Array.from({ length: ranges.length }, (_, at) => ({ start: ranges.start(at), end: ranges.end(at) }));

/** Keeps the buffer of the pictures, or that of the sound, filled. */
class Feed {
    /** Time in the playlist up to which all is loaded; unknown after a jump. @type {number | undefined} */
    until;
    /** Time in the film at which the playlist begins; known with the first segment. @type {number | undefined} */
    offset;
    /** The rendition whose index the buffer has. @type {Rendition | undefined} */
    current;
    isComplete = false;
    loading = new AbortController();

    /**
     * @param {HTMLVideoElement} video
     * @param {SourceBuffer} buffer
     * @param {Choice} choose
     * @param {number} rate Of the connection in bit/s, until it is measured.
     */
    constructor(video, buffer, choose, rate) {
        this.video = video;
        this.buffer = buffer;
        this.choose = choose;
        this.rate = rate;
    }

    /** Goes on at the present time. */
    restart() {
        this.isComplete = false;
        this.loading.abort();
    }

    /** @param {() => void} change */
    async update(change) {
        change();
        await once(this.buffer, 'updateend');
    }

    /**
     * Gives bytes to the buffer as they arrive, and returns their number.
     * @param {Promise<Response>} response
     * @param {(length: number) => void} [onBytes] Gets their number so far.
     */
    async append(response, onBytes) {
        const reader = (await response).body?.getReader();
        let length = 0;
        for (let read; (read = await reader?.read())?.value; length += read.value.length) {
            const { value } = read;
            await this.update(() => this.buffer.appendBuffer(value));
            onBytes?.(length + value.length);
        }
        return length;
    }

    /** Loads the next segment. Returns false if none is needed now. @param {AbortSignal} signal */
    async step(signal) {
        const { video, buffer } = this;
        const [rendition, now] = [this.choose(this.rate), video.currentTime];
        const { index, segments } = await listOf(rendition);
        signal.throwIfAborted();
        const loaded = spans(buffer.buffered).find(({ start, end }) => start <= now && now < end);
        const until = (this.until ??= (loaded?.end ?? now) - (this.offset ?? 0));
        const segment = segments.find(({ end }) => end > until + 0.01);
        this.isComplete = !segment;
        // Until the film is started, its first picture is enough.
        const ahead = video.paused && video.played.length === 0 ? 1 : AHEAD;
        if (!segment || (this.offset !== undefined && until + this.offset > now + ahead)) return false;
        const [began, response] = [performance.now(), load(segment, signal)];
        if (rendition !== this.current) {
            // WebKitGTK lacks this, and takes the new index without it.
            if (this.current && this.current.type !== rendition.type && 'changeType' in buffer) buffer.changeType(rendition.type);
            await this.append(load(index, signal));
            this.current = rendition;
        }
        /** @param {number} length */
        const rateOf = (length) => (length * 8000) / (performance.now() - began + 1);
        const length = await this.append(response, (length) => {
            const rate = rateOf(length);
            if (performance.now() < began + PATIENCE || rate >= rendition.rate || this.choose(rate) === rendition) return;
            // The segment arrives more slowly than it plays, and a smaller quality may be chosen.
            this.rate = rate;
            this.restart();
            signal.throwIfAborted();
        });
        // A slower connection counts at once, a faster one by half.
        const rate = rateOf(length);
        this.rate = Math.min(rate, (rate + this.rate) / 2);
        const [first] = spans(buffer.buffered);
        this.offset ??= first ? first.start - segment.start : 0;
        this.until = segment.end;
        return true;
    }

    /** @param {MediaSource} source @param {() => void} onStep @param {(text: string) => void} say */
    async run(source, onStep, say) {
        for (let failures = 0; source.readyState !== 'closed' && !this.video.error; ) {
            const { signal } = this.loading;
            let pause = 250;
            const relay = untilChange();
            try {
                if (await this.step(signal)) {
                    if (failures >= ATTEMPTS) say('');
                    pause = failures = 0;
                }
                onStep();
            } catch (error) {
                if (source.readyState === 'open') this.buffer.abort();
                // The browser frees what was played when its buffer is full.
                const isFull = error instanceof DOMException && error.name === 'QuotaExceededError';
                if (!signal.aborted && !isFull && ++failures === ATTEMPTS) {
                    say(`The film does not arrive: ${error instanceof TypeError ? 'the connection was lost' : /** @type {Error} */ (error).message}.`);
                }
                pause = 1000 * Math.min(Math.max(failures, 1), ATTEMPTS);
                const isRelayFault = !signal.aborted && !isFull && failures < ATTEMPTS;
                if (relay.aborted || (isRelayFault && (await leave(this.choose(this.rate).url)))) pause = 0;
            }
            if (pause > 0 && !signal.aborted) await once(AbortSignal.any([signal, AbortSignal.timeout(pause)]), 'abort');
            if (signal.aborted) [this.loading, this.until] = [new AbortController(), undefined];
        }
    }
}

/**
 * Reads the playlist at `address`. Fails if the browser cannot play it.
 * @param {HTMLVideoElement} video
 * @param {string} address
 * @param {(text: string) => void} say Shows why the film does not play.
 */
export async function readStream(video, address, say) {
    if (!('any' in AbortSignal)) throw new Error('this browser is too old');
    const { text, url } = await getText(address);
    /** @param {string} name */
    const resolve = (name) => new URL(name, url).href;
    const soundLines = [...(text.match(/^#EXT-X-MEDIA:TYPE=AUDIO.*/gm) ?? [])];
    const variants = [...text.matchAll(/^(#EXT-X-STREAM-INF.*)\s+(\S+)/gm)];
    const [, soundCodec, ...otherCodecs] = attribute(variants[0]?.[1] ?? '', 'CODECS').split(',');
    /** @type {Rendition[]} */
    const sounds = soundLines.map((line) => {
        const name = attribute(line, 'URI');
        return { url: resolve(name), type: `audio/mp4; codecs="${soundCodec}"`, rate: 0, label: name.split('.')[1] ?? '' };
    });
    /** @type {Rendition[]} */
    const qualities = variants
        .map(([, line = '', name = '']) => {
            const codecs = attribute(line, 'CODECS').split(',', sounds.length > 0 ? 1 : 2).join();
            const [rate, side] = [Number(attribute(line, 'BANDWIDTH')), Math.min(...attribute(line, 'RESOLUTION').split('x').map(Number))];
            return { url: resolve(name), type: `video/mp4; codecs="${codecs}"`, rate, label: side ? `${side}p` : `${Math.round(rate / 1000)} kbit/s` };
        })
        .filter(({ type }) => MediaSource.isTypeSupported(type))
        .sort((one, other) => other.rate - one.rate);
    const [lowest, firstSound] = [qualities.at(-1), sounds[0]];
    // A playlist does not say which sound track has which of several codecs.
    if (!lowest || otherCodecs.length > 0 || (firstSound && !MediaSource.isTypeSupported(firstSound.type))) {
        throw new Error('this browser does not play the playlist');
    }
    // What is before this time was cut off, but decoders need it.
    const start = Number(attribute(/^#EXT-X-START.*/m.exec(text)?.[0] ?? '', 'TIME-OFFSET'));
    return {
        qualities: qualities.map(({ label }) => label),
        /**
         * Plays the playlist from the player's present time on. Each choice gets a new media source, since
         * WebKitGTK sometimes stops if the buffer of a playing film is cleared.
         * @param {number} quality Index in `qualities`; -1 leaves the choice to the connection.
         * @param {string} language Label of the sound track.
         * @param {number} rate Of the connection in bit/s, until it is measured.
         */
        open(quality, language, rate) {
            /** @type {Choice[]} */
            const choices = [(rate) => qualities[quality] ?? qualities.find((it) => it.rate < rate * SHARE) ?? lowest];
            if (firstSound) choices.push(() => sounds.find(({ label }) => label === language) ?? firstSound);
            return play(video, choices, start, rate, say);
        },
    };
}

/** Time at which the next media source begins, while a player loads its first picture. @type {WeakMap<HTMLVideoElement, number>} */
const pending = new WeakMap();

/**
 * Gives the player a media source with a buffer for each choice.
 * @param {HTMLVideoElement} video
 * @param {Choice[]} choices
 * @param {number} start Earliest time to begin at.
 * @param {number} rate
 * @param {(text: string) => void} say
 */
async function play(video, choices, start, rate, say) {
    const [list] = await Promise.all(choices.map((choose) => listOf(choose(rate))));
    const [source, wasPlaying] = [new MediaSource(), !video.paused];
    pending.set(video, Math.max(pending.get(video) ?? video.currentTime, start));
    URL.revokeObjectURL(video.src);
    video.src = URL.createObjectURL(source);
    video.preload = 'auto';
    if (wasPlaying) video.play().catch(() => undefined);
    await once(source, 'sourceopen');
    source.duration = list?.segments.at(-1)?.end ?? 0;
    const feeds = choices.map((choose) => new Feed(video, source.addSourceBuffer(choose(rate).type), choose, rate));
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
    for (const feed of feeds) void feed.run(source, onStep, say);
    const closed = new AbortController();
    source.addEventListener('sourceclose', () => closed.abort());
    video.addEventListener('seeking', () => feeds.forEach((feed) => feed.restart()), { signal: closed.signal });
    // WebKitGTK never ends a jump in a stream that has no picture yet.
    await once(video, 'loadeddata');
    const time = pending.get(video);
    pending.delete(video);
    if (time) video.currentTime = time;
}
