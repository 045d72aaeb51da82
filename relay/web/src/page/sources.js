/**
 * The menus and messages of a page for the player of films.
 * @import { NsnError } from '../error.js'
 * @typedef {{ menu: typeof menu, say: typeof say }} Page What shows the menus and messages.
 */
import { PlainLoader } from '../loaders/plain.js';
import { FilmPlayer } from '../playback/film.js';
import { once } from '../tasks.js';
import { menu, say } from './player.js';
import { approach, isHome, locate, relays } from './relays.js';

/** @type {Page} */
const OWN_PAGE = { menu, say };

/** Why a film does not arrive, for its viewer. @type {(error: NsnError) => string} */
export function explain({ code, message, isWithheld }) {
    if (isWithheld) return 'The operator of this node withholds this film, or it was taken down.';
    if (code === 'not_found') return 'This film is not online.';
    if (code === 'unreachable') return 'The connection was lost. The film goes on when a relay answers.';
    return `The film does not arrive: ${message}.`;
}

/** @type {(player: FilmPlayer, page?: Page) => void} */
export function showQualities(player, page = OWN_PAGE) {
    const labels = player.qualities.map(({ label }) => label);
    page.menu('quality', labels.length > 1 ? ['Automatic', ...labels] : [], 0, (index) => player.choose({ quality: index - 1 }));
}

/** Gives the subtitles the times of the playlist, or those of the file. @type {(player: FilmPlayer) => void} */
function retimeSubtitles({ video, mode }) {
    for (const track of video.querySelectorAll('track')) {
        const retime = () => {
            const source = track.src.replace(/(\/subtitles\.[^.]+)(\.hls)?\.vtt$/, mode === 'playlist' ? '$1.hls.vtt' : '$1.vtt');
            if (source !== track.src) track.src = source;
        };
        // Firefox fails a track whose address changes while it loads.
        track.onload = () => setTimeout(retime);
        if (track.track.mode === 'disabled' || track.readyState >= track.LOADED) retime();
    }
}

/** Points subtitles and links to the relay in use. @type {() => void} */
function moveAddresses() {
    for (const track of document.querySelectorAll('track')) if (track.readyState !== track.LOADED) track.src = locate(track.src);
    for (const link of document.querySelectorAll('a')) if (link.search === '?download') link.href = locate(link.href);

    const field = document.querySelector('input[value$=".m3u"]');
    if (field instanceof HTMLInputElement) field.value = isHome() ? field.defaultValue : locate(field.value);
}

/** Bit/s at which this script has arrived, its round trip included; 0 if it came from the cache. @type {() => number} */
function rateOfThisScript() {
    const [timing] = /** @type {PerformanceResourceTiming[]} */ (performance.getEntriesByName(import.meta.url));
    // Browsers round these times to 1 ms.
    return timing?.transferSize ? (8000 * timing.transferSize) / (timing.responseEnd - timing.requestStart + 1) : 0;
}

/** @type {(address: string) => string} */
const pathOf = (address) => address.replace(/.*v1\/content\//, '');

/** @type {(video: HTMLVideoElement, signal: AbortSignal, page: Page) => FilmPlayer} */
function createPlayer(video, signal, page) {
    /** @type {(error: NsnError | undefined) => void} */
    const onOutage = (error) => page.say(error ? explain(error) : '');
    const onMode = () => {
        showQualities(player, page);
        retimeSubtitles(player);
    };
    const player = new FilmPlayer(video, new PlainLoader(relays, { onOutage }), { onOutage, onMode }, signal);
    return player;
}

/**
 * Plays the film of a stream in the player of a channel's page, which so keeps its sound and the full screen.
 * @type {(video: HTMLVideoElement, state: { film: string, time: number, isPlaying: boolean }, signal: AbortSignal) => Promise<void>}
 */
export async function playRecording(video, { film, time, isPlaying }, signal) {
    const player = createPlayer(video, signal, OWN_PAGE);
    player.takeOver(time, isPlaying);
    video.addEventListener('error', () => player.recover(), { signal });
    await player.describe(film);
    await player.start();
}

/**
 * Plays the film of a watch page or a frame.
 * @param {HTMLVideoElement} video It has begun to load the file, unless the page names a playlist.
 * @param {string} file Address of the film as one file.
 * @param {AbortSignal} signal
 * @param {Page} [page]
 * @returns {FilmPlayer}
 */
export function playFilm(video, file, signal, page = OWN_PAGE) {
    const player = createPlayer(video, signal, page);
    player.file = pathOf(file);

    const sounds = /** @type {HTMLSelectElement | null} */ (document.querySelector('select[name=audio]'));
    player.language = sounds?.value ?? '';
    sounds?.addEventListener('change', () => player.choose({ language: sounds.value }));

    const { playlist } = video.dataset;
    if (playlist) {
        video.preload = 'metadata';
        player.remote = locate(playlist);
        if (isHome()) player.renditions.leastRate = rateOfThisScript();
        void player.playPlaylist(pathOf(playlist));
    } else if (isHome()) {
        player.setMode('file');
    } else {
        void player.playFile();
    }

    relays.addEventListener('change', moveAddresses, { signal });
    if (!isHome()) moveAddresses();
    if (video.readyState >= video.HAVE_METADATA) void approach();
    else video.addEventListener('loadedmetadata', approach, { once: true });
    return player;
}

/**
 * {@link playFilm} as version 0.2.0 offered it. It is not in `legacy`, since each viewer would then wait for a further file.
 * @type {(video: HTMLVideoElement, file: string, page: Page) => Promise<void>}
 */
export async function addSources(video, file, page) {
    const { signal } = new AbortController();
    const player = playFilm(video, file, signal, page);
    video.addEventListener('error', () => player.recover());
    if (video.dataset.playlist) await once(video, 'loadeddata', signal);
}
