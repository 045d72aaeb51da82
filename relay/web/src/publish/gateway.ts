/** Sends a film's bytes to a node, and finds the gateway that takes a registered film. */

import { pause, request, RequestError, type Observer } from '../upload/request.js';
import { outcome, send, type State } from '../upload/tus.js';
import { check, type Film, type Job } from './film.js';
import type { Price } from './types.js';

/** Failures without progress after which the next gateway is tried, and the ms before that. */
const MAX_FAILURES = 3;
const RETRY_MS = 2500;

/** Time in ms that a gateway gets to see a registration. */
const LAG_MS = 60_000;

const NOT_REGISTERED = 402;

export async function requireConsent(job: Job, price: Price | undefined, film: Film): Promise<void> {
    if (job.confirm && !(await job.confirm(price, film.findings))) throw new DOMException('nothing was published or paid', 'AbortError');
}

/** Fails unless one of the gateways would take the film now. */
export async function askForRoom(gateways: readonly string[], account: string, film: Film, signal: AbortSignal): Promise<void> {
    const query = new URLSearchParams({ account, length: String(film.bytes.size) }).toString();
    try {
        await Promise.any(gateways.map((gateway) => request('GET', `${gateway}/v1/uploads?${query}`, { signal })));
    } catch (error) {
        signal.throwIfAborted();
        const reasons = ((error as AggregateError).errors as Error[]).map(({ message }, at) => `${gateways[at] ?? ''}: ${message}`);
        throw new Error(`no gateway takes the film, and nothing was paid. ${reasons.join('; ')}`, { cause: error });
    }
}

/** Tries the gateways in turn until a storage node has the film, or all of them refuse it. Returns the last one. */
export async function deliver(gateways: readonly string[], film: Film, job: Job): Promise<string> {
    const queue = [...gateways];
    const began = Date.now();
    for (;;) {
        const gateway = queue.shift();
        check(gateway, 'there is no gateway');
        try {
            const address = `${gateway}/v1/uploads/films/${film.id}`;
            const location = (await request('PUT', address, { body: film.manifest, signal: job.signal })).header('location');
            if (location !== null) await finish(new URL(location, address).href, film, job, MAX_FAILURES);
            return gateway;
        } catch (error) {
            if (!(error instanceof RequestError)) throw error;
            if (error.mayPass || (error.status === NOT_REGISTERED && Date.now() < began + LAG_MS)) queue.push(gateway);
            if (queue.length === 0) throw error;
            job.report({ stage: 'waiting', reason: `${gateway}: ${error.message}` });
        }
        await pause(RETRY_MS);
    }
}

/** Sends what an upload lacks, and waits until it is stored. */
export async function finish(url: string, film: Film, job: Job, maxFailures: number): Promise<State> {
    const observer = observerOf(film, job, maxFailures);
    await send(url, film.bytes, observer);

    job.report({ stage: 'storing' });
    const state = await outcome(url, observer);
    if (state.state !== 'done') throw new Error(state.message);
    return state;
}

/** Reports the progress of an upload, and gives up after `maxFailures` without any. */
export function observerOf({ bytes }: Film, job: Job, maxFailures: number): Observer {
    let failures = 0;
    let furthest = 0;
    return {
        signal: job.signal,
        onProgress(done) {
            if (done > furthest) failures = 0;
            furthest = Math.max(furthest, done);
            job.onProgress?.({ stage: 'sending', done, total: bytes.size });
        },
        onRetry(error) {
            if (++failures >= maxFailures) throw error;
            job.report({ stage: 'waiting', reason: error.message });
        },
    };
}
