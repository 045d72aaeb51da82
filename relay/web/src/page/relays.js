/** The relays of a page: its own, and the partners that it names. */

import { Relays } from '../relays/relays.js';

/** Milliseconds for which the nearest relay is remembered. */
const REMEMBERED_FOR = 86_400_000;

const STORAGE_KEY = 'nsn.relay';

/** The part of an address that names its relay. */
const RELAY = /^https?:.*(?=\/(v1\/(content|live)|channel|watch)\/)/;

const partners = document.querySelector('meta[name=partners]')?.getAttribute('content')?.split(' ') ?? [];

export const relays = new Relays();
const { pool } = relays;
const [home] = pool.add([new URL('../..', import.meta.url).href, ...partners]);
relays.arePartners = true;
pool.current = recall() ?? home;

/** The relay that was chosen last. */
let chosen = pool.current;
let isMeasured = false;

relays.addEventListener('change', () => {
    chosen = pool.current;
    const isNearest = pool.relays.every(({ failures }) => failures === 0) && chosen?.rtt !== Infinity;
    try {
        localStorage.setItem(STORAGE_KEY, isNearest ? `${chosen?.url} ${Date.now()}` : '');
    } catch {
        // Some browsers give a frame no storage.
    }
});

/** The relay that was the nearest one lately, if it is still a partner. @type {() => import('../relays/pool.js').Relay | undefined} */
function recall() {
    if (!relays.hasSeveral) return undefined;
    try {
        const [url, time] = localStorage.getItem(STORAGE_KEY)?.split(' ') ?? [];
        return pool.relays.find((relay) => relay.url === url && Date.now() < Number(time) + REMEMBERED_FOR);
    } catch {
        return undefined;
    }
}

/** The same address at the relay in use. @type {(address: string) => string} */
export const locate = (address) => (relays.hasSeveral && chosen ? new URL(address, location.href).href.replace(RELAY, chosen.url) : address);

/** Whether the page plays from its own relay. @type {() => boolean} */
export const isHome = () => chosen === home;

/** Changes to a much nearer relay, once for each page. @type {() => Promise<void>} */
export async function approach() {
    if (!home || !relays.hasSeveral || isMeasured) return;
    isMeasured = true;

    // The film's data delays the answers of its relay, but has not delayed the page.
    const [page] = /** @type {PerformanceNavigationTiming[]} */ (performance.getEntriesByType('navigation'));
    const earlier = page ? [page.responseStart - page.requestStart, page.secureConnectionStart - page.connectStart] : [];
    if (home.failures === 0) home.rtt = Math.min(...earlier.filter((time) => time > 0));
    await relays.approach();
}
