/** The invitation whose token is in the page's fragment: its requests, and the node's last answer about it. */
import { hasStatus, request } from '../upload/request.js';
import { ROOT } from './dom.js';

/**
 * @import { Answer } from '../upload/request.js'
 * @typedef {{ content_id: string, title: string }} Film
 * @typedef {{ account: string, state: 'waiting' | 'done' | 'failed', content_id: string | null, copies: number, message: string }} Publication
 * @typedef {Film & { name: string, description: string, attachments?: Record<string, number>, publication?: Publication | null, key?: string }} Link
 *     Only this browser knows the `key` of a private film.
 * @typedef {{ account: string, converts: boolean, is_running: boolean }} UploadWorker
 * @typedef {object} Overview The answer to `GET /v1/uploads`.
 * @property {number} max_size
 * @property {number} free
 * @property {{ name: string, expires_ms: number, films: Film[], links: Link[] }} invitation
 * @property {UploadWorker | null} worker
 * @property {{ link: string, stage: 'converting' | 'registering' | 'copying', percent: number } | null} activity
 */

/** Milliseconds between two requests while the upload worker has a film to finish. */
const POLL_MS = 2000;

export const ENDPOINT = `${ROOT}v1/uploads`;
export const token = location.hash.slice(1);
export const authorization = { authorization: `Bearer ${token}` };

/** The last answer; set once `watch` has resolved. @type {Overview} */
export let overview;

/** @type {{ onAnswer(): void, onExpiry(error: unknown): void }} */
let listener;
let timer = 0;

/** The numbers of the last request, and of the one that `overview` answers. Answers can overtake each other. */
let lastAsked = 0;
let lastAnswered = 0;

/**
 * Reads the invitation now, and again while a film is pending and the page is visible.
 * @param {typeof listener} newListener
 */
export async function watch(newListener) {
    listener = newListener;
    await refresh();
    document.addEventListener('visibilitychange', () => schedule(0));
}

/** Reads the invitation again. */
export async function refresh() {
    const number = ++lastAsked;
    const { text } = await request('GET', ENDPOINT, { headers: authorization });
    if (number < lastAnswered) return;

    overview = JSON.parse(text);
    lastAnswered = number;
    listener.onAnswer();
    schedule(POLL_MS);
}

/** @param {number} delay Milliseconds. */
function schedule(delay) {
    clearTimeout(timer);
    const isPending = overview.invitation.links.some(({ name, publication }) => publication?.state === 'waiting' || name === overview.activity?.link);
    if (!isPending || document.hidden) return;

    timer = setTimeout(() => refresh().catch((error) => (hasStatus(error, 401) ? listener.onExpiry(error) : schedule(POLL_MS))), delay);
}

/** @type {(name: string | undefined) => Link | undefined} */
export const findLink = (name) => overview.invitation.links.find((link) => link.name === name);

/** @type {(link: Link, change: { title: string, description: string }) => Promise<Answer>} */
export const changeLink = ({ name }, change) => request('PUT', `${ENDPOINT}/links/${name}?${new URLSearchParams(change)}`, { headers: authorization });

/** @type {(link: Link, attachment: string, body: Blob) => Promise<Answer>} */
export const attachToLink = ({ name }, attachment, body) =>
    request('PUT', `${ENDPOINT}/links/${name}/${encodeURIComponent(attachment)}`, { headers: authorization, body });

/**
 * Removes a film and its links. Returns why the film stays available, if it does.
 * @type {(film: Film) => Promise<string | null>}
 */
export const removeFilm = async ({ content_id: id }) =>
    (await request('DELETE', `${ENDPOINT}/films/${id}`, { headers: authorization })).header('nsn-notice');
