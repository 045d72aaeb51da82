/**
 * The export that `stream.js` had up to version 0.2.0.
 * @import { NsnError } from '../error.js'
 *
 * @typedef {object} Stream
 * @property {string[]} qualities Their labels, the best first.
 * @property {(quality: number, language: string) => Promise<void>} open Plays the film from the player's present time on.
 * The quality -1 leaves the choice to the connection.
 */
import { PlainLoader } from '../loaders/plain.js';
import { FilmPlayer } from '../playback/film.js';
import { parseFilm } from '../playback/playlist.js';
import { Relays } from '../relays/relays.js';
import { once } from '../tasks.js';

/** The relays of the page if it names partners, or else only `site`. @type {(site: string) => Promise<Relays>} */
async function relaysFor(site) {
    // That module reads the document, which importing `stream.js` must not need.
    const page = await import('../page/relays.js');
    if (page.relays.hasSeveral) return page.relays;

    const relays = new Relays();
    relays.pool.add([site]);
    return relays;
}

/**
 * Reads the playlist of a film. Rejects if the browser cannot play it.
 * @param {HTMLVideoElement} video
 * @param {string} address That of the playlist at a relay.
 * @param {(text: string) => void} say Shows why the film does not play.
 * @returns {Promise<Stream>}
 */
export async function readStream(video, address, say) {
    const [site = '', path = ''] = new URL(address, location.href).href.split('/v1/content/');
    const { signal } = new AbortController();
    /** @type {(error: NsnError | undefined) => void} */
    const onOutage = (error) => say(error ? `The film does not arrive: ${error.message}.` : '');
    const loader = new PlainLoader(await relaysFor(site), { onOutage });
    const film = parseFilm(await loader.playlist(path, signal));

    const player = new FilmPlayer(video, loader, { onOutage, onMode: () => undefined }, signal);
    player.film = film;
    player.file = path.replace(/m3u8$/, 'mp4');
    if (player.qualities.length === 0) throw new Error('this browser does not play the playlist');

    return {
        qualities: player.qualities.map(({ label }) => label),
        async open(quality, language) {
            Object.assign(player, { quality, language });
            await Promise.all([player.playPlaylist(), once(video, 'loadeddata', signal)]);
        },
    };
}
