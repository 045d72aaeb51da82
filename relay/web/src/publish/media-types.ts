/** The media type of a file, which is part of its id. Systems differ in the types that they report, so the extension decides first. */

import type { PublishOptions } from './types.js';

/** The types of `nsn-node` by extension. A test in `relay/shard/src/content` compares the two lists. */
const TYPES = new Map([
    ['mp4', 'video/mp4'],
    ['m4v', 'video/mp4'],
    ['webm', 'video/webm'],
    ['mkv', 'video/x-matroska'],
    ['mov', 'video/quicktime'],
    ['ts', 'video/mp2t'],
    ['m2ts', 'video/mp2t'],
    ['mts', 'video/mp2t'],
    ['avi', 'video/x-msvideo'],
    ['wmv', 'video/x-ms-wmv'],
    ['flv', 'video/x-flv'],
    ['mpg', 'video/mpeg'],
    ['mpeg', 'video/mpeg'],
    ['3gp', 'video/3gpp'],
    ['m4s', 'video/iso.segment'],
    ['m4a', 'audio/mp4'],
    ['mp3', 'audio/mpeg'],
    ['ogg', 'application/ogg'],
    ['ogv', 'application/ogg'],
    ['opus', 'audio/ogg'],
    ['oga', 'audio/ogg'],
    ['aac', 'audio/aac'],
    ['flac', 'audio/flac'],
    ['wav', 'audio/wav'],
    ['m3u8', 'application/vnd.apple.mpegurl'],
    ['mpd', 'application/dash+xml'],
    ['vtt', 'text/vtt'],
    ['srt', 'application/x-subrip'],
    ['ass', 'text/x-ssa'],
    ['ssa', 'text/x-ssa'],
    ['txt', 'text/plain'],
    ['jpg', 'image/jpeg'],
    ['jpeg', 'image/jpeg'],
    ['png', 'image/png'],
    ['webp', 'image/webp'],
    ['gif', 'image/gif'],
    ['avif', 'image/avif'],
    ['pdf', 'application/pdf'],
    ['json', 'application/json'],
    ['zip', 'application/zip'],
]);

/** The extensions that decide by default. One more would give its files other ids than they were published with. */
const BASIC = ['mp4', 'm4v', 'webm', 'mkv', 'mov', 'm4a', 'mp3'];

const UNKNOWN = 'application/octet-stream';

/** What is known of a file's type. */
export interface TypeHints {
    /** In lower case. */
    readonly extension: string;
    /** The type that the system has reported. */
    readonly reported: string;
    /** The type that its bytes show. */
    readonly detected: string | undefined;
}

/** The type by the extension, or else the reported one without its parameters. The bytes decide on request, or if neither names a type. */
export function mediaTypeOf({ extension, reported, detected }: TypeHints, options: Pick<PublishOptions, 'mediaTypes' | 'detectType'>): string {
    const known = options.mediaTypes === 'all' || BASIC.includes(extension) ? TYPES.get(extension) : undefined;
    const named = known ?? /^[\w./+-]{3,32}(?=;|$)/.exec(reported)?.[0] ?? UNKNOWN;

    const isUnnamed = named === UNKNOWN && !TYPES.has(extension);
    return options.detectType || isUnnamed ? (detected ?? named) : named;
}

/** Whether a type names the table of a film file. */
export function isFilmFile(type: string | undefined): boolean {
    return type?.includes(';film=') ?? false;
}
