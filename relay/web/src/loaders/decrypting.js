/**
 * The loader of a private film. Relays see only ciphertext, so it finds the parts of a film file itself.
 * @import { PrivateFilm } from '../private/decrypt.js'
 * @import { Relays } from '../relays/relays.js'
 * @import { Readable, Table } from './parts.js'
 * @import { Loader } from './plain.js'
 *
 * @typedef {object} Options
 * @property {string} worker Address of the service worker through which the browser reads whole files.
 * @property {AbortSignal} signal Ends the loader and its addresses.
 * @property {(error: unknown) => void} onError Gets why such a read has failed.
 * @property {Relays} [relays] As in a loader.
 */
import { collect } from '../private/decrypt.js';
import { addressOf, objectUrl } from '../private/playback.js';
import { findPart, PLAYLIST, readTable, textOf, WHOLE } from './parts.js';

/** Maximum bytes of a playlist, of subtitles and of a poster, which are held in memory. */
const MAX_COPY = 16 << 20;

export class DecryptingLoader {
    /** @type {Table | undefined} */
    table;
    /** @type {Map<string, Promise<string>>} */
    addresses = new Map();

    /**
     * @param {PrivateFilm} film It decrypts what a plain or a verifying loader reads.
     * @param {Options} options
     */
    constructor(film, options) {
        this.film = film;
        this.options = options;
        this.relays = options.relays;
        this.rate = film.rate;
    }

    /** @type {(path: string) => Promise<Readable | undefined>} */
    async find(path) {
        const [, name = WHOLE] = path.split(/[/?]/);
        if (name === WHOLE) return this.film;

        this.table ??= await readTable(this.film, this.options.signal);
        return findPart(this.film, this.table, name);
    }

    /** @type {(path: string) => Promise<Readable>} */
    async part(path) {
        const part = await this.find(path);
        if (!part) throw new Error('the film lacks a part that its playlist names');
        return part;
    }

    /** @type {Loader['playlist']} */
    async playlist(wanted, signal) {
        const path = wanted.replace(/^(\w+)\.m3u8$/, `$1/${PLAYLIST}`);
        const part = await this.find(path);
        if (!part) return { path: wanted, type: this.film.type, text: '' };
        return { path, type: part.type, text: await textOf(part.read(0, Math.min(part.size, MAX_COPY), signal)) };
    }

    /** @type {Loader['read']} */
    async *read({ path, start, end }, signal, onTransfer) {
        const part = await this.part(path);
        yield* part.read(start, Math.min(end, part.size), signal, onTransfer);
    }

    /** @type {Loader['address']} */
    address(path) {
        const address = this.addresses.get(path) ?? this.makeAddress(path);
        this.addresses.set(path, address);
        return address;
    }

    /** @type {(path: string) => Promise<string>} */
    async makeAddress(path) {
        const { worker, signal, onError } = this.options;
        const part = await this.part(path);
        if (part === this.film || part.type === 'video/mp4') return addressOf({ ...this.film, ...part }, worker, signal, onError);
        return objectUrl(await collect(part.read(0, Math.min(part.size, MAX_COPY), signal), part.type), signal);
    }
}
