/** The page of a private film. The key stays in this script, and relays deliver only ciphertext. */
import { NsnError } from '../error.js';
import { DecryptingLoader } from '../loaders/decrypting.js';
import { PlainLoader } from '../loaders/plain.js';
import { control } from '../playback/control.js';
import { FilmPlayer } from '../playback/film.js';
import { keyOf } from '../private/cipher.js';
import { collect, decrypt } from '../private/decrypt.js';
import { fileName } from '../private/playback.js';
import { create, keepFragment, part, ROOT, sentence } from './dom.js';
import { addSubtitles, firstPicture, menu, say } from './player.js';
import { approach, relays } from './relays.js';
import { explain, showQualities } from './sources.js';

const WORKER = `${ROOT}private/worker.js`;

const NO_PICTURE = 'This browser cannot decode the picture of this film. Try another browser, or download it for a player such as VLC.';

const video = /** @type {HTMLVideoElement} */ (document.querySelector('video'));
const id = video.dataset.private ?? '';
const key = keyOf(location.hash);
const { signal: forever } = new AbortController();

/** Why the film has no picture; empty if it has one. It is shown again after an outage. */
let pictureNotice = '';

/** Shows why the film does not arrive for now. @type {(error: NsnError | undefined) => void} */
function onOutage(error) {
    if (!error) say(pictureNotice);
    else say(error.code === 'bad_request' ? sentence(error.message) : explain(error));
}

/** Shows why the film has ended. @type {(cause: unknown) => void} */
function onError(cause) {
    const error = NsnError.from(cause, 'bad_request');
    if (error.code === 'unreachable') say('The film does not arrive: reload the page to try again.');
    else onOutage(error);
}

/** @param {import('../private/cipher.js').Preface} film */
function showTexts({ title, description }) {
    if (title) document.title = part('title').textContent = title;
    document.querySelector('.description')?.replaceChildren(description);

    const link = `${location.origin}${location.pathname}#k=${key}`;
    const frame = Object.assign(document.createElement('iframe'), { width: 640, height: 360, title, allow: 'fullscreen' });
    frame.src = link.replace(`${ROOT}private/`, `${ROOT}private/embed/`);
    const values = [link, frame.outerHTML];
    document.querySelectorAll('#share input').forEach((field, at) => field.setAttribute('value', values[at] ?? ''));
}

/**
 * Says so if the browser cannot decode the picture. Chromium then plays the sound, and reports no error.
 * @param {import('../private/decrypt.js').PrivateFilm} film
 */
async function checkPicture(film) {
    const isMissing = video.videoWidth === 0 && (await hasUncommonPicture(film));
    // Safari can report the size later than the metadata.
    const notice = isMissing && video.videoWidth === 0 ? NO_PICTURE : '';
    if (notice === pictureNotice) return;

    pictureNotice = notice;
    say(notice);
}

/**
 * Whether a film may have pictures in an uncommon format. A file with only sound can have the type of a video too.
 * @param {import('../private/decrypt.js').PrivateFilm} film
 */
async function hasUncommonPicture({ type, size, read }) {
    if (type.startsWith('audio/')) return false;

    const { diagnose } = await import('../upload/check.js');
    const found = await diagnose({ size, slice: (start, end) => collect(read(start, Math.min(end, size), forever)) });
    return !!(found.moov ? found.video : found.container);
}

/** Adds the menus, the poster and the subtitles of a film file. @type {(player: FilmPlayer) => Promise<void>} */
async function showParts(player) {
    const { sounds = [], poster } = player.film ?? {};
    const chosen = player.sound ? sounds.indexOf(player.sound) : 0;
    menu('audio', sounds.map(({ name }) => name), chosen, (index) => player.choose({ language: sounds[index]?.label ?? '' }));
    showQualities(player);

    await firstPicture(video);
    if (poster) video.poster = await player.loader.address(poster);
    const subtitles = await player.subtitles();
    for (const track of video.querySelectorAll('track')) track.remove();
    video.append(...subtitles.map(({ lang, label, url }) => create('track', { srclang: lang, label, src: url })));
    addSubtitles(video);
}

/** @type {(loader: DecryptingLoader, isFileOpen: boolean) => Promise<void>} */
async function offerDownload(loader, isFileOpen) {
    const link = document.getElementById('download');
    if (!link) return;
    const prepare = async () => {
        const url = await loader.address(id);
        const target = url.startsWith('blob:') ? { href: url, download: fileName(loader.film) } : { href: `${url}?download` };
        Object.assign(link, target, { hidden: false, onclick: null });
    };
    if (isFileOpen || (await control(WORKER).then(() => true, () => false))) return prepare();

    // Without a service worker, the download is a copy of the whole file, which would take the line from the playlist.
    Object.assign(link, { href: '', hidden: false });
    link.onclick = (event) => {
        event.preventDefault();
        prepare().then(() => link.click(), onError);
    };
}

async function start() {
    keepFragment(() => video);
    const plain = new PlainLoader(relays, { onOutage });
    /** @type {import('../loaders/parts.js').Read} */
    const read = (start, end, ...rest) => plain.read({ path: id, start, end }, ...rest);
    const film = await decrypt(plain.size(id, forever), read, key, forever);
    showTexts(film);

    const loader = new DecryptingLoader(film, { worker: WORKER, signal: forever, onError, relays });
    /** @type {FilmPlayer} */
    const player = new FilmPlayer(video, loader, { onOutage, onMode: () => void showParts(player).catch(onError) }, forever);
    video.onloadedmetadata = video.onresize = () => checkPicture(film).catch(onError);
    video.onerror = async () => {
        // A failure to decrypt has a better explanation.
        if (!(await player.recover()) && document.querySelector('.notice[hidden]')) say('This browser does not play the format of this film.');
    };
    await player.describe(id);
    await player.start();

    await firstPicture(video);
    void approach();
    await offerDownload(loader, player.mode === 'file');
}

start().catch(onError);
