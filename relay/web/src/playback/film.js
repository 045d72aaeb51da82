/**
 * Plays a film from any loader, for the node's pages and for `<nsn-video>`: from its playlist in the quality that the connection
 * allows, or else as a file in its first quality.
 * @import { Loader } from '../loaders/plain.js'
 * @import { Choice } from './feed.js'
 * @import { Film, Rendition } from './playlist.js'
 *
 * @typedef {object} View What the viewer sees beside the picture.
 * @property {(error: NsnError | undefined) => void} onOutage Gets why the film does not arrive, and no error when it does again.
 * @property {() => void} onMode Called when the mode is chosen or changes. Qualities and subtitles depend on it.
 */
import { NsnError } from '../error.js';
import { childOf } from '../tasks.js';
import { Failover } from './failover.js';
import { feed } from './feed.js';
import { attach, isSupported, setSource, untilWanted } from './media-source.js';
import { firstPath, parseFilm } from './playlist.js';
import { chooseQuality, usefulQualities } from './quality.js';
import { Renditions } from './renditions.js';

/** Seconds of film from which the index of its file delays the start: about a second at 2 Mbit/s. */
const LONG = 480;

/** Bytes that are requested of a film's playlist. A content without one answers with its file. */
const MAX_DESCRIPTION = 32 * 1024;

/** Maximum number of subtitles that are offered. */
const MAX_SUBTITLES = 64;

export class FilmPlayer {
    /** @type {'file' | 'playlist' | undefined} */
    mode;
    /** Path of the film as one file. */
    file = '';
    /** Unset until its playlist was read. @type {Film | undefined} */
    film;
    /** Index in {@link qualities}; -1 leaves the choice to the connection. */
    quality = -1;
    /** Tag of the sound track; empty for the first one. */
    language = '';
    /** Where the film goes on, until its new source is loaded. @type {number | undefined} */
    resumeAt;
    /** Whether it has given the player a source. */
    hasSource = false;
    /** Address of the playlist for an AirPlay receiver. @type {string | undefined} */
    remote;
    /** Ends the work for the present source. */
    source = new AbortController();

    /** @param {HTMLVideoElement} video @param {Loader} loader @param {View} view @param {AbortSignal} signal */
    constructor(video, loader, view, signal) {
        this.video = video;
        this.loader = loader;
        this.view = view;
        this.signal = signal;
        this.renditions = new Renditions(loader, signal);
        /** @type {Failover | undefined} */
        this.failover = loader.relays && new Failover(this, loader.relays);

        /** Whether the viewer wants it to play. Browsers pause a film at an error. */
        this.isPlaying = !video.paused;
        video.addEventListener('play', () => (this.isPlaying = true), { signal });
        video.addEventListener('pause', () => (this.isPlaying &&= video.error !== null), { signal });
    }

    /** The qualities that this browser can play from the playlist, the best first. @returns {Rendition[]} */
    get qualities() {
        const { film } = this;
        const canPlay = film && this.mode !== 'file' && film.sounds.every(({ type }) => isSupported(type));
        return canPlay ? usefulQualities(film.qualities.filter(({ type }) => isSupported(type))) : [];
    }

    /** The chosen sound track; unset if there is no such choice. @returns {Film['sounds'][number] | undefined} */
    get sound() {
        const sounds = this.film?.sounds ?? [];
        return sounds.length < 2 ? undefined : sounds.find(({ label, lang }) => label === this.language || lang === this.language);
    }

    /** Goes on where the viewer of a stream is. @type {(time: number, isPlaying: boolean) => void} */
    takeOver(time, isPlaying) {
        const { video, signal } = this;
        Object.assign(this, { resumeAt: time, isPlaying });
        // The stream plays on until the film has its source, which `autoplay` would then start.
        video.addEventListener('timeupdate', () => !this.hasSource && video.readyState > 0 && (this.resumeAt = video.currentTime), { signal });
        video.addEventListener('loadstart', () => this.isPlaying || video.pause(), { signal });
    }

    /** Reads what a content is. @type {(id: string) => Promise<Film>} */
    async describe(id) {
        this.file = id;
        const film = parseFilm(await this.loader.playlist(`${id}.m3u8`, this.signal, MAX_DESCRIPTION));
        // An older film is a playlist that names other contents.
        if (film.first && !film.isFilmFile) this.file = await this.fileOf(film.first);
        return (this.film = film);
    }

    /** The file at a path, or the one that a playlist there names. @type {(path: string) => Promise<string>} */
    async fileOf(path) {
        return path.endsWith('.m3u8') ? (firstPath(await this.loader.playlist(path, this.signal)) ?? path) : path;
    }

    /** Plays the content of {@link describe}, from its playlist if that has an advantage. @type {() => Promise<void>} */
    async start() {
        const [first, second] = this.qualities;
        const only = first && !second ? await this.renditions.playlist(first).catch(() => undefined) : undefined;
        if (second || (only && only.duration > LONG)) void this.playPlaylist();
        else await this.openFile();
    }

