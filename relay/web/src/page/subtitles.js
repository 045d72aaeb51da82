/** Fetches the subtitles of a link's present version, since a new version inherits none. */
import { parseSubtitles } from '../playback/playlist.js';
import { ROOT } from './dom.js';

/**
 * @import { Link } from './invitation.js'
 * @typedef {{ language: string, text: Blob }} Subtitles
 * @typedef {{ found: Subtitles[], isComplete: boolean }} PresentSubtitles
 */

/** Milliseconds for the subtitles of one content. */
const TIMEOUT_MS = 15_000;

/** @type {(one: string, other: string) => boolean} */
export const isSameLanguage = (one, other) => one.toLowerCase() === other.toLowerCase();

/**
 * The subtitles of the version that plays now, or else those of its original.
 * @type {(link: Link) => Promise<PresentSubtitles>}
 */
export async function presentSubtitles({ content_id: original, publication, attachments = {} }) {
    const finished = publication?.content_id ? await fetchSubtitles(publication.content_id).catch(() => undefined) : undefined;
    const found = finished?.length ? finished : await fetchSubtitles(original).catch(() => undefined);
    if (!found) return { found: [], isComplete: false };

    // Subtitles that were sent later are in no film until the upload worker has packed it again.
    const isPacked = !publication || (publication.state === 'done' && found === finished);
    /** @type {(attachment: [string, number]) => boolean} */
    const isFound = ([name, size]) => found.some(({ language, text }) => isSameLanguage(`subtitles.${language}`, name) && text.size === size);
    const attached = Object.entries(attachments).filter(([name]) => name.startsWith('subtitles.'));
    return { found, isComplete: isPacked || attached.every(isFound) };
}

/** @type {(id: string) => Promise<Subtitles[]>} */
async function fetchSubtitles(id) {
    const signal = AbortSignal.timeout(TIMEOUT_MS);
    /** @type {(name: string) => Promise<Response>} */
    const fetchPart = (name) => fetch(`${ROOT}v1/content/${id}/${name}`, { signal });

    // Only a film file has a playlist.
    const playlist = await fetchPart('film.m3u8');
    if (playlist.status === 404) return [];

    const found = [];
    for (const language of parseSubtitles(await (await bodyOf(playlist)).text())) {
        found.push({ language, text: await bodyOf(await fetchPart(`subtitles.${language.toLowerCase()}.vtt`)) });
    }
    return found;
}

/** @type {(answer: Response) => Promise<Blob>} */
function bodyOf(answer) {
    if (!answer.ok) throw new Error(`the node answers with status ${answer.status}`);
    return answer.blob();
}
