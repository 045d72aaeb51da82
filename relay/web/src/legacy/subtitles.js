/**
 * The export that `private/playback.js` had in version 0.2.0.
 * @import { PrivateFilm } from '../private/decrypt.js'
 */
import { DecryptingLoader } from '../loaders/decrypting.js';
import { readTable } from '../loaders/parts.js';
import { WORKER } from '../playback/control.js';

/** Maximum number of subtitles, which are held in memory. */
const MAX_TRACKS = 64;

/**
 * The subtitles of a private film. Their addresses end with `signal`.
 * @type {(film: PrivateFilm, signal: AbortSignal) => Promise<{ lang: string, label: string, url: string }[]>}
 */
export async function subtitlesOf(film, signal) {
    const loader = new DecryptingLoader(film, { worker: WORKER, signal, onError: () => undefined });
    loader.table = await readTable(film, signal);

    const languages = [...loader.table.keys()].flatMap((name) => /^subtitles\.([^.]+)\.vtt$/.exec(name)?.[1] ?? []);
    const tracks = [];
    for (const lang of languages.slice(0, MAX_TRACKS)) {
        tracks.push({ lang, label: lang, url: await loader.address(`/subtitles.${lang}.vtt`) });
    }
    return tracks;
}
