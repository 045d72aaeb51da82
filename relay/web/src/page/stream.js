/** Loads the playlist of a film from the page's relay, and plays it in the quality that the connection allows. */

import { play } from '../playback/feed.js';
import { parseMedia, parseMultivariant } from '../playback/playlist.js';
import { chooseQuality, RateMeter } from '../playback/quality.js';
import { leave, locate, untilChange } from './relays.js';

/** Attempts to load a segment before the viewer gets a message, each a second later than the one before. */
const ATTEMPTS = 6;

/** Maximum bytes and milliseconds with which the connection is measured before the first segment. */
const PROBE_LENGTH = 256 * 1024;
const PROBE_TIME = 300;

/** Rate of a connection that was not measured, in bit/s. */
const ASSUMED_RATE = 5e6;

/**
 * @import { Choice, Loader } from '../playback/feed.js'
 * @import { Bytes, MediaPlaylist, Rendition } from '../playback/playlist.js'
 */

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

/** @implements {Loader} */
class RelayLoader {
    rate = ASSUMED_RATE;
    /** @type {Map<Rendition, Promise<MediaPlaylist>>} */
    playlists = new Map();

    /**
     * @param {string} address Of the film's playlist.
     * @param {(text: string) => void} say Shows why the film does not play.
     */
    constructor(address, say) {
        this.address = address;
        this.say = say;
    }

    /** @param {Rendition} rendition */
    playlist(rendition) {
        const known = this.playlists.get(rendition);
        if (known) return known;

        const playlist = getText(rendition.url).then(({ text }) => parseMedia(text, rendition.url));
        playlist.catch(() => this.playlists.delete(rendition));
        this.playlists.set(rendition, playlist);
        return playlist;
    }

    /** @param {Bytes} bytes @param {AbortSignal} signal */
    load({ url, offset, length }, signal) {
        return get(url, { headers: { range: `bytes=${offset}-${offset + length - 1}` }, signal, cache: 'no-store' });
    }

    /** Measures the connection with the first bytes of a file. @param {string} url */
    async probe(url) {
        const enough = new AbortController();
        const { body } = await this.load({ url, offset: 0, length: PROBE_LENGTH }, enough.signal);
        setTimeout(() => enough.abort(), PROBE_TIME);

        const meter = new RateMeter(performance.now());
        const write = (/** @type {Uint8Array} */ piece) => meter.add(piece.length, performance.now());
        await body?.pipeTo(new WritableStream({ write })).catch(() => undefined);
        this.rate = meter.mean(performance.now());
    }

    /** @param {unknown} error @param {number} failures */
    async onFailure(error, failures) {
        const { name, message } = /** @type {Error} */ (error);
        if (failures === ATTEMPTS) this.say(`The film does not arrive: ${name === 'TypeError' ? 'the connection was lost' : message}.`);

        const hasNewRelay = name === 'AbortError' || (failures < ATTEMPTS && (await leave(this.address)));
        return hasNewRelay ? 0 : 1000 * Math.min(failures, ATTEMPTS);
    }

    onRecovery() {
        this.say('');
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
    const loader = new RelayLoader(address, say);
    const probing = 'qualities' in video.dataset && loader.probe(address.replace(/m3u8$/, 'mp4')).catch(() => undefined);
    const { text, url } = await getText(address);

    const { qualities: all, sounds, start } = parseMultivariant(text, url);
    const isSupported = (/** @type {Rendition} */ { type }) => MediaSource.isTypeSupported(type);
    const qualities = all.filter(isSupported);
    if (qualities.length === 0 || !sounds.every(isSupported)) throw new Error('this browser does not play the playlist');
    await probing;

    return {
        qualities: qualities.map(({ label }) => label),
        /**
         * Plays the playlist from the player's present time on. Each choice gets a new media source, since
         * WebKitGTK sometimes stops if the buffer of a playing film is cleared.
         * @param {number} quality Index in `qualities`; -1 leaves the choice to the connection.
         * @param {string} language Label of the sound track.
         */
        open(quality, language) {
            /** @type {Choice[]} */
            const choices = [(rate, buffered) => qualities[quality] ?? chooseQuality(qualities, rate, buffered)];
            const sound = sounds.find(({ label }) => label === language) ?? sounds[0];
            if (sound) choices.push(() => sound);
            return play(video, choices, start, loader);
        },
    };
}
