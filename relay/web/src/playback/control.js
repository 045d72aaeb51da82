/** Registers the service worker, and waits until it serves the page. */

/** Asks the worker to serve the page that sends it. */
const CLAIM = 'nsn-claim';

/** Needs no answer. Firefox stops a worker 30 s after its last event, even in the middle of a response. */
export const KEEP_ALIVE = 'nsn-keep-alive';
export const KEEP_ALIVE_MS = 10_000;

/** Default address of the worker. */
export const WORKER = '/sw.js';

/** Longest time that a first visit waits for the worker, in ms. */
const PATIENCE = 5000;

/**
 * Throws an error that says why this page cannot have the worker.
 * @type {(script: string) => Promise<void>}
 */
export async function control(script) {
    const workers = navigator.serviceWorker;
    if (!workers) throw new TypeError('service workers need HTTPS or localhost');
    const { href } = new URL(script, location.href);
    const registration = await workers.register(script);
    const isControlled = () => workers.controller?.scriptURL === href;
    if (isControlled()) return;
    await new Promise((resolve, reject) => {
        const check = () => {
            if (!isControlled()) return;
            workers.removeEventListener('controllerchange', check);
            resolve(undefined);
        };
        workers.addEventListener('controllerchange', check);
        setTimeout(reject, PATIENCE, new TypeError(`${script} does not serve this page`));
        registration.active?.postMessage(CLAIM);
    });
}
