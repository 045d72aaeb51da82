/**
 * The list of an invitation's films on the page `/upload`. Rows are updated in place, so their buttons keep the focus.
 * @import { Film, Link, Overview } from './invitation.js'
 * @import { Status } from './publication.js'
 * @typedef {{ change(link: Link): void, remove(film: Film): void }} Actions
 * @typedef {{ key: string, title: string, description: string }} Secret What only this browser knows of a private film.
 * @typedef {{ film: Film, page: string, link?: Link, status?: Status | undefined }} Entry `page` is empty without the film's key.
 * @typedef {{ item: HTMLElement, update(entry: Entry): void }} Row
 */
import { create, part, recall, remember, ROOT, setText } from './dom.js';
import { statusOf, statusView } from './publication.js';

/** The rows that are shown, by the link's name or the id of an earlier version. @type {Map<string, Row>} */
const rows = new Map();

/** @type {(name: string, secret: Secret) => void} */
export const rememberSecret = (name, secret) => remember(`nsn.private.${name}`, secret);

/** @type {(listed: Link, overview: Overview) => Entry} */
function linkEntry(listed, overview) {
    /** @type {Link} */
    const link = listed.title ? listed : { ...listed, ...recall(`nsn.private.${listed.name}`, {}) };
    const status = statusOf(link, overview);
    if (!link.title) return { film: { ...link, title: `Private film ${link.name}` }, page: '', link, status };

    const path = `${link.publication?.account ?? '-'}/${link.name}`;
    return { film: link, page: link.key ? `private/${path}#k=${link.key}` : `film/${path}`, link, status };
}

/** @type {(film: Film) => Entry} */
const earlierEntry = (film) => ({
    film: { ...film, title: `${film.title || 'Private film'} (earlier version)` },
    page: film.title && `watch/${film.content_id}`,
});

/** @type {(actions: Actions) => Row} */
function createRow(actions) {
    const title = create('a', { dir: 'auto' });
    const publication = create('p', { className: 'publication' });
    const showStatus = statusView(publication, false);
    const change = create('button', { textContent: 'Change' });
    const remove = create('button', { textContent: 'Remove' });
    const item = create('li');
    item.append(title, publication, change, remove);

    return {
        item,
        update({ film, page, link, status }) {
            setText(title, link?.key ? `${film.title} (private)` : film.title);
            if (page) title.href = ROOT + page;
            if (link) item.dataset.link = link.name;
            showStatus(status);

            for (const button of [change, remove]) button.ariaLabel = `${button.textContent} ${film.title}`;
            change.hidden = !link || !page;
            change.onclick = () => link && actions.change(link);
            remove.onclick = () => confirm(`Remove “${film.title}”?`) && actions.remove(film);
        },
    };
}

/** @type {(overview: Overview, actions: Actions) => void} */
export function showFilms(overview, actions) {
    const { films, links } = overview.invitation;
    const linked = new Set(links.map((link) => link.content_id));
    const oldestFirst = [...films.filter((film) => !linked.has(film.content_id)).map(earlierEntry), ...links.map((link) => linkEntry(link, overview))];
    const entries = new Map(oldestFirst.map((entry) => [entry.link?.name ?? entry.film.content_id, entry]));

    for (const [key, { item }] of rows) {
        if (entries.has(key)) continue;
        item.remove();
        rows.delete(key);
    }

    /** @type {HTMLElement | null} */
    let older = null;
    for (const [key, entry] of entries) {
        const row = rows.get(key) ?? createRow(actions);
        rows.set(key, row);
        row.update(entry);
        if (!row.item.isConnected) part('films').insertBefore(row.item, older);
        older = row.item;
    }
    part('own').hidden = rows.size === 0 || !part('sending').hidden;
}
