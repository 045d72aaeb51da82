/** The form of the page `/upload`, for a new film or for the change of a link. */
import { newKey } from '../private/cipher.js';
import { examine } from '../upload/examine.js';
import { advise } from './advice.js';
import { create, field, part } from './dom.js';
import { findLink, overview, refresh } from './invitation.js';
import { convertPoster, POSTER } from './poster.js';
import { languageTag } from './languages.js';
import { isSameLanguage, presentSubtitles } from './subtitles.js';
import { earlierUpload } from './unfinished.js';

/**
 * @import { Facts } from '../upload/examine.js'
 * @import { Advice } from './advice.js'
 * @import { Source } from './begin.js'
 * @import { Link, UploadWorker } from './invitation.js'
 * @import { PresentSubtitles, Subtitles } from './subtitles.js'
 * @import { Upload } from './unfinished.js'
 * @typedef {{ file: File, facts: Facts, present: PresentSubtitles | undefined }} Choice An inspected file, and the subtitles of the
 *     version that it replaces.
 */

/** The link that the form changes. @type {Link | undefined} */
export let changed;

/**
 * The upload worker when the form was reset or its file chosen. Polling does not update it, so the terms beside the
 * button cannot change just before a click.
 * @type {UploadWorker | null}
 */
let worker = null;

/** Unset until the chosen file is inspected. @type {Choice | undefined} */
let choice;

/** The last inspection. @type {Promise<void>} */
let inspection = Promise.resolve();

/** @type {(id: string) => File | undefined} */
const fileIn = (id) => field(id).files?.[0];

/** @param {Link} [link] The link that the form is for; none for a new film. */
export function resetForm(link) {
    changed = link;
    worker = overview.worker;
    choice = undefined;
    inspection = Promise.resolve();

    field('film').form?.reset();
    field('title').value = link?.title ?? '';
    field('description').value = link?.description ?? '';
    Object.assign(field('private'), { checked: !!link?.key, disabled: !!link });
    // Title and description of a private film are part of its bytes.
    field('film').required = !link || !!link.key;

    part('heading').textContent = link ? `Change “${link.title}”` : 'Upload a film';
    part('prompt').textContent = link ? `Choose a new version${link.key ? '' : ', if you have one'}` : 'Choose a film, or drop it here';
    part('back').hidden = !link;
    adaptForm();
}

/** Inspects the file that was just chosen or dropped, and shows the advice. */
export function inspectChoice() {
    const file = fileIn('film');
    choice = undefined;
    adaptForm();

    inspection = file ? inspectFile(file).finally(adaptForm) : Promise.resolve();
    return inspection;
}

/** @param {File} file */
async function inspectFile(file) {
    // An upload worker may have started since the page was opened.
    const [facts] = await Promise.all([examine(file).catch(() => undefined), refresh().catch(() => undefined)]);
    const link = findLink(changed?.name);
    const present = link?.title ? await presentSubtitles(link) : undefined;
    if (file !== fileIn('film')) return;

    if (!facts) {
        field('film').value = '';
        inspection = Promise.resolve();
        throw new Error(`“${file.name}” cannot be read: choose it again, or another file`);
    }
    worker = overview.worker;
    choice = { file, facts, present };
}

/** What a click on the button does. An unfinished upload of the file keeps the terms with which it has begun. */
function terms() {
    const file = fileIn('film');
    const earlier = file && earlierUpload(file);
    const link = findLink(earlier ? earlier.details.link : changed?.name);
    const asksToRegister = earlier ? !!earlier.details.register : !!worker && (!changed || !!file);

    return {
        isResumed: !!earlier,
        isPrivate: earlier ? earlier.key !== '' : field('private').checked,
        isRegistered: asksToRegister || !!link?.publication,
    };
}

/** Adapts the form to what is chosen. */
export function adaptForm() {
    const file = fileIn('film');
    const { isResumed, isPrivate, isRegistered } = terms();
    const needsFile = !!changed && !file && !isRegistered;
    const keepable = keepableSubtitles();

    field('title').placeholder = file?.name.replace(/\.\w+$/, '') ?? '';
    part('options').hidden = isResumed;
    part('subtitles-field').hidden = part('poster-field').hidden = isPrivate || needsFile;
    part('language-field').hidden = isPrivate || needsFile || !fileIn('subtitles');
    part('needs-file').hidden = isPrivate || !needsFile;
    part('keep-field').hidden = keepable.length === 0;
    part('kept').textContent = keepable.map(({ language }) => language).join(', ');
    part('location-field').hidden = !!changed && !file;

    part('if-public').hidden = part('public-history').hidden = isPrivate;
    part('if-private').hidden = part('private-history').hidden = !isPrivate;
    part('if-registered').hidden = !isRegistered;
    part('start').textContent = isResumed ? 'Go on' : changed ? 'Save' : 'Upload';
    showAdvice(!!file && !choice);
}

