/** The table of docs/reference/ways.md, as the manual has it and as the partner relay answers. No observation knows what is expected. */
import assert from 'node:assert/strict';
import { writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { CUE, probe } from './films.js';
import { folder } from './hosts.js';
import { first, partner, readManual, signed } from './network.js';
import { REMOVAL_SECONDS } from './removals.js';
import { at, contentAt, get, partOf, registrationOf, serves, tracesOf } from './requests.js';
import { watch } from './viewer.js';
import { becomes, until } from './waiting.js';
import { openWays } from './ways.js';

/** Seconds within which viewers see a change, as docs/links.md says, and one more block or two. */
export const CHANGE_SECONDS = 75;

/** Seconds for a relay to find the storage nodes of a film after its start. */
const SEARCH_SECONDS = 30;

/** The rows of the Markdown tables on the page, as lists of cells. */
async function readTables() {
    const tables = (await readManual('reference/ways.md')).match(/(^\|.*\n)+/gm);
    return tables.map((table) => table.trim().split('\n').map((line) => line.replaceAll('**', '').slice(2, -2).split(' | ')));
}

/** The manual's cells by "row: way", and the names of the cells for which it says what to do instead. */
export async function readTable() {
    const [, [[, ...ways], , ...rows], [, , ...remedies]] = await readTables();
    return {
        cells: Object.fromEntries(rows.flatMap(([row, ...cells]) => cells.map((cell, column) => [`${row}: ${ways[column]}`, cell]))),
        remedied: remedies.flatMap(([row, names]) => names.split(', ').map((way) => `${row}: ${way}`)),
    };
}

/** @type {(film: import('./requests.js').Film) => Promise<void>} */
const waitAtPartner = (film) => until(`${film.link} at the partner`, () => serves(partner, film));

/** @type {(film: import('./requests.js').Film) => Promise<boolean>} */
async function hasQualities({ link }) {
    const playlist = await partOf(at(partner, link), 'video', 'data-playlist');
    return new Set(playlist?.text.match(/RESOLUTION=\w+/g)).size > 1;
}

/** One way with its films. Each `observe` method fills cells. */
export class Column {
    /** @type {Record<string, string>} */
    cells = {};

    static async all() {
        return Object.entries(await openWays()).map(([name, way]) => Object.assign(new Column(), { name, way }));
    }

    /**
     * An error goes into the cell, so that it hides no other result.
     * @type {(row: string, look: () => Promise<unknown>) => Promise<void>}
     */
    async #observe(row, look) {
        const answer = await look().catch((error) => `failed: ${error.message}`);
        this.cells[`${row}: ${this.name}`] = typeof answer === 'string' ? answer : answer ? 'yes' : 'no';
    }

    /** @type {(label: string, wish?: Partial<import('./ways.js').Wish>) => Promise<import('./requests.js').Film>} */
    async #publish(label, wish) {
        const title = `${this.name}, ${label} film`;
        const film = await this.way.publish({ title, ...wish });
        return film && { ...film, title };
    }

    /** The removal comes first, since it may take five minutes. */
    async observeNewFilms() {
        const removed = await this.#publish('removed', { name: 'removed' });
        await waitAtPartner(removed);
        await this.way.remove(removed);
        const isGone = async () => (await tracesOf(partner, removed)).length === 0;
        const removal = this.#observe('is gone five minutes after its removal', () => becomes(isGone, REMOVAL_SECONDS));

        const raw = await this.#publish('raw', { name: 'film', isRaw: true });
        await this.#observeConversion(raw);
        this.film = await this.#publish('best', { name: 'film', replaces: raw });
        const hasMoved = () => serves(partner, { ...this.film, link: raw.link });

        await Promise.all([
            removal,
            this.#observe('keeps its link for a new version', () => becomes(hasMoved, CHANGE_SECONDS)),
            this.#observePage(),
            this.#publish('private', { isPrivate: true }).then((film) => (this.privateFilm = film)),
        ]);
        this.registration = await registrationOf(partner, this.film.id);
    }

    #observeConversion(raw) {
        return this.#observe('is converted', async () => {
            await waitAtPartner(raw);
            const copy = join(folder, raw.id);
            await writeFile(copy, (await get(contentAt(partner, raw.id))).bytes);
            return (await probe(copy)).streams.some((stream) => stream.codec_name === 'h264') && hasQualities(raw);
        });
    }

    async #observePage() {
        const { film } = this;
        const page = at(partner, film.link);
        const contains = (url, text) => becomes(async () => (await get(url)).text.includes(text), CHANGE_SECONDS);

        await this.#observe('plays under its link, and in a frame', () => becomes(() => serves(partner, film), CHANGE_SECONDS));
        await Promise.all([
            this.#observe('has several qualities', () => hasQualities(film)),
            this.#observe('has subtitles', async () => (await partOf(page, 'track', 'src'))?.text.includes(CUE)),
            this.#observe('has a poster', async () => (await partOf(page, 'video', 'poster'))?.headers.get('content-type') === 'image/jpeg'),
            this.#observe('has its title', () => contains(page, `<h1><bdi>${film.title}<`)),
            this.#observe('is in the feed', () => contains(`${partner.url}/feed.xml`, film.id)),
        ]);
    }

    /** @param {import('puppeteer-core').Page} page */
    observePrivate(page) {
        return this.#observe('can be private, with subtitles', async () => {
            if (!this.privateFilm) return false;
            const { link, id, title } = this.privateFilm;
            await until('the private page', async () => (await get(at(partner, link))).text.includes(id));
            const seen = await watch(page, at(partner, link));

            assert.ok(!(await get(contentAt(partner, id))).text.includes(CUE), 'the relay can read the film');
            assert.deepEqual([seen.hasPictures, seen.hasSound, seen.title], [true, true, title]);
            return seen.cue === CUE || 'without subtitles';
        });
    }

    observeDrained() {
        const redirected = { redirect: 'follow' };
        const comesFromPartner = async () => (await partOf(at(first, this.film.link), 'video', 'src', redirected))?.url.startsWith(partner.url);
        const plays = async () => (await serves(first, this.film, redirected)) && comesFromPartner();

        return this.#observe('plays when the first node is drained', async () => {
            if (!(await plays())) return false;
            await partner.nsnNode('relay', 'purge', this.film.id);
            return (await becomes(plays, SEARCH_SECONDS)) || 'only if cached';
        });
    }

    observeLost() {
        return this.#observe('plays when the first node is lost', () => becomes(() => serves(partner, this.film), SEARCH_SECONDS));
    }

    observeRestored() {
        const isBack = async () => (await serves(first, this.film)) && serves(partner, this.film);
        return this.#observe('plays after the first node is restored', () => becomes(isBack, CHANGE_SECONDS));
    }

    /** All registered films are paid for two weeks, except for a recording. */
    observeRenewal() {
        return this.#observe('is renewed', async () => {
            if (!this.registration) return 'needs no rent';
            const isRenewed = async () => (await registrationOf(partner, this.film.id)).ends > this.registration.ends;
            if (await becomes(isRenewed, CHANGE_SECONDS)) return 'by the worker';

            await signed('stranger', partner, 'content', 'renew', this.film.link, '--weeks', '1');
            return (await becomes(isRenewed, CHANGE_SECONDS)) && 'by command';
        });
    }

    observeTakedown() {
        return this.#observe('can be barred by root', async () => {
            const { link, id } = this.film;
            await signed('root', first, 'content', 'take-down', link, ...(this.registration ? [] : ['--unregistered']));

            const answers = async (url, status) => (await get(url)).status === status;
            // The first node tells its partners nothing about a link of its own that it withholds.
            const linkStatus = link.includes('/film/-/') ? 404 : 451;
            const isBarred = async () =>
                (await answers(contentAt(partner, id), 451)) && (await answers(at(first, link), 451)) && answers(at(partner, link), linkStatus);
            return becomes(isBarred, CHANGE_SECONDS);
        });
    }
}
