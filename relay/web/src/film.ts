/** What belongs to a film, for a player without hls.js. It follows from the film's playlist. */

import { NsnError } from './error.js';

/** Bytes that are read of a playlist. All that is needed is at its beginning. */
const HEAD = 16 * 1024;

/** Subtitles or sound in a language. */
export interface Track {
    readonly lang: string;
    readonly label: string;
    readonly url: string;
}

export interface Film {
    /** Media type of the content. */
    readonly type: string;
    readonly hasPictures: boolean;
    /** Address of what to play instead of the content, if that is the playlist of an older film. */
    readonly file?: string | undefined;
    readonly poster?: string | undefined;
    readonly subtitles: readonly Track[];
    /** If there are several languages: the whole film in each. */
    readonly sounds: readonly Track[];
}

function attribute(line: string, name: string): string {
    return new RegExp(`[:,]${name}="([^"]*)"`).exec(line)?.[1] ?? '';
}

/** The type of what is at an address, and if that is a playlist, its lines and its address after redirects. */
async function read(url: string): Promise<{ type: string; lines: string[]; base: string }> {
    const response = await fetch(url, { headers: { range: `bytes=0-${String(HEAD - 1)}` }, cache: 'no-store' });
    const type = response.headers.get('content-type') ?? '';
    const text = await response.text();
    if (!response.ok) {
        const code = response.status === 404 || response.status === 451 ? 'not_found' : 'upstream_failed';
        throw new NsnError(code, text.trim().slice(0, 100));
    }
    return { type, lines: type.includes('mpegurl') ? text.split(/\r?\n/) : [], base: response.url };
}

/** Reads what belongs to the content at `url`, which has no extension. */
export async function describe(url: string): Promise<Film> {
    const { type, lines, base } = await read(`${url}.m3u8`);
    const isFilmFile = base.endsWith('/film.m3u8');
    // A publisher must not make the page load from other sites.
    const resolve = (name: string): string => new URL(/^[\w.-]+$/.test(name) ? name : 'invalid', base).href;
    const firstAddress = (list: string[]): string => list.find((line) => /^\w/.test(line)) ?? '';
    /** The file that a playlist of an older film names. */
    const fileOf = async (name: string): Promise<string> =>
        resolve(name.endsWith('.m3u8') ? firstAddress((await read(resolve(name))).lines) : name);
    const tracks = (kind: string, extension: string): Promise<Track[]> => {
        const track = async (line: string): Promise<Track> => {
            const name = attribute(line, 'URI');
            const url = isFilmFile ? resolve(name.replace(/m3u8$/, extension)) : await fileOf(name);
            return { lang: attribute(line, 'LANGUAGE'), label: attribute(line, 'NAME'), url };
        };
        return Promise.all(lines.filter((line) => line.startsWith(`#EXT-X-MEDIA:TYPE=${kind},`)).map(track));
    };
    const [file, subtitles, sounds] = await Promise.all([
        isFilmFile || lines.length === 0 ? undefined : fileOf(firstAddress(lines)),
        tracks('SUBTITLES', 'vtt'),
        isFilmFile ? tracks('AUDIO', 'mp4') : [],
    ]);
    const poster = attribute(lines.find((line) => line.includes('com.apple.hls.poster')) ?? '', 'VALUE');
    const hasPictures = type.startsWith('video/') || lines.some((line) => line.includes('RESOLUTION='));
    const choice = sounds.length > 1 ? sounds : [];
    return { type, hasPictures, file, poster: poster ? resolve(poster) : undefined, subtitles, sounds: choice };
}

/** Whether a player may be able to play this type. */
export function isPlayable(type: string): boolean {
    return /^(video|audio)\/|mpegurl/.test(type);
}
