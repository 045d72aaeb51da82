/** The page of a private film. The key stays in this script, and relays deliver only ciphertext. */
import { keyOf } from '../private/cipher.js';
import { collect, decrypt } from '../private/decrypt.js';
import { addressOf, fileName, subtitlesOf } from '../private/playback.js';
import { keepFragment, part, ROOT, sentence } from './dom.js';
import { say } from './player.js';
import { leave, locate } from './relays.js';

/** Bytes of one request, which a browser buffers however slowly they are played. */
const PIECE = 4 << 20;

/** Milliseconds without a byte after which a request is given up, and before the next one. */
const STALL_MS = 10_000;
const RETRY_MS = 1000;

/** Number of failures in a row after which the film ends. */
const MAX_FAILURES = 30;

/** What the statuses mean that no other attempt changes. */
const REFUSALS = new Map([
    [404, 'this film is not online'],
    [451, 'the operator of this node withholds this film, or it was taken down'],
]);

const NO_PICTURE = 'This browser cannot decode the picture of this film. Try another browser, or download it for a player such as VLC.';

const video = /** @type {HTMLVideoElement} */ (document.querySelector('video'));
const content = `${ROOT}v1/content/${video.dataset.private}`;
const key = keyOf(location.hash);
const { signal: forever } = new AbortController();

/** Length of the ciphertext, known with its first byte. */
let size = 0;

/** Why the film has no picture; empty if it has one. It is shown again after an outage. */
let pictureNotice = '';

class Refusal extends Error {}

/** @type {(error: unknown) => void} */
const explain = (error) => say(sentence(error instanceof Error ? error.message : String(error)));

/** @type {import('../private/decrypt.js').Read} */
async function* request(start, end, signal) {
    const running = new AbortController();
    signal.addEventListener('abort', () => running.abort(), { signal: running.signal });
    /** @type {<T>(step: Promise<T>) => Promise<T>} */
    const inTime = (step) => {
        const timer = setTimeout(() => running.abort(), STALL_MS);
        return step.finally(() => clearTimeout(timer));
    };

    try {
        const headers = { range: `bytes=${start}-${end - 1}` };
        const answer = await inTime(fetch(locate(content), { headers, cache: 'no-store', signal: running.signal }));
        if (REFUSALS.has(answer.status)) throw new Refusal(REFUSALS.get(answer.status));
        if (answer.status !== 206 || !answer.body) throw new Error(answer.statusText);
        if (answer.redirected) void leave();
        size ||= Number(answer.headers.get('content-range')?.split('/')[1]);

        const reader = answer.body.getReader();
        for (let left = end - start; left > 0; ) {
            const { value } = await inTime(reader.read());
            if (!value || value.length > left) throw new Error('the answer has another length');
            left -= value.length;
            yield value;
        }
        // Aborting an answer before its end would close the connection.
        await inTime(reader.read());
    } finally {
        running.abort();
    }
}

/**
 * Reads ciphertext, and goes on after a failure, at a partner if there is one.
 * @type {import('../private/decrypt.js').Read}
 */
async function* read(start, end, signal) {
    for (let failures = 0; start < end; ) {
        signal.throwIfAborted();
        try {
            for await (const bytes of request(start, Math.min(end, start + PIECE), signal)) {
                if (failures > 0) say(pictureNotice);
                failures = 0;
                start += bytes.length;
                yield bytes;
            }
        } catch (error) {
            if (error instanceof Refusal || signal.aborted) throw error;
            if (++failures === MAX_FAILURES) throw new Error('the film does not arrive: reload the page to try again', { cause: error });
            if (failures > 2) say('The film does not arrive. The page tries again.');
            await Promise.all([leave(content), new Promise((resolve) => setTimeout(resolve, RETRY_MS))]);
        }
    }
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

async function start() {
    keepFragment(() => video);
    for await (const first of read(0, 1, forever)) void first;
    const film = await decrypt(size, read, key, forever);
    showTexts(film);

    // A failure to decrypt has a better explanation.
    video.onerror = () => document.querySelector('.notice[hidden]') && say('This browser does not play the format of this film.');
    video.onloadedmetadata = video.onresize = () => checkPicture(film).catch(explain);
    video.src = await addressOf(film, `${ROOT}private/worker.js`, forever, explain);
    const target = video.src.startsWith('blob:') ? { href: video.src, download: fileName(film) } : { href: `${video.src}?download` };
    Object.assign(document.getElementById('download') ?? {}, target, { hidden: false });

    for (const { lang, label, url } of await subtitlesOf(film, forever)) {
        video.append(Object.assign(document.createElement('track'), { srclang: lang, label, src: url }));
    }
}

start().catch(explain);
