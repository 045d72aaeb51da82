/**
 * Chooses the relay from which a page plays: its own, or one of the partners that the page names. Without
 * partners nothing here has an effect.
 */

/** Milliseconds for an answer of `/health`, and for one of a relay that the page is connected to. */
const TIMEOUT = 2500;
const SHORT_TIMEOUT = 700;

/** Load from which a relay sends new viewers elsewhere, of 255. */
const BUSY = 224;

/** Milliseconds by which the answer of a relay counts as later if it is busy or was left lately. */
const HANDICAP = 500;

/** Milliseconds for which a relay counts as left lately, and for which the nearest one is remembered. */
const LEFT_FOR = 60_000;
const REMEMBERED_FOR = 86_400_000;

/** Milliseconds by which another relay has to be nearer. It also needs half of the round-trip time. */
const MIN_GAIN = 40;

const STORAGE_KEY = 'nsn.relay';

/** The part of an address that names its relay. */
const RELAY = /^https?:.*(?=\/(v1\/(content|live)|channel|watch)\/)/;

const home = new URL('../..', import.meta.url).href.slice(0, -1);
const partners = document.querySelector('meta[name=partners]')?.getAttribute('content')?.split(' ') ?? [];
const all = [home, ...partners];

export const hasPartners = partners.length > 0;

/** When the page has left each relay. @type {Map<string, number>} */
const leftAt = new Map();
let current = recall() ?? home;
let change = new AbortController();
let isMeasured = false;
/** @type {Promise<boolean> | undefined} */
let leaving;

/** @param {number} millis */
const sleep = (millis) => new Promise((resolve) => setTimeout(resolve, millis));

/** The relay that was the nearest one lately, if it is still a partner. */
function recall() {
    try {
        const [relay, time] = localStorage.getItem(STORAGE_KEY)?.split(' ') ?? [];
        return partners.find((it) => it === relay && Date.now() < Number(time) + REMEMBERED_FOR);
    } catch {
        return undefined;
    }
}

/** @param {string} relay @param {boolean} isNearest */
function use(relay, isNearest) {
    current = relay;
    change.abort();
    change = new AbortController();
    try {
        localStorage.setItem(STORAGE_KEY, isNearest ? `${relay} ${Date.now()}` : '');
    } catch {
        // Some browsers give a frame no storage.
    }
}

/** The same address at the current relay. @param {string} address */
export const locate = (address) => (hasPartners ? new URL(address, location.href).href.replace(RELAY, current) : address);

/** Aborted when the relay changes. Requests to a silent one would wait for minutes. */
export const untilChange = () => change.signal;

/** Whether the page plays from its own relay. */
export const isHome = () => current === home;

/** Asks a relay for its state. Fails unless it serves. @param {string} relay */
async function ping(relay, timeout = TIMEOUT) {
    const began = performance.now();
    const answer = await fetch(`${relay}/health`, { cache: 'no-store', signal: AbortSignal.timeout(timeout) });
    if (!answer.ok) throw new Error(`${relay} does not serve`);
    return { rtt: performance.now() - began, isBusy: Number(answer.headers.get('nsn-load')) >= BUSY };
}

/** Whether the current relay serves. */
export const isServing = () => ping(current, SHORT_TIMEOUT).then(Boolean, () => false);

/** Whether the current relay withholds what is at `address`. Then no partner is asked. @param {string} address */
async function isWithheld(address) {
    const signal = AbortSignal.timeout(SHORT_TIMEOUT);
    const answer = await fetch(locate(address), { method: 'HEAD', cache: 'no-store', signal }).catch(() => undefined);
    return answer?.status === 451;
}

/**
 * Changes to the relay that answers first. All are asked at once, so dead ones cost no time. The present one
 * comes last: it may have redirected to a relay that has failed. Resolves with whether any serves.
 * @param {string} [address] What the page plays, unless the relay is known not to serve.
 */
export function leave(address) {
    const candidate = async (/** @type {string} */ relay) => {
        const { isBusy } = await ping(relay);
        const wasLeft = performance.now() < (leftAt.get(relay) ?? -Infinity) + LEFT_FOR;
        await sleep(HANDICAP * [isBusy, wasLeft, relay === current].filter(Boolean).length);
        return relay;
    };
    const search = async () => {
        if (!hasPartners) return false;
        leftAt.set(current, performance.now());
        const found = Promise.any(all.map(candidate)).catch(() => undefined);
        const next = address && (await isWithheld(address)) ? undefined : await found;
        if (next) use(next, false);
        return next !== undefined;
    };
    return (leaving ??= search().finally(() => (leaving = undefined)));
}

/** The round-trip time to a relay on an open connection. @param {string} relay */
async function measure(relay) {
    const first = await ping(relay);
    const { rtt, isBusy } = await ping(relay);
    // The film's data delays the answers of its relay, but has not delayed the page.
    const [page] = /** @type {PerformanceNavigationTiming[]} */ (performance.getEntriesByType('navigation'));
    const earlier = relay === home && page ? [page.responseStart - page.requestStart, page.secureConnectionStart - page.connectStart] : [];
    return { relay, isBusy, rtt: Math.min(first.rtt, rtt, ...earlier.filter((it) => it > 0)) };
}

/** Changes to a much nearer relay, once for each page. Resolves with whether it has. */
export async function approach() {
    if (!hasPartners || isMeasured) return false;
    isMeasured = true;

    const from = current;
    const isFree = async (/** @type {string} */ relay) => {
        const measured = await measure(relay);
        if (measured.isBusy) throw new Error(`${relay} is busy`);
        return measured;
    };
    try {
        const [present, nearest] = await Promise.all([measure(from), Promise.any(all.filter((it) => it !== from).map(isFree))]);
        const isNearer = current === from && nearest.rtt <= Math.min(present.rtt / 2, present.rtt - MIN_GAIN);
        if (isNearer) use(nearest.relay, true);
        return isNearer;
    } catch {
        return false;
    }
}
