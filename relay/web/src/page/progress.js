/**
 * The progress of an upload, and the time that is left.
 * @import { Observer } from '../upload/request.js'
 */
import { part, sentence, setText } from './dom.js';

/** Milliseconds of progress from which the time left is estimated: at least, and at most. */
const MIN_SAMPLE_MS = 1500;
const MAX_SAMPLE_MS = 20_000;

/** @type {(bytes: number) => string} */
export const size = (bytes) => (bytes < 1e9 ? `${Math.floor(bytes / 1e5) / 10} MB` : `${Math.floor(bytes / 1e8) / 10} GB`);

/** @type {(done: number, total: number) => string} */
export const percent = (done, total) => `${Math.floor((100 * done) / total)}\u00a0%`;

/** @type {(seconds: number) => string} */
function duration(seconds) {
    if (seconds < 90) return `${Math.max(2, Math.round(seconds))} seconds`;
    return seconds < 90 * 60 ? `${Math.round(seconds / 60)} minutes` : `${Math.round(seconds / 360) / 10} hours`;
}

/** @type {(stage: string, detail?: string) => void} */
export function showStage(stage, detail = '') {
    setText(part('stage'), stage);
    part('left').textContent = detail;
}

/** @type {(total: number, signal: AbortSignal) => Observer} */
export function progressView(total, signal) {
    /** @type {{ at: number, bytes: number }[]} */
    let samples = [];
    return {
        signal,
        onProgress(bytes) {
            const now = { at: performance.now(), bytes };
            samples = [...samples.filter((it) => now.at - it.at < MAX_SAMPLE_MS && it.bytes <= bytes), now];
            const first = samples[0] ?? now;
            const rate = now.at - first.at < MIN_SAMPLE_MS ? 0 : (1000 * (bytes - first.bytes)) / (now.at - first.at);

            const left = rate > 0 ? `, about ${duration((total - bytes) / rate)} left` : '';
            part('progress').setAttribute('value', String(bytes / total));
            showStage('Uploading:', `${percent(bytes, total)} of ${size(total)}${left}`);
        },
        onRetry(error) {
            samples = [];
            showStage(sentence(error.message), 'The upload goes on by itself.');
        },
    };
}
