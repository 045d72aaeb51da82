/** The uploads that this browser has begun, kept in `localStorage` so that they go on after a reload. */
import { recall, remember, ROOT } from './dom.js';
import { overview } from './invitation.js';

/**
 * @typedef {{ title: string, description: string, link: string, location: string, register?: 'yes' }} Details
 *     `register` is set only if the form has said what registration makes public.
 * @typedef {object} Upload What the browser remembers until the film has its link.
 * @property {string} url Empty until it has begun.
 * @property {string} name
 * @property {number} size
 * @property {number} lastModified
 * @property {Details} details
 * @property {string} key Empty for a public film.
 * @property {string} digest Of a private film's plaintext.
 * @property {string[]} findings
 * @property {string[]} [covered] The beginnings of sentences that would repeat the form's advice.
 */

/** @type {() => string} */
const storageKey = () => `uploads ${ROOT} ${overview.invitation.name}`;

/** @type {() => Upload[]} */
export const unfinished = () => recall(storageKey(), []);

/** @type {(upload: Upload) => void} */
export const addUnfinished = (upload) => remember(storageKey(), [...unfinished(), upload]);

/** @type {(url: string) => void} */
export const forget = (url) => remember(storageKey(), unfinished().filter((upload) => upload.url !== url));

/** @type {(file: File) => Upload | undefined} */
export const earlierUpload = ({ name, size, lastModified }) =>
    unfinished().find((it) => it.name === name && it.size === size && it.lastModified === lastModified);