    /** The subtitles for the present mode. @type {() => Promise<{ lang: string, label: string, url: string }[]>} */
    subtitles() {
        // The times of a playlist may be a little later than those of the file.
        const extension = this.mode === 'playlist' ? 'hls.vtt' : 'vtt';
        const tracks = (this.film?.subtitles ?? []).slice(0, MAX_SUBTITLES).map(async ({ lang, label, path }) => {
            const file = this.film?.isFilmFile ? path.replace(/m3u8$/, extension) : await this.fileOf(path);
            return { lang, label, url: await this.loader.address(file) };
        });
        return Promise.all(tracks);
    }

    /**
     * Changes the quality or the language. Each choice gets a new media source, since WebKitGTK sometimes stops if the buffer
     * of a playing film is cleared.
     * @type {(choice: { quality: number } | { language: string }) => void}
     */
    choose(choice) {
        const { sound } = this;
        Object.assign(this, choice);
        if ('language' in choice && this.film && (!this.sound || this.sound === sound)) return;

        if (this.mode === 'playlist') void this.playPlaylist();
        if (this.mode === 'file') void this.playFile();
    }

    /** Handles an error of the player. Resolves with whether it makes another attempt. @type {() => Promise<boolean>} */
    async recover() {
        if (this.mode !== 'playlist') return this.failover?.recover() ?? false;

        // Chromium decodes some AAC in a file, but not in fragments.
        await this.playFile();
        return !this.video.error;
    }

    /** Lets the browser load the file with the chosen sound, from the present time on. @type {() => Promise<void>} */
    async openFile() {
        const signal = this.endSource();
        const tag = this.film ? this.film.isFilmFile && this.sound?.label : this.language;
        const url = await this.loader.address(tag ? this.file.replace(/[./].*|$/, `/audio.${tag}.mp4`) : this.file);
        if (signal.aborted) return;

        this.replaceSource(() => setSource(this.video, url), 'loadedmetadata', signal);
        this.setMode('file');
    }

    /** Like {@link openFile}, but it reports a failure to the view. @type {() => Promise<void>} */
    playFile() {
        return this.openFile().catch((error) => this.report(error));
    }

    /**
     * Plays the playlist from the present time on, or the file if that fails.
     * @param {string} [path] That of the playlist, unless it was read.
     * @returns {Promise<void>}
     */
    async playPlaylist(path) {
        const { video, renditions } = this;
        const signal = this.endSource();
        try {
            const opening = this.replaceSource(() => attach(video, signal, this.remote), 'loadeddata', signal);
            const [source, choices] = await Promise.all([opening, this.prepare(path, signal)]);
            const uneven = { start: this.film?.start ?? 0, onFound: () => this.playFile() };
            await feed({ video, source, renditions, signal, uneven, onOutage: (error) => this.report(error) }, choices);
        } catch {
            if (!signal.aborted) await this.playFile();
        }
    }

    /** The choice of the pictures, and that of a separate sound track. @type {(path: string | undefined, signal: AbortSignal) => Promise<Choice[]>} */
    async prepare(path, signal) {
        const { video, renditions } = this;
        if (path) this.film = parseFilm(await this.loader.playlist(path, signal));
        const { qualities, film } = this;
        if (!film || qualities.length === 0) throw new Error('this browser does not play the playlist');

        this.resumeAt = Math.max(this.resumeAt ?? 0, film.start);
        this.setMode('playlist');
        await untilWanted(video, signal);
        if (qualities.length > 1) await renditions.probe(this.file, qualities);

        /** @type {Choice} */
        const pictures = (rate, buffered) => qualities[this.quality] ?? chooseQuality(qualities, rate, buffered);
        const sound = this.sound ?? film.sounds[0];
        return sound ? [pictures, () => sound] : [pictures];
    }

    /** Ends the work for the present source, and returns the signal of the next one. @type {() => AbortSignal} */
    endSource() {
        this.source.abort();
        this.source = childOf(this.signal);
        return this.source.signal;
    }

    /**
     * Sets another source, and keeps the time, the speed, and whether the film plays.
     * @template T
     * @param {() => T} set
     * @param {string} ready The event after which it jumps. WebKitGTK never ends a jump in a media source without a picture.
     * @param {AbortSignal} signal
     * @returns {T}
     */
    replaceSource(set, ready, signal) {
        const { video } = this;
        const { playbackRate, paused } = video;
        signal.throwIfAborted();
        this.resumeAt ??= video.currentTime;
        const resume = () => {
            if (this.resumeAt && this.resumeAt > video.currentTime) video.currentTime = this.resumeAt;
            this.resumeAt = undefined;
        };
        video.addEventListener(ready, resume, { signal, once: true });

        const result = set();
        this.hasSource = true;
        video.playbackRate = playbackRate;
        if (this.isPlaying || !paused) video.play().catch(() => undefined);
        return result;
    }

    /** @type {(mode: 'file' | 'playlist') => void} */
    setMode(mode) {
        if (mode === this.mode) return;
        this.mode = mode;
        this.view.onMode();
    }

    /** Tells the view why the film does not arrive, or that it does again. @type {(error: unknown) => void} */
    report(error) {
        if (!this.signal.aborted) this.view.onOutage(error === undefined ? undefined : NsnError.from(error, 'bad_request'));
    }
}
