/**
 * The export that `playback/playlist.js` had in version 0.2.0.
 * @import { Rendition } from '../playback/playlist.js'
 * @typedef {Omit<Rendition, 'path'> & { url: string }} UrlRendition
 */
import { parseFilm } from '../playback/playlist.js';

/**
 * Reads the playlist of a film, which has the address `url`. The best quality comes first.
 * @type {(text: string, url: string) => { qualities: UrlRendition[], sounds: UrlRendition[], start: number }}
 */
export function parseMultivariant(text, url) {
    const { qualities, sounds, start } = parseFilm({ text, path: '', type: '' });
    if (sounds.some(({ type }) => !type)) throw new Error('the playlist does not say which sound track has which codec');

    /** @type {(rendition: Rendition) => UrlRendition} */
    const withUrl = ({ path, type, label, peak, average }) => ({ url: new URL(path, url).href, type, label, peak, average });
    return { qualities: qualities.map(withUrl), sounds: sounds.map(withUrl), start };
}
