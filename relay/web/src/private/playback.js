/**
 * Gives a player the address of a private film: one of the service worker, or else of a copy in memory.
 * @import { PrivateFilm } from './decrypt.js'
 */
import { control, KEEP_ALIVE, KEEP_ALIVE_MS } from '../playback/control.js';
import { parseRange } from '../playback/range.js';
import { collect } from './decrypt.js';

/** Largest film that plays without a service worker, in bytes. */
const MAX_COPY = 200e6;

/** The extensions that are not part of their media type. @type {Record<string, string>} */
const EXTENSIONS = { 'video/quicktime': 'mov', 'video/x-matroska': 'mkv', 'video/mp2t': 'ts', 'audio/mpeg': 'mp3' };

/** @type {(film: PrivateFilm) => string} A type that browsers play or save, and never run. */
const safeType = ({ type }) => /^(video|audio)\/[\w.-]+(?=;|$)/.exec(type)?.[0] ?? 'application/octet-stream';

/** @type {(film: PrivateFilm) => string} */
export const fileName = (film) => `${film.title || 'film'}.${/mp4|webm|ogg/.exec(film.type)?.[0] ?? EXTENSIONS[safeType(film)] ?? 'bin'}`;

/** @type {(blob: Blob, signal: AbortSignal) => string} */
export function objectUrl(blob, signal) {
    const url = URL.createObjectURL(blob);
    signal.addEventListener('abort', () => URL.revokeObjectURL(url));
    return url;
}

/**
 * Answers a request that the worker has passed on.
 * @type {(film: PrivateFilm, message: MessageEvent, signal: AbortSignal, onError: (error: unknown) => void) => void}
 */
function answer(film, { data: { decrypted, range }, ports: [port] }, signal, onError) {
    if (!port) return;
    const wanted = parseRange(range, film.size);
    const [start, end] = wanted ?? [0, 0];

    /** @type {Record<string, string>} */
    const headers = { 'accept-ranges': 'bytes', 'content-length': String(end - start), 'content-type': safeType(film) };
    if (range) headers['content-range'] = `bytes ${wanted ? `${start}-${end - 1}` : '*'}/${film.size}`;
    if (decrypted.endsWith('?download')) headers['content-disposition'] = `attachment; filename*=UTF-8''${encodeURIComponent(fileName(film))}`;
    port.postMessage({ status: range ? (wanted ? 206 : 416) : 200, headers });

    const request = new AbortController();
    signal.addEventListener('abort', () => request.abort(), { signal: request.signal });
    const pieces = film.read(start, end, request.signal);
    port.onmessage = async ({ data }) => {
        try {
            const bytes = data === 'pull' && (await pieces.next()).value;
            if (bytes) return port.postMessage(bytes);
            port.postMessage('end');
        } catch (error) {
            if (!request.signal.aborted) onError(error);
            port.postMessage('error');
        }
        request.abort();
        port.onmessage = null;
    };
}

/**
 * An address at which the film can be read until `signal` ends that. It has nothing secret.
 * @type {(film: PrivateFilm, worker: string, signal: AbortSignal, onError: (error: unknown) => void) => Promise<string>}
 */
export async function addressOf(film, worker, signal, onError) {
    try {
        await control(worker);
    } catch {
        if (film.size > MAX_COPY) throw new Error('this browser plays private films only up to 200 MB: open the link in another one');
        return objectUrl(await collect(film.read(0, film.size, signal), safeType(film)), signal);
    }

    const workers = navigator.serviceWorker;
    const address = `${(await workers.ready).scope}nsn-decrypted/${crypto.randomUUID()}`;
    signal.throwIfAborted();
    workers.addEventListener('message', (event) => event.data?.decrypted?.startsWith(address) && answer(film, event, signal, onError), { signal });
    const timer = setInterval(() => workers.controller?.postMessage(KEEP_ALIVE), KEEP_ALIVE_MS);
    signal.addEventListener('abort', () => clearInterval(timer));
    return address;
}
