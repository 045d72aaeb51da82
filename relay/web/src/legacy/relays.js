/** The exports that `page/relays.js` had in version 0.2.0. That module imports this one, so only functions may use it. */
import { locate, relays } from '../page/relays.js';

/** Milliseconds for an answer of the relay in use. */
const TIMEOUT = 700;

/** Status of a film that a relay withholds. */
const WITHHELD = 451;

export const hasPartners = document.querySelector('meta[name=partners]') !== null;

/** @type {AbortSignal | undefined} */
let change;

/** A signal that is aborted when the relay changes. @type {() => AbortSignal} */
export function untilChange() {
    if (change && !change.aborted) return change;

    const controller = new AbortController();
    relays.addEventListener('change', () => controller.abort(), { once: true });
    change = controller.signal;
    return change;
}

/** The answer to a request; unset if none arrives in time. @type {(method: string, url: string) => Promise<Response | undefined>} */
const ask = (method, url) => fetch(url, { method, cache: 'no-store', signal: AbortSignal.timeout(TIMEOUT) }).catch(() => undefined);

/** Whether the relay in use serves. @type {() => Promise<boolean>} */
export async function isServing() {
    const relay = await relays.next();
    return (relay && (await ask('GET', `${relay.url}/health`))?.ok) ?? false;
}

/**
 * Changes to another relay, unless the one in use withholds what is at `address`. Resolves with whether any serves.
 * @type {(address?: string) => Promise<boolean>}
 */
export async function leave(address) {
    const relay = await relays.next();
    if (!relay || !hasPartners) return false;
    if (address && (await ask('HEAD', locate(address)))?.status === WITHHELD) return false;

    return (await relays.fail(relay)) && (await relays.next()) !== undefined;
}