/** @returns {Subtitles[]} The present subtitles that the chosen ones do not replace; none if the new file has all their languages. */
function keepableSubtitles() {
    const present = choice?.present?.found ?? [];
    if (fileIn('subtitles')) return present.filter(({ language }) => !isSameLanguage(language, languageTag(field('language').value)));

    const isInFile = present.every(({ language }) => choice?.facts.parts.includes(`subtitles.${language.toLowerCase()}.vtt`));
    return isInFile ? [] : present;
}

/** @returns {Subtitles[]} The subtitles to send: those that are kept, and the chosen ones. */
function allSubtitles() {
    const kept = field('keep').checked ? keepableSubtitles() : [];
    const text = fileIn('subtitles');
    return text ? [...kept, { language: languageTag(field('language').value), text }] : kept;
}

/** @returns {Advice} None for a resumed upload, which got its advice when it began. */
function currentAdvice() {
    const { isResumed, isPrivate } = terms();
    if (!choice || isResumed) return { warnings: [], notes: [], covered: [] };

    const { facts, present } = choice;
    const advice = advise(facts, { isPrivate, hasConverter: !!worker?.converts, hasSubtitles: allSubtitles().length > 0 });
    if (present?.isComplete === false) advice.warnings.push('Some subtitles of the present version cannot be fetched now. Add them again to keep them.');
    if (present && !fileIn('poster')) advice.notes.push('The new version does not keep the present poster. You can choose one below.');
    return advice;
}

/** @param {boolean} isInspecting */
function showAdvice(isInspecting) {
    const { warnings, notes } = currentAdvice();
    const paragraphs = [
        ...warnings.map((textContent) => create('p', { textContent, className: 'notice warning' })),
        ...(isInspecting ? ['Checking the file.'] : notes).map((textContent) => create('p', { textContent, className: 'notice' })),
    ];

    // A screen reader says each change.
    if (part('advice').textContent !== paragraphs.map((it) => it.textContent).join('')) part('advice').replaceChildren(...paragraphs);
    part('advice').ariaBusy = String(isInspecting);

    // On a phone, the advice is out of sight when an option changes it.
    part('if-warned').hidden = warnings.length === 0;
}

/**
 * Waits for the inspection after a click on the button. The click counts only if the file, its warnings and the terms of
 * registration are still those that the form has shown at the click.
 * @returns {Promise<boolean>}
 */
export async function isConfirmed() {
    const awaited = inspection;
    const wasInspected = !!choice;
    const wasTold = !part('if-registered').hidden;
    await awaited;
    if (awaited !== inspection) return false;

    adaptForm();
    const hasNewWarning = !wasInspected && currentAdvice().warnings.length > 0;
    const hasNewTerms = !wasTold && terms().isRegistered;
    if (hasNewWarning || hasNewTerms) part(hasNewWarning ? 'advice' : 'if-registered').focus();
    return !hasNewWarning && !hasNewTerms;
}

/** @returns {{ title: string, description: string }} */
export const readTitleAndDescription = () => ({
    title: field('title').value.trim() || field('title').placeholder,
    description: field('description').value.replaceAll('\t', ' '),
});

/** @returns {Promise<Map<string, Blob>>} Subtitles and the chosen poster, by their names as attachments. */
export async function readAttachments() {
    if (part('subtitles-field').hidden || part('options').hidden) return new Map();

    const attachments = new Map(allSubtitles().map(({ language, text }) => [`subtitles.${language}`, text]));
    const poster = fileIn('poster');
    return poster ? attachments.set(POSTER, await convertPoster(poster)) : attachments;
}

/** @returns {Promise<{ upload: Upload, source: Source } | undefined>} None if no film is chosen. */
export async function readUpload() {
    if (!choice) return undefined;

    const { file, facts } = choice;
    return { upload: earlierUpload(file) ?? newUpload(file), source: { file, facts, attachments: await readAttachments() } };
}

/** @type {(file: File) => Upload} */
function newUpload({ name, size, lastModified }) {
    /** @type {Upload['details']} */
    const details = { ...readTitleAndDescription(), link: changed?.name ?? '', location: field('location').checked ? 'remove' : 'keep' };
    if (!part('if-registered').hidden) details.register = 'yes';

    const key = field('private').checked ? (changed?.key ?? newKey()) : '';
    return { url: '', name, size, lastModified, details, key, digest: '', findings: [], covered: currentAdvice().covered };
}
