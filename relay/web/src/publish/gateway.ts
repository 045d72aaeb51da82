/** Sends a film to nodes: to a gateway by its registration, or to a super-node by an invitation. */

import { hasStatus, pause, request, RequestError, type Observer } from '../upload/request.js';
import { create, outcome, send, stateOf, type State } from '../upload/tus.js';
import { check, type Film, type Job } from './film.js';
import type { Price, Published } from './types.js';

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

/** Uploads to the super-node of an invitation. The warnings are those that the node adds to the film's findings. */
export async function publishInvited(invitation: string, gateways: readonly string[], film: Film, job: Job): Promise<Published> {
    const [, site = gateways[0], token = ''] = /^(?:(.*)\/upload#)?(.*)$/.exec(invitation.trim()) ?? [];
    check(site, 'a token needs the address of its node in gateways');
    const metadata = { filename: film.stem, filetype: film.type, title: film.title ?? '', description: film.description ?? '', link: film.link };

    const name = `nsn.upload.${film.id} ${site} ${JSON.stringify(metadata)}`;
    let url = job.store.getItem(name);
    if (!url || !(await exists(url))) {
        await requireConsent(job, undefined, film);
        const location = job.location === 'keep' ? 'keep' : 'remove';
        url = await create(`${site}/v1/uploads`, { authorization: `Bearer ${token}` }, film.bytes.size, { ...metadata, location });
        job.store.setItem(name, url);
    }

    const { content_id: id, link, message } = await finish(url, film, job, Infinity);
    job.store.setItem(name, '');
    if (id === null || link === null) throw new Error('the node names no link');

    // The node makes the same check, so its message repeats the findings.
    const added = film.findings.reduce((rest, finding) => rest.replace(finding, ''), message).trim();
    return { id, link: link + film.fragment, warnings: added ? [added] : [] };
}

async function exists(url: string): Promise<boolean> {
    try {
        return (await stateOf(url)).state !== 'failed';
    } catch (error) {
        return !hasStatus(error, 404);
    }
}

/** Sends what an upload lacks, and waits until it is stored. */
async function finish(url: string, { bytes }: Film, job: Job, maxFailures: number): Promise<State> {
    let failures = 0;
    let furthest = 0;
    const observer: Observer = {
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

    await send(url, bytes, observer);
    job.report({ stage: 'storing' });
    const state = await outcome(url, observer);
    if (state.state !== 'done') throw new Error(state.message);
    return state;
}
