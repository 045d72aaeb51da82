/** Waiting for a network. It polls once a second, because the nodes limit the requests of one address. */
import { setTimeout as sleep } from 'node:timers/promises';
import { until as poll } from '../nodes.js';

const INTERVAL_MS = 1000;

/**
 * Waits for a value that is true. The default limit only ends a test that hangs.
 * @type {<T>(what: string, condition: () => Promise<T>, seconds?: number) => Promise<T>}
 */
export function until(what, condition, seconds = 180) {
    let attempts = 0;
    return poll(what, () => sleep(attempts++ === 0 ? 0 : INTERVAL_MS).then(condition), seconds);
}

/**
 * Whether a condition becomes true in time. An error of the last attempt is no answer, and is passed on.
 * @type {(condition: () => Promise<unknown>, seconds: number) => Promise<boolean>}
 */
export const becomes = (condition, seconds) => until('', condition, seconds).catch(condition).then(Boolean);

/** @type {(start: number) => number} */
export const secondsSince = (start) => Math.round((performance.now() - start) / 1000);
