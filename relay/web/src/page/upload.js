/** The page `/upload`: the course of an upload, a change and a removal. All texts of others stay text. */
import { hasStatus } from '../upload/request.js';
import { outcome, send, stateOf } from '../upload/tus.js';
import { withoutCovered } from './advice.js';
import { begin, discard } from './begin.js';
import { field, keepFragment, part, sentence, setText } from './dom.js';
import { rememberSecret, showFilms } from './films.js';
import { adaptForm, changed, inspectChoice, isConfirmed, readAttachments, readTitleAndDescription, readUpload, resetForm } from './form.js';
import { attachToLink, changeLink, findLink, overview, refresh, removeFilm, token, watch } from './invitation.js';
import { languageOptions } from './languages.js';
import { percent, progressView, showStage, size } from './progress.js';
import { statusOf, statusView } from './publication.js';
import { forget, unfinished } from './unfinished.js';

/**
 * @import { Observer } from '../upload/request.js'
 * @import { Source } from './begin.js'
 * @import { Film, Link } from './invitation.js'
 * @import { Upload } from './unfinished.js'
 */

const showPublication = statusView(part('publication'), true);

/** Name of the link that the last upload has got. */
let publishedName = '';

/** Whether a click on the form's button is being handled. */
let isSubmitting = false;

/** @param {unknown} notice A text or an error; empty to hide the last one. */
function say(notice) {
    part('notice').textContent = sentence(notice instanceof Error ? notice.message : String(notice));
    part('notice').hidden = notice === '';
    // On a phone, the buttons are a screen below it.
    part('notice').scrollIntoView({ block: 'nearest' });
}

/** Shows the quota and the films of the invitation. */
function showInvitation() {
    const { max_size: maxSize, free, invitation } = overview;
    const lastDay = new Date(invitation.expires_ms).toLocaleDateString('en-GB', { dateStyle: 'long' });
    const limit = maxSize < free ? ` A film may have ${size(maxSize)}.` : '';
    setText(part('room'), `You can upload ${size(free)} until ${lastDay}.${limit}`);

    const published = findLink(publishedName);
    showPublication(published && statusOf(published, overview));
    showFilms(overview, { change: editLink, remove: (film) => void remove(film).catch(say) });
}

/** @param {Film} film */
async function remove(film) {
    const link = overview.invitation.links.find((it) => it.content_id === film.content_id && it.publication);
    const history = link?.title && link.publication?.content_id ? " Its title and description stay in the blockchain's public history." : '';

    const notice = await removeFilm(film);
    const extent = notice ? `your films. ${sentence(notice)}` : 'this site. Other nodes may still serve their copies for some time.';
    await showResult(`“${film.title}” is removed from ${extent}${history}`);
}

/** @param {Link} link A link that keeps its version. */
async function saveChanges(link) {
    const change = readTitleAndDescription();
    const attachments = await readAttachments();

    await changeLink(link, change);
    for (const [name, body] of attachments) await attachToLink(link, name, body);
    await showResult(`The changes are saved.${attachments.size > 0 ? ' Viewers get them when the upload worker has finished the film again.' : ''}`);
}

/** @param {string} notice */
async function showResult(notice) {
    await refresh();
    editLink(undefined);
    say(notice);
}

/** @param {Link | undefined} link The link that the form is for; none for a new film. */
function editLink(link) {
    resetForm(link);
    part('done').hidden = true;
    say('');
    part('film').focus();
}

async function submit() {
    if (!(await isConfirmed())) return;

    const chosen = await readUpload();
    if (chosen) await run(chosen.upload, chosen.source);
    else if (changed) await saveChanges(changed);
}

/**
 * Shows the progress of an upload to its end.
 * @param {Upload} upload
 * @param {Source} [source] Not needed if the node has the whole file.
 */
