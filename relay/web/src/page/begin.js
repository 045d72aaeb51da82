/** Creates an upload at the node, and makes the bytes to send. */
import { PRIVATE_TYPE, toBase64Url } from '../private/cipher.js';
import { encrypt, readPlaintext } from '../private/encrypt.js';
import { inspect } from '../upload/inspect.js';
import { request, retrying } from '../upload/request.js';
import { create } from '../upload/tus.js';
import { authorization, ENDPOINT } from './invitation.js';
import { makePoster, POSTER } from './poster.js';
import { percent, showStage } from './progress.js';
import { addUnfinished, forget } from './unfinished.js';

/**
 * @import { Facts } from '../upload/examine.js'
 * @import { Observer } from '../upload/request.js'
 * @import { Bytes } from '../upload/tus.js'
 * @import { Upload } from './unfinished.js'
 * @typedef {{ file: File, facts: Facts, attachments: Map<string, Blob> }} Source
 * @typedef {(upload: Upload, source: Source, observer: Observer) => Promise<Bytes>} Begin
 */

/** Maximum number of attachments that a node takes for a film. */
const MAX_ATTACHMENTS = 8;

/** @type {Begin} */
export const begin = (upload, source, observer) => (upload.key ? beginPrivate : beginPublic)(upload, source, observer);

/**
 * Begins the upload of a private film, unless it has begun with the same bytes. The node learns only its length.
 * @type {Begin}
 */
async function beginPrivate(upload, { file, facts }, { signal }) {
    const { title, description, link, location, register } = upload.details;
    const { bytes, findings } = await inspect(file, location === 'remove');
    const plaintext = await readPlaintext(bytes, { type: facts.type, title, description }, (done) => {
        signal.throwIfAborted();
        showStage('Encrypting:', percent(done, file.size));
    });
    const ciphertext = await encrypt(plaintext, upload.key);

    const digest = toBase64Url(plaintext.digest);
    if (digest !== upload.digest) {
        await discard(upload.url);
        const metadata = { filetype: PRIVATE_TYPE, detect: 'yes', link, ...(register && { register }) };
        const url = await create(ENDPOINT, authorization, ciphertext.size, metadata);
        addUnfinished(Object.assign(upload, { url, digest, findings }));
    }
    return ciphertext;
}

/** @type {Begin} */
async function beginPublic(upload, { file, facts, attachments }, observer) {
    if (upload.url) return file;
    const url = await create(ENDPOINT, authorization, file.size, { filename: file.name, filetype: file.type, detect: 'yes', ...upload.details });

    try {
        const needsPoster = facts.parts.length === 0 && !attachments.has(POSTER) && attachments.size < MAX_ATTACHMENTS;
        const poster = needsPoster && (await makePoster(file));
        for (const [name, body] of poster ? new Map(attachments).set(POSTER, poster) : attachments) {
            await retrying(observer, () => request('PUT', `${url}/${encodeURIComponent(name)}`, { body, signal: observer.signal }));
        }
    } catch (error) {
        void discard(url);
        throw error;
    }

    addUnfinished(Object.assign(upload, { url }));
    return file;
}

/** @param {string} url An upload that is given up. It expires if the node cannot be told. */
export async function discard(url) {
    forget(url);
    if (url) await request('DELETE', url).catch(() => undefined);
}
