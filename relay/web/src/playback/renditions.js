/**
 * The renditions of one film at a loader: their playlists, and the rate at which they arrive.
 * @import { Loader } from '../loaders/plain.js'
 * @import { MediaPlaylist, Rendition } from './playlist.js'
 */
import { childOf } from '../tasks.js';
import { parseMedia } from './playlist.js';
import { chooseQuality, Probe, PROBE_TIME } from './quality.js';

/** Maximum bytes with which the connection is measured before the first segment. */
const PROBE_LENGTH = 256 * 1024;

/** Rate of a connection that was not measured, in bit/s. */
const ASSUMED_RATE = 5e6;

export class Renditions {
    /** The estimated rate of the connection, in bit/s. */
    rate = ASSUMED_RATE;
    /** A rate that the connection is known to reach. */
    leastRate = 0;
    /** @type {Map<Rendition, Promise<MediaPlaylist>>} */
    playlists = new Map();
    /** @type {Promise<void> | undefined} */
    probing;

    /** @param {Loader} loader @param {AbortSignal} signal */
    constructor(loader, signal) {
        this.loader = loader;
        this.signal = signal;
    }

    /** @type {(rendition: Rendition) => Promise<MediaPlaylist>} */
    playlist(rendition) {
        const known = this.playlists.get(rendition);
        if (known) return known;

        const playlist = this.loader.playlist(rendition.path, this.signal).then(parseMedia);
        playlist.catch(() => this.playlists.delete(rendition));
        this.playlists.set(rendition, playlist);
        return playlist;
    }

    /**
     * Measures the connection with the first bytes of a file, once, unless it is known to carry the best quality.
     * @type {(path: string, qualities: Rendition[]) => Promise<void>}
     */
    probe(path, qualities) {
        return (this.probing ??= this.measure(path, qualities));
    }

    /** @type {(path: string, qualities: Rendition[]) => Promise<void>} */
    async measure(path, qualities) {
        if (chooseQuality(qualities, this.leastRate, 0) === qualities[0]) return void (this.rate = this.leastRate);
        if (this.loader.rate) return void (this.rate = this.loader.rate);

        const enough = childOf(this.signal);
        const probe = new Probe(performance.now());
        /** @param {number} length */
        const onTransfer = (length) => {
            if (!probe.first) setTimeout(() => enough.abort(), PROBE_TIME);
            probe.add(length, performance.now());
        };

        try {
            for await (const bytes of this.loader.read({ path, start: 0, end: PROBE_LENGTH }, enough.signal, onTransfer)) void bytes;
        } catch {
            // The time is up. Any other failure is reported by the first segment.
        }
        this.rate = probe.rate(performance.now()) ?? this.rate;
    }
}
