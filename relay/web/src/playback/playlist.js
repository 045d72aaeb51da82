/** Reads the HLS playlists of `content publish`, and no others: fragmented MP4 in byte ranges. */

/**
 * @import { ByteRange, Document } from '../loaders/plain.js'
 * @typedef {{ range: ByteRange, start: number, end: number }} Segment Its times are seconds in the playlist.
 * @typedef {{ init: ByteRange, segments: Segment[], duration: number }} MediaPlaylist
 * @typedef {{ path: string, type: string, label: string, peak: number, average: number, side?: number }} Rendition Its rates are bit/s,
 * and `side` is the shorter side of its pictures.
 *
 * @typedef {object} Film What a content consists of. A plain file has only a type.
 * @property {string} type
 * @property {boolean} isFilmFile
 * @property {boolean} hasPictures
 * @property {string | undefined} first The first path that its playlist names.
 * @property {Rendition[]} qualities The best first.
 * @property {(Rendition & { lang: string, name: string })[]} sounds
 * @property {{ path: string, lang: string, label: string }[]} subtitles
 * @property {string | undefined} poster
 * @property {number} start Seconds before which the film was cut off. Decoders need what is there.
 */

/** @param {string} line @param {string} name */
const attribute = (line, name) => new RegExp(`[:,]${name}=(?:"([^"]*)"|([^,]*))`).exec(line)?.slice(1).join('') ?? '';

/** @type {(text: string, tag: string) => string[]} */
const linesOf = (text, tag) => text.match(new RegExp(`^#EXT-X-${tag}.*`, 'gm')) ?? [];

/**
 * The path of a name in the playlist at `base`. A publisher must not make the page load from elsewhere.
 * @type {(name: string, base: string) => string}
 */
const resolve = (name, base) => base.slice(0, base.lastIndexOf('/') + 1) + (/^\w[\w.-]*(?=$|\?)/.exec(name)?.[0] ?? 'invalid');

/** @type {(playlist: Document) => string | undefined} */
export function firstPath({ text, path }) {
    const name = /^\w\S*/m.exec(text)?.[0];
    return name && resolve(name, path);
}

/** Reads the playlist of a film. @type {(playlist: Document) => Film} */
export function parseFilm(playlist) {
    const { text, path, type } = playlist;
    const variants = [...text.matchAll(/^(#EXT-X-STREAM-INF.*)\s+(\S+)/gm)];
    const [, soundCodec, ...otherCodecs] = attribute(variants[0]?.[1] ?? '', 'CODECS').split(',');
    /** @param {string} line */
    const track = (line) => ({ path: resolve(attribute(line, 'URI'), path), lang: attribute(line, 'LANGUAGE') });

    const sounds = linesOf(text, 'MEDIA:TYPE=AUDIO').map((line) => ({
        ...track(line),
        // With several codecs, the playlist does not say which sound track has which.
        type: otherCodecs.length > 0 ? '' : `audio/mp4; codecs="${soundCodec}"`,
        label: track(line).path.split('.')[1] ?? '',
        name: attribute(line, 'NAME'),
        peak: 0,
        average: 0,
    }));

    const qualities = variants.map(([, line = '', name = '']) => {
        const codecs = attribute(line, 'CODECS').split(',', sounds.length > 0 ? 1 : 2).join();
        const peak = Number(attribute(line, 'BANDWIDTH'));
        const average = Number(attribute(line, 'AVERAGE-BANDWIDTH')) || peak;
        const side = Math.min(...attribute(line, 'RESOLUTION').split('x').map(Number));
        const label = side ? `${side}p` : `${Math.round(peak / 1000)} kbit/s`;
        return { path: resolve(name, path), type: `video/mp4; codecs="${codecs}"`, label, peak, average, side };
    });
    qualities.sort((one, other) => other.side - one.side || other.peak - one.peak);

    const [poster] = linesOf(text, 'SESSION-DATA:DATA-ID="com.apple.hls.poster"');
    return {
        type,
        isFilmFile: path.includes('/'),
        hasPictures: type.startsWith('video/') || text.includes('RESOLUTION='),
        first: firstPath(playlist),
        qualities,
        sounds,
        subtitles: linesOf(text, 'MEDIA:TYPE=SUBTITLES').map((line) => ({ ...track(line), label: attribute(line, 'NAME') })),
        poster: poster && resolve(attribute(poster, 'VALUE'), path),
        start: Number(attribute(linesOf(text, 'START')[0] ?? '', 'TIME-OFFSET')),
    };
}

/**
 * Reads the playlist of one quality or sound track. Callers of version 0.2.0 pass its text and its address, and get the
 * ranges in their form too.
 * @type {(playlist: Document | string, url?: string) => MediaPlaylist}
 */
export function parseMedia(playlist, url) {
    if (typeof playlist !== 'string') return parseSegments(playlist);

    const { init, segments, duration } = parseSegments({ text: playlist, path: '', type: '' });
    /** @type {(range: ByteRange) => { url: string, offset: number, length: number }} */
    const located = ({ path, start, end }) => ({ url: new URL(path, url).href, offset: start, length: end - start });
    return { init: { ...init, ...located(init) }, segments: segments.map((it) => ({ ...it, ...located(it.range) })), duration };
}

/** @type {(playlist: Document) => MediaPlaylist} */
function parseSegments({ text, path }) {
    /** @param {string} name @param {string} range `LENGTH@OFFSET` */
    const bytes = (name, range) => {
        const [length = NaN, start = NaN] = range.split('@').map(Number);
        if (Number.isNaN(length + start)) throw new Error('the playlist has no byte ranges');
        return { path: resolve(name, path), start, end: start + length };
    };

    let duration = 0;
    const segments = Array.from(
        text.matchAll(/^#EXTINF:([\d.]+).*\s+#EXT-X-BYTERANGE:(\S+)\s+(\S+)/gm),
        ([, seconds, range = '', name = '']) => ({ range: bytes(name, range), start: duration, end: (duration += Number(seconds)) }),
    );
    const [map = ''] = linesOf(text, 'MAP');
    return { init: bytes(attribute(map, 'URI'), attribute(map, 'BYTERANGE')), segments, duration };
}

/**
 * The tags of the subtitles in the playlist of a film, such as `pt-BR`.
 * @param {string} text
 * @returns {string[]}
 */
export function parseSubtitles(text) {
    return linesOf(text, 'MEDIA:TYPE=SUBTITLES').flatMap((line) => {
        // The name of the part has the whole tag, but in lower case.
        const tag = /^subtitles\.([a-z\d-]+)\.m3u8$/.exec(attribute(line, 'URI'))?.[1];
        const language = attribute(line, 'LANGUAGE');
        return tag?.startsWith(language.toLowerCase()) ? language + tag.slice(language.length) : (tag ?? []);
    });
}
