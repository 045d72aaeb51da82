/** The poster and the subtitles that go with an invitation's film. The node packs them. */

import { parseLink } from '../link.js';
import { hasMark, read } from '../upload/bytes.js';
import type { Bytes } from '../upload/tus.js';
import { check } from './film.js';
import type { PublishOptions, Signer } from './types.js';

/** A node's limits: the number of attachments, and the bytes of each. */
const MAX_ATTACHMENTS = 8;
const MAX_SIZE = 1 << 20;

const POSTER = 'poster.jpg';
const JPEG_START = '\xff\xd8';
const LANGUAGE_TAG = /^[a-z0-9]{1,8}(-[a-z0-9]{1,8})*$/i;

const USE_FILM_FILE = 'publish a film file that contains them, with detectType (--detect-type), or use nsn-node content publish';

export interface Attachment {
    /** `poster.jpg` or `subtitles.LANGUAGE`. */
    readonly name: string;
    readonly bytes: Uint8Array<ArrayBuffer>;
}

/** Reads the attachments of these options. It fails if the film cannot have them. */
export async function readAttachments(signer: Signer, options: PublishOptions): Promise<Attachment[]> {
    const files = new Map<string, Bytes>(options.poster ? [[POSTER, options.poster]] : []);
    for (const [language, file] of Object.entries(options.subtitles ?? {})) {
        check(LANGUAGE_TAG.test(language), `the language "${language}" of the subtitles is invalid: use a tag such as en or pt-BR`);
        files.set(`subtitles.${language}`, file);
    }
    if (files.size === 0) return [];

    const isPublic = !options.private && parseLink(options.link ?? '').key === undefined;
    check(isPublic, `cannot add a poster or subtitles to a private film, since no node can read it: ${USE_FILM_FILE}`);
    check('token' in signer, `cannot add a poster or subtitles with an account, since its signature fixes the bytes: use an invitation, ${USE_FILM_FILE}`);
    check(files.size <= MAX_ATTACHMENTS, `there are too many subtitles: the limit is ${String(MAX_ATTACHMENTS)}, including the poster`);

    return Promise.all([...files].map(([name, file]) => readAttachment(name, file)));
}

async function readAttachment(name: string, file: Bytes): Promise<Attachment> {
    check(file.size > 0, `${name} is empty, or is no File or Blob`);
    check(file.size <= MAX_SIZE, `${name} is too large: ${String(file.size)} bytes, limit 1 MiB`);

    const bytes = await read(file, 0, file.size);
    check(name !== POSTER || hasMark(bytes, JPEG_START), 'the poster is no JPEG file: convert it');
    return { name, bytes };
}
