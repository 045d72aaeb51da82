/** Publishes by an invitation, at the super-node that has made it. */

import { hash } from '../blake3.js';
import { parseLink } from '../link.js';
import { toHex } from '../loaders/bytes.js';
import { hasStatus, request, RequestError, retrying } from '../upload/request.js';
import { create, stateOf } from '../upload/tus.js';
import type { Attachment } from './attachments.js';
import { check, type Film, type Job } from './film.js';
import { finish, observerOf, requireConsent } from './gateway.js';
import { isFilmFile } from './media-types.js';
import type { Published } from './types.js';

const NOT_REGISTERED = 'The film is not registered, since this node has no upload worker. Only this node stores it.';
const NOT_DETECTED = 'The node has not taken the film file as it is, so qualities, subtitles or the poster may be missing.';

/** A node's sentence about a film file. The findings say the same with the package's option. */
const DETECT_ADVICE = /[^.]*detect=yes\./;

/** Uploads a film. The warnings are those that are not among its findings. */
export async function publishInvited(invitation: string, gateways: readonly string[], film: Film, attachments: readonly Attachment[], job: Job): Promise<Published> {
    const [, site = gateways[0], token = ''] = /^(?:(.*)\/upload#)?(.*)$/.exec(invitation.trim()) ?? [];
    check(site, 'a token needs the address of its node in gateways');
    check(attachments.length === 0 || !isFilmFile(film.type), 'cannot add a poster or subtitles to a film file, which could lose its own parts: leave them out');

    const metadata = metadataOf(film, job);
    const digests = attachments.map((it) => `${it.name}=${toHex(hash(it.bytes))}`);
    const name = [`nsn.upload.${film.id}`, site, JSON.stringify(metadata), ...digests].join(' ');
    let url = job.store.getItem(name);
    if (!url || !(await exists(url))) {
        await requireConsent(job, undefined, film);
        const location = job.location === 'keep' ? 'keep' : 'remove';
        url = await create(`${site}/v1/uploads`, { authorization: `Bearer ${token}` }, film.bytes.size, { ...metadata, location });
        job.store.setItem(name, url);
    }
    if (attachments.length > 0) await attach(url, attachments, film, job);

    const { content_id: id, link, message } = await finish(url, film, job, Infinity);
    job.store.setItem(name, '');
    if (id === null || link === null) throw new Error('the node names no link');

    const warnings = [
        // The node makes the same check, so its message repeats the findings.
        film.findings.reduce((rest, finding) => rest.replace(finding, ''), message.replace(DETECT_ADVICE, '')).trim(),
        job.register && parseLink(link).name.startsWith('-/') ? NOT_REGISTERED : '',
        isFilmFile(film.type) && id !== film.id ? NOT_DETECTED : '',
    ];
    return { id, link: link + film.fragment, warnings: warnings.filter(Boolean) };
}

function metadataOf(film: Film, job: Job): Record<string, string> {
    return {
        filename: film.stem,
        filetype: film.type,
        title: film.title ?? '',
        description: film.description ?? '',
        link: film.link,
        ...(job.register && { register: 'yes' }),
        // A node ignores the parameters of `filetype`, and finds the table itself.
        ...(isFilmFile(film.type) && { detect: 'yes' }),
    };
}

async function exists(url: string): Promise<boolean> {
    try {
        return (await stateOf(url)).state !== 'failed';
    } catch (error) {
        return !hasStatus(error, 404);
    }
}

/** Sends the attachments before the film's first byte. If the node refuses one, the upload is deleted to free its quota. */
async function attach(url: string, attachments: readonly Attachment[], film: Film, job: Job): Promise<void> {
    const observer = observerOf(film, job, Infinity);
    const { offset } = await retrying(observer, () => stateOf(url));
    if (offset > 0) return;

    for (const { name, bytes } of attachments) {
        try {
            await retrying(observer, () => request('PUT', `${url}/${name}`, { body: new Blob([bytes]), signal: job.signal }));
        } catch (error) {
            if (!(error instanceof RequestError)) throw error;

            await request('DELETE', url).catch(() => undefined);
            throw new Error(`the node refuses ${name}: ${error.message}`, { cause: error });
        }
    }
}
