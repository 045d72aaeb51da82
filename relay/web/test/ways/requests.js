/**
 * What viewers and uploaders ask a node over HTTPS.
 * @import { Host } from './hosts.js'
 * @typedef {object} Film
 * @property {string} link As its publisher got it first.
 * @property {string} id Of what viewers get in the end.
 * @property {string} [original] The id of the uploaded file.
 */
import assert from 'node:assert/strict';
import { publish } from '../../dist/publish.js';
import { bearer } from '../uploads/clients.js';
import { asFile } from './films.js';
import { first } from './network.js';
import { until } from './waiting.js';

/** Seconds for the upload worker to finish a film, and all that came before it. */
export const WORKER_SECONDS = 1200;

/** The same path at another node. @type {(host: Host, link: string) => string} */
export const at = (host, link) => link.replace(/^https?:\/\/[^/]+/, host.url);

/** @type {(link: string) => string} */
export const frameOf = (link) => link.replace(/\/(film|watch)\//, '/embed/').replace('/private/', '/private/embed/');

/** @type {(host: Host, id: string) => string} */
export const contentAt = (host, id) => `${host.url}/v1/content/${id}`;

/**
 * Reads a whole answer. By default it follows no redirect, so the answer is that of the node in the URL.
 * @param {string | URL} url
 * @param {RequestInit} [options]
 */
export async function get(url, options) {
    const answer = await fetch(url, { redirect: 'manual', ...options });
    const bytes = Buffer.from(await answer.arrayBuffer());
    return { status: answer.status, headers: answer.headers, url: answer.url, bytes, text: bytes.toString() };
}

/**
 * Reads what an attribute of a page names; `undefined` unless both are served.
 * @type {(link: string, element: string, attribute: string, options?: RequestInit) => ReturnType<typeof get>}
 */
export async function partOf(link, element, attribute, options) {
    const page = await get(link, options);
    const address = new RegExp(`<${element}\\b[^>]*\\s${attribute}="([^"]+)"`).exec(page.text)?.[1];
    if (page.status !== 200 || !address) return undefined;

    const part = await get(new URL(address, page.url), options);
    return part.status === 200 ? part : undefined;
}

/**
 * Whether the page of a film and its frame lead to all of its bytes.
 * @type {(host: Host, film: Film, options?: RequestInit) => Promise<boolean>}
 */
export async function serves(host, { link, id }, options) {
    const leadsToFilm = async (page) => (await partOf(at(host, page), 'video', 'src', options))?.url.includes(id) ?? false;
    return (await leadsToFilm(link)) && leadsToFilm(frameOf(link));
}

/**
 * The addresses at which a node still serves or lists a film. Only "not found" counts as not served.
 * @type {(host: Host, film: Film) => Promise<string[]>}
 */
export async function tracesOf(host, { link, id, original = id }) {
    const ids = [...new Set([id, original])];
    const pages = new Set([link, frameOf(link), link.replace(/\/film\/\w+\//, '/film/-/')]);
    const traces = [];
    for (const url of [...pages, ...ids.map((it) => contentAt(host, it))]) {
        const { status } = await get(at(host, url));
        if (status !== 404) traces.push(`${status} ${at(host, url)}`);
    }

    const marks = [...ids, new URL(link).pathname];
    for (const list of ['/', '/feed.xml', '/v1/contents']) {
        const { status, text } = await get(host.url + list);
        if (status !== 200 || marks.some((mark) => text.includes(mark))) traces.push(`${status} ${host.url}${list}`);
    }
    return traces;
}

/** The chain's record of a film, or `null`. @type {(host: Host, id: string) => Promise<{ ends: number } | null>} */
export async function registrationOf(host, id) {
    const body = JSON.stringify({ jsonrpc: '2.0', id: 1, method: 'content_v1_registration', params: [id] });
    const { text } = await get(host.url, { method: 'POST', headers: { 'content-type': 'application/json' }, body });
    const { result, error } = JSON.parse(text);
    assert.ifError(error);
    return result;
}

/** @type {(invitation: string) => Record<string, string>} */
const authorization = (invitation) => bearer(invitation.split('#')[1]);

/** @param {string} invitation */
export const stateOf = async (invitation) => JSON.parse((await get(`${first.url}/v1/uploads`, { headers: authorization(invitation) })).text);

/**
 * Waits for the upload worker, and returns the id of the finished film.
 * @type {(invitation: string, link: string) => Promise<string>}
 */
export async function waitForWorker(invitation, link) {
    const ended = async () => {
        const { publication } = (await stateOf(invitation)).invitation.links.find(({ name }) => link.includes(name));
        return publication?.state !== 'waiting' && { ...publication };
    };
    const publication = await until(`the publication of ${link}`, ended, WORKER_SECONDS);
    assert.equal(publication.state, 'done', publication.message);
    return publication.content_id;
}

/**
 * Uploads a file. With `register`, it also waits for the upload worker.
 * @type {(invitation: string, path: string, options: import('../../src/publish/types.js').PublishOptions) => Promise<Film>}
 */
export async function upload(invitation, path, options) {
    const { link, id: original } = await publish(await asFile(path), { token: invitation }, options);
    return { link, original, id: options.register ? await waitForWorker(invitation, link) : original };
}

/** Returns the node's notice, if it gives one. @type {(invitation: string, film: Film) => Promise<string | null>} */
export async function removeUpload(invitation, { original }) {
    const answer = await get(`${first.url}/v1/uploads/films/${original}`, { method: 'DELETE', headers: authorization(invitation) });
    assert.equal(answer.status, 204, answer.text);
    return answer.headers.get('nsn-notice');
}
