/**
 * Benchmark `web.verifier_mb_s`: how fast browsers verify on one core. Prints a line of JSON for each browser
 * in `NSN_BROWSERS`.
 */
import { once } from 'node:events';
import { mkdtemp, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { report } from '../pages/results.js';
import { browsers, open } from './launch.js';
import { startSite } from './site.js';

const TARGETS = { chromium: 250, firefox: 150, webkit: 150 };

const folder = await mkdtemp(join(tmpdir(), 'nsn-web.'));
const site = await startSite([{ page: 'fetch', step: 'speed', relays: [] }], '');
for (const name of browsers()) {
    const close = await open(name, site.url, folder);
    try {
        const [{ rates, failed }] = await once(site.reports, '0', { signal: AbortSignal.timeout(60_000) });
        if (failed) throw new Error(`${name}: ${failed}`);
        report(`web.verifier_mb_s.${name}`, rates.map((value) => ({ value, unit: 'MB/s', atLeast: TARGETS[name] })));
    } finally {
        close();
    }
}
site.kill();
await rm(folder, { recursive: true, force: true, maxRetries: 5 });