async function run(upload, source) {
    const running = new AbortController();
    const observer = progressView(upload.size, running.signal);
    part('cancel').onclick = () => running.abort();
    showSending(upload.name);
    // A phone stops sending when its screen turns off.
    const wakeLock = navigator.wakeLock?.request().catch(() => undefined);

    try {
        if (source) {
            const bytes = await begin(upload, source, observer);
            await send(upload.url, bytes, progressView(bytes.size, running.signal));
        }
        await showOutcome(upload, observer);
    } catch (error) {
        if (running.signal.aborted || hasStatus(error, 404)) void discard(upload.url);
        say(running.signal.aborted ? 'the upload is cancelled' : error);
    }

    void wakeLock?.then((lock) => lock?.release());
    part('sending').hidden = true;
    part('form').hidden = false;
    adaptForm();
    part(part('done').hidden ? 'film' : 'published').focus();
    await refresh();
}

/** @param {string} name */
function showSending(name) {
    say('');
    for (const id of ['form', 'done', 'own']) part(id).hidden = true;
    for (const id of ['sending', 'cancel']) part(id).hidden = false;

    part('name').textContent = name;
    part('name').focus();
    part('progress').removeAttribute('value');
    showStage('Preparing the upload.');
}

/** @type {(upload: Upload, observer: Observer) => Promise<void>} */
async function showOutcome({ url, key, details: { title, description }, findings, covered = [] }, observer) {
    part('cancel').hidden = true;
    part('progress').removeAttribute('value');
    showStage('The node stores the film.', key ? 'Wait for its link.' : 'You can close this page.');

    const { link: page, message } = await outcome(url, observer);
    publishedName = page?.split('/').at(-1) ?? '';
    if (page && key) rememberSecret(publishedName, { key, title, description });
    forget(url);
    if (page === null) return say(message);

    editLink(undefined);
    say(withoutCovered([...findings, message].join(' ').trim(), covered));

    const link = key ? `${page}#k=${key}` : page;
    Object.assign(part('link'), { href: link, textContent: link });
    part('copy').textContent = 'Copy the link';
    part('copy').onclick = () => navigator.clipboard.writeText(link).then(() => (part('copy').textContent = 'Copied'), say);
    showPublication(undefined);
    part('done').hidden = false;
}

/** Goes on with the last upload of an earlier visit, or asks for its file. */
async function offerToResume() {
    for (const earlier of unfinished().reverse()) {
        const state = await stateOf(earlier.url).catch((error) => void (hasStatus(error, 404) && forget(earlier.url)));
        if (state?.state === 'receiving') return say(`choose “${earlier.name}” again to go on from ${percent(state.offset, state.length)}`);
        if (state) return run(earlier);
    }
}

function onChoice() {
    // The last film's link would look like that of the chosen file.
    part('done').hidden = true;
    inspectChoice().catch(say);
}

function addListeners() {
    part('form').onchange = ({ target }) => (target === part('film') ? onChoice() : adaptForm());
    // Its `change` would come when the button is pressed, and could move the button away from the pointer.
    part('language').oninput = adaptForm;
    part('form').onsubmit = (event) => {
        event.preventDefault();
        if (isSubmitting) return;

        isSubmitting = true;
        void submit().catch(say).finally(() => (isSubmitting = false));
    };

    addEventListener('dragover', (event) => event.preventDefault());
    addEventListener('drop', (event) => {
        if (event.target === part('subtitles') || event.target === part('poster') || !event.dataTransfer?.files.length) return;
        event.preventDefault();
        if (part('form').hidden) return;
        if (event.dataTransfer.files.length > 1) return say('drop one film at a time');

        field('film').files = event.dataTransfer.files;
        onChoice();
    });

    part('back').onclick = () => editLink(undefined);
    keepFragment(() => part(part('form').hidden ? 'name' : 'film'));
}

async function start() {
    addListeners();
    if (token === '') return say("uploads need an invitation: open the whole link that this node's operator has sent you");

    await watch({ onAnswer: showInvitation, onExpiry: say });
    part('languages').replaceChildren(...languageOptions());
    field('language').defaultValue = navigator.language.split('-')[0] ?? '';
    // Only pages with HTTPS have a clipboard and cryptography.
    part('copy').hidden = part('private-field').hidden = !isSecureContext;
    resetForm();
    part('form').hidden = false;
    await offerToResume();
}

start().catch(say);
