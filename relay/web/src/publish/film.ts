/** Checks, encrypts and hashes a file. The same file with the same options gets the same id. */

import { hash } from '../blake3.js';
import { parseLink } from '../link.js';
import { toHex } from '../loaders/bytes.js';
import { newKey, PRIVATE_TYPE } from '../private/cipher.js';
import { encrypt, readPlaintext } from '../private/encrypt.js';
import { detectType } from '../upload/detect.js';
import { inspect, read } from '../upload/inspect.js';
import type { Bytes } from '../upload/tus.js';
import { isFilmFile, mediaTypeOf } from './media-types.js';
import type { FilmFile, Progress, PublishOptions, Store } from './types.js';

/** Bytes of a shard, and of those that are read at once. */
const SHARD = 1 << 20;
const STEP = 4 * SHARD;

/** The chain's limits, in bytes. */
const MAX_SIZE = 2 ** 36;
const MAX_TITLE = 400;
const MAX_DESCRIPTION = 1000;

const PARTS_LOST = 'This is a film file, but viewers will not get its further qualities, subtitles and poster. To keep them, set detectType (--detect-type).';

/** The options with their defaults. `report` throws once the signal is aborted. */
export interface Job extends PublishOptions {
    readonly signal: AbortSignal;
    readonly store: Store;
    readonly report: (progress: Progress) => void;
}

/** What is published. The texts of a private film are empty. */
export interface Film {
    readonly id: string;
    readonly manifest: Blob;
    readonly bytes: Bytes;
    readonly type: string;
    /** The file's name without its extension. */
    readonly stem: string;
    readonly title: string | undefined;
    readonly description: string | undefined;
    /** Name of its link; empty for a new one. */
    readonly link: string;
    /** `#k=KEY`; empty for a public film. */
    readonly fragment: string;
    readonly findings: string[];
}

export const utf8 = (text: string): Uint8Array<ArrayBuffer> => new TextEncoder().encode(text);

export function check(holds: unknown, rule: string): asserts holds {
    if (!holds) throw new RangeError(rule);
}

export async function prepare(file: FilmFile, job: Job): Promise<Film> {
    const title = job.title?.trim() ? job.title.trim() : undefined;
    const description = job.description?.replaceAll('\r\n', '\n').replaceAll('\t', ' ');
    const [, stem = '', extension = ''] = /^(.+?)(?:\.(\w+))?$/.exec(file.name?.replace(/\p{Cc}/gu, '') ?? 'Untitled') ?? [];
    const given = parseLink(job.link ?? '');
    const link = given.name.split('/').at(-1) ?? '';

    check(file.size > 0, 'the file is empty');
    check(file.size <= MAX_SIZE, `the file is too large: ${String(file.size)} bytes, limit 64 GiB`);
    checkLength('title', title ?? stem, MAX_TITLE);
    check(!/\p{Cc}/u.test(title ?? ''), 'the title contains a line break or a control character: remove it');
    checkLength('description', description ?? '', MAX_DESCRIPTION);
    check(!/(?!\n)\p{Cc}/u.test(description ?? ''), 'the description contains a control character: remove it');
    check(/^[a-z0-9-]{0,32}$/.test(link), 'the name of the link is invalid: use up to 32 of a-z, 0-9 and -');
    check(!job.private || !link || given.key, 'the link has no key: to replace a private film, pass its full URL, including #k=');

    const { bytes, findings } = await inspect(file, job.location !== 'keep');
    const detected = await detectType(bytes);
    const type = mediaTypeOf({ extension: extension.toLowerCase(), reported: file.type ?? '', detected }, job);
    if (isFilmFile(detected) && !isFilmFile(type)) findings.push(PARTS_LOST);

    if (!job.private && given.key === undefined) {
        return { ...(await identify(bytes, type, job)), stem, title, description, link, fragment: '', findings };
    }

    const plaintext = await readPlaintext(bytes, { type, title: title ?? stem, description: description ?? '' }, (done) => {
        job.report({ stage: 'encrypting', done, total: file.size });
    });
    // Saved before any payment, since another key would give another id.
    const name = `nsn.key.${toHex(plaintext.digest)}`;
    const key = given.key ?? job.store.getItem(name) ?? newKey();
    if (given.key === undefined) job.store.setItem(name, key);

    const identified = await identify(await encrypt(plaintext, key), PRIVATE_TYPE, job);
    return { ...identified, stem: '', title: '', description: '', link, fragment: `#k=${key}`, findings };
}

/** Makes the manifest of docs/protocol.md. */
async function identify(bytes: Bytes, type: string, job: Job): Promise<Pick<Film, 'id' | 'manifest' | 'bytes' | 'type'>> {
    const encoded = [1, ...compact(type.length), ...utf8(type), ...littleEndian(bytes.size, 8), ...compact(Math.ceil(bytes.size / SHARD))];
    for (let done = 0; done < bytes.size; done += STEP) {
        job.report({ stage: 'hashing', done, total: bytes.size });
        const shards = await read(bytes, done, done + STEP);
        if (shards.length !== Math.min(STEP, bytes.size - done)) throw new Error('the file has changed while it was read');

        for (let at = 0; at < shards.length; at += SHARD) {
            const shard = shards.subarray(at, at + SHARD);
            encoded.push(...hash(shard), ...littleEndian(shard.length, 4));
        }
    }

    const manifest = new Uint8Array(encoded);
    return { id: toHex(hash(manifest)), manifest: new Blob([manifest]), bytes, type };
}

function littleEndian(value: number, length: number): number[] {
    return Array.from({ length }, (_, at) => Math.floor(value / 256 ** at) % 256);
}

/** A number below 2^30 in SCALE's compact form. */
function compact(value: number): number[] {
    const mode = value < 2 ** 6 ? 0 : value < 2 ** 14 ? 1 : 2;
    return littleEndian(4 * value + mode, 1 << mode);
}

/** Refuses a text of more than `limit` bytes. `subject` is what the error calls it. */
function checkLength(subject: string, text: string, limit: number): void {
    const { length } = utf8(text);
    check(length <= limit, `the ${subject} is too long: ${String(length)} bytes, limit ${String(limit)} bytes. Shorten it`);
}
