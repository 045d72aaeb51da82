/** Reads the HLS playlists of `content publish`, and no others: fragmented MP4 in byte ranges. */

/**
 * @typedef {{ url: string, offset: number, length: number }} Bytes
 * @typedef {Bytes & { start: number, end: number }} Segment Its times are seconds in the playlist.
 * @typedef {{ init: Bytes, segments: Segment[] }} MediaPlaylist
 * @typedef {{ url: string, type: string, label: string, peak: number, average: number }} Rendition Its rates are bit/s.
 */

/** @param {string} line @param {string} name */
const attribute = (line, name) => new RegExp(`[:,]${name}=(?:"([^"]*)"|([^,]*))`).exec(line)?.slice(1).join('') ?? '';

/**
 * Reads the playlist of a film. Qualities are sorted, the best first.
 * @param {string} text
 * @param {string} url Its address.
 */
export function parseMultivariant(text, url) {
    const variants = [...text.matchAll(/^(#EXT-X-STREAM-INF.*)\s+(\S+)/gm)];
    const [, soundCodec, ...otherCodecs] = attribute(variants[0]?.[1] ?? '', 'CODECS').split(',');
    if (otherCodecs.length > 0) throw new Error('the playlist does not say which sound track has which codec');

    /** @type {Rendition[]} */
    const sounds = Array.from(text.match(/^#EXT-X-MEDIA:TYPE=AUDIO.*/gm) ?? [], (line) => {
        const name = attribute(line, 'URI');
        return { url: new URL(name, url).href, type: `audio/mp4; codecs="${soundCodec}"`, label: name.split('.')[1] ?? '', peak: 0, average: 0 };
    });

    /** @type {Rendition[]} */
    const qualities = variants.map(([, line = '', name = '']) => {
        const codecs = attribute(line, 'CODECS').split(',', sounds.length > 0 ? 1 : 2).join();
        const peak = Number(attribute(line, 'BANDWIDTH'));
        const average = Number(attribute(line, 'AVERAGE-BANDWIDTH')) || peak;
        const side = Math.min(...attribute(line, 'RESOLUTION').split('x').map(Number));
        const label = side ? `${side}p` : `${Math.round(peak / 1000)} kbit/s`;
        return { url: new URL(name, url).href, type: `video/mp4; codecs="${codecs}"`, label, peak, average };
    });
    qualities.sort((one, other) => other.peak - one.peak);

    // What is before this time was cut off, but decoders need it.
    const start = Number(attribute(/^#EXT-X-START.*/m.exec(text)?.[0] ?? '', 'TIME-OFFSET'));
    return { qualities, sounds, start };
}

/**
 * Reads the playlist of one quality or sound track.
 * @param {string} text
 * @param {string} url Its address. Those in it are names in the same folder.
 * @returns {MediaPlaylist}
 */
export function parseMedia(text, url) {
    const folder = new URL('.', url).href;
    /** @param {string} name @param {string} range `LENGTH@OFFSET` */
    const bytes = (name, range) => {
        const [length = NaN, offset = NaN] = range.split('@').map(Number);
        if (Number.isNaN(length + offset)) throw new Error('the playlist has no byte ranges');
        return { url: folder + name, offset, length };
    };

    let end = 0;
    const segments = Array.from(
        text.matchAll(/^#EXTINF:([\d.]+).*\s+#EXT-X-BYTERANGE:(\S+)\s+(\S+)/gm),
        ([, seconds, range = '', name = '']) => ({ ...bytes(name, range), start: end, end: (end += Number(seconds)) }),
    );
    const map = /^#EXT-X-MAP.*/m.exec(text)?.[0] ?? '';
    return { init: bytes(attribute(map, 'URI'), attribute(map, 'BYTERANGE')), segments };
}

/**
 * The tags of the subtitles in the playlist of a film, such as `pt-BR`.
 * @param {string} text
 * @returns {string[]}
 */
export function parseSubtitles(text) {
    return Array.from(text.match(/^#EXT-X-MEDIA:TYPE=SUBTITLES.*/gm) ?? []).flatMap((line) => {
        // The name of the part has the whole tag, but in lower case.
        const tag = /^subtitles\.([a-z\d-]+)\.m3u8$/.exec(attribute(line, 'URI'))?.[1];
        const language = attribute(line, 'LANGUAGE');
        return tag?.startsWith(language.toLowerCase()) ? language + tag.slice(language.length) : (tag ?? []);
    });
}
