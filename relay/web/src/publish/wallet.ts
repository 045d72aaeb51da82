/** Publishes with an account. Each step first looks whether it is done, so a repeated call pays nothing twice. */

import { parseLink } from '../link.js';
import { toHex } from '../loaders/bytes.js';
import { Chain, type LinkTarget } from './chain.js';
import { check, utf8, type Film, type Job } from './film.js';
import { askForRoom, deliver, requireConsent } from './gateway.js';
import { Rpc } from './rpc.js';
import { callOf, Runtime, type Call } from './runtime.js';
import type { ExtensionSigner, PolkadotApiSigner, Price, Published } from './types.js';

const GIB = 1n << 30n;

/** Bytes of a registration's title, and those of a link's texts that cost one more deposit. */
const SHORT_TITLE = 64;
const BYTES_PER_DEPOSIT = 500n;

/** Number of digits of its first id that name a link by default. */
const NAME_DIGITS = 16;

/** What remains to be done for the film's link. */
interface LinkPlan {
    /** The end of the film's address. */
    readonly path: string;
    readonly call?: Call;
    readonly deposit: bigint;
    /** Whether it has no viewers yet, so that it can be set before the film has arrived. */
    readonly isNew: boolean;
}

interface Terms {
    readonly copies: number;
    readonly weeks: number;
}

export async function publishRegistered(signer: ExtensionSigner | PolkadotApiSigner, gateways: readonly string[], film: Film, job: Job): Promise<Published> {
    const rpc = new Rpc(job.rpc ? [job.rpc] : gateways, job);
    try {
        const chain = new Chain(rpc, await Runtime.load(rpc), signer);
        if (!(await isRegistered(chain, film))) {
            await askForRoom(gateways, chain.address, film, job.signal);
            await register(chain, film, job);
        }
        const gateway = await deliver(gateways, film, job);

        const { call, path } = await planLink(chain, film, job);
        if (call) {
            job.report({ stage: 'signing' });
            await chain.submit(call);
        }
        return { id: film.id, link: `${gateway}/${path}${film.fragment}` };
    } catch (error) {
        job.signal.throwIfAborted();
        throw error;
    } finally {
        rpc.close();
    }
}

async function isRegistered(chain: Chain, { id }: Film): Promise<boolean> {
    const found = await chain.registration(id);
    if (found?.state.type === 'TakenDown') throw new Error('this film was taken down');
    if (found?.state.type !== 'Active') return false;
    if (!chain.isOwn(found.publisher)) throw new Error(`another account, ${found.publisher}, has registered this film as ${id}`);
    return true;
}

async function register(chain: Chain, film: Film, job: Job): Promise<void> {
    const { copies = 3, weeks = 52 } = job;
    check(Number.isInteger(copies) && copies >= 2 && copies <= 5, 'copies are 2 to 5');
    check(Number.isInteger(weeks) && weeks >= 1 && weeks <= 104, 'weeks are 1 to 104');
    const link = await planLink(chain, film, job);
    await requireConsent(job, await affordablePrice(chain, film, { copies, weeks }, link), film);

    // The chain stores a media type without its parameters.
    const type = film.type.replace(/;.*/, '');
    const values = { id: `0x${film.id}`, bytes: BigInt(film.bytes.size), copies, weeks, media_type: utf8(type), title: shortTitle(film) };
    job.report({ stage: 'signing' });
    try {
        await chain.submit(callOf('Catalogue', 'publish', values), ...(link.isNew && link.call ? [link.call] : []));
    } catch (error) {
        // The call of a page that was reloaded may have been faster.
        if (!(await isRegistered(chain, film))) throw error;
    }
}

/** The price, with all of the week that has begun. Fails if the account has less. */
async function affordablePrice(chain: Chain, film: Film, { copies, weeks }: Terms, link: LinkPlan): Promise<Price> {
    const { price, units } = await chain.summary();
    if (units === 0n) throw new Error('the chain has no storage nodes yet');
    const rent = divideUp(BigInt(film.bytes.size * copies) * price, GIB) * BigInt(weeks + 1);
    const deposit = chain.contentDeposit + link.deposit;
    const text = `up to ${await chain.format(rent)} for ${String(weeks)} weeks, and a deposit of ${await chain.format(deposit)}`;

    const free = await chain.freeBalance();
    if (free < rent + deposit) throw new Error(`${chain.address} has ${await chain.format(free)}, but the film costs ${text}`);
    return { rent, deposit, text };
}

async function planLink(chain: Chain, film: Film, job: Job): Promise<LinkPlan> {
    const [owner = '', given] = parseLink(job.link ?? '').name.split('/');
    check(given === undefined || (owner !== '-' && chain.isOwn(owner)), `the link is not one of ${chain.address}`);
    const name = film.link || film.id.slice(0, NAME_DIGITS);

    if (!chain.hasLinks) {
        check(!film.link, 'the runtime of this chain is too old for links');
        return { path: `${film.fragment ? 'private' : 'watch'}/${film.id}`, deposit: 0n, isNew: false };
    }

    const known = await chain.link(name);
    check(film.fragment || known?.target.title.length !== 0, 'that link is private: give all of it, with its key');

    const target: LinkTarget = {
        content: `0x${film.id}`,
        title: film.title === undefined && known ? known.target.title : utf8(film.title ?? film.stem),
        description: film.description === undefined && known ? known.target.description : utf8(film.description ?? ''),
    };
    const path = `${film.fragment ? 'private' : 'film'}/${chain.address}/${name}`;
    if (known && describe(known.target) === describe(target)) return { path, deposit: 0n, isNew: false };

    const base = chain.contentDeposit;
    const deposit = base + divideUp(base * BigInt(target.title.length + target.description.length), BYTES_PER_DEPOSIT) - (known?.deposit ?? 0n);
    return { path, call: callOf('Catalogue', 'set_link', { name: utf8(name), target }), deposit: deposit > 0n ? deposit : 0n, isNew: !known };
}

function describe({ content, title, description }: LinkTarget): string {
    return [content, toHex(title), toHex(description)].join();
}

/** The title for programs that know no links. */
function shortTitle({ title, stem }: Film): Uint8Array {
    const whole = title ?? stem;
    if (utf8(whole).length <= SHORT_TITLE) return utf8(whole);

    const { read } = new TextEncoder().encodeInto(whole, new Uint8Array(SHORT_TITLE - utf8('…').length));
    return utf8(`${whole.slice(0, read)}…`);
}

function divideUp(dividend: bigint, divisor: bigint): bigint {
    return (dividend + divisor - 1n) / divisor;
}
