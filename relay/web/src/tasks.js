/** Waiting and cancelling. It does without `AbortSignal.any`, which iPhones lack before iOS 17.4. */

/**
 * A controller that is also aborted by `parent`. Abort it when its work is done, so that the parent forgets it.
 * @type {(parent: AbortSignal) => AbortController}
 */
export function childOf(parent) {
    const child = new AbortController();
    if (parent.aborted) child.abort(parent.reason);
    parent.addEventListener('abort', () => child.abort(parent.reason), { signal: child.signal });
    return child;
}

/**
 * Waits for an event. Rejects when `signal` is aborted.
 * @type {(target: EventTarget, type: string, signal: AbortSignal) => Promise<void>}
 */
export async function once(target, type, signal) {
    signal.throwIfAborted();
    const waiting = childOf(signal);
    target.addEventListener(type, () => waiting.abort(), { signal: waiting.signal });
    await new Promise((resolve) => waiting.signal.addEventListener('abort', resolve));
    signal.throwIfAborted();
}

/**
 * Waits for some milliseconds, or until `signal` is aborted.
 * @type {(millis: number, signal?: AbortSignal) => Promise<void>}
 */
export const sleep = (millis, signal) =>
    new Promise((resolve) => {
        const wake = () => {
            clearTimeout(timer);
            signal?.removeEventListener('abort', wake);
            resolve();
        };
        const timer = setTimeout(wake, signal?.aborted ? 0 : millis);
        signal?.addEventListener('abort', wake);
    });

/**
 * Calls a function at an interval until `signal` is aborted.
 * @type {(millis: number, signal: AbortSignal, action: () => unknown) => void}
 */
export function every(millis, signal, action) {
    if (signal.aborted) return;
    const timer = setInterval(action, millis);
    signal.addEventListener('abort', () => clearInterval(timer));
}

/**
 * Starts a generator before its first value is needed, so that its request is under way.
 * @template T
 * @param {AsyncGenerator<T, void>} values
 * @returns {AsyncGenerator<T, void>}
 */
export function prefetch(values) {
    const first = values.next();
    // A failure is reported when the value is read.
    first.catch(() => undefined);

    async function* all() {
        const result = await first;
        if (result.done) return;
        yield result.value;
        yield* values;
    }
    return all();
}

/** Seconds since the page was opened. @type {() => number} */
export const now = () => performance.now() / 1000;
