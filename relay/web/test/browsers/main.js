/**
 * Real browsers play the examples: `npm run test:browsers`.
 *
 * `NSN_BROWSERS` names them, see `launch.js`. With `NSN_NODE`, the path of an nsn-node, the films come from a real
 * node, which has published them with its command, else from relays of the tests. Needs ffmpeg.
 */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { readFile } from 'node:fs/promises';
import { after, test } from 'node:test';
import { folder, PROGRAM, startNode } from '../nodes.js';
import { publish, startRelay } from '../relay.js';
import { makeCases } from './cases.js';
import { browsers, open } from './launch.js';
import { makeFilm, makeLadder, makeParts } from './media.js';
import { startSite } from './site.js';

const running = [];
after(() => {
    for (const one of running) one.kill();
});

/** Keeps something that is ended after the tests. */
async function keep(started) {
    running.push(await started);
    return started;
}

const file = await makeFilm(folder);
const bytes = await readFile(file);
const film = publish(bytes, 'video/mp4');
const relay = (faults) => keep(startRelay([film], faults));

/** The relay of the film, and a playlist with the relay that has it. */
async function publishAll() {
    if (!PROGRAM) {
        const ladder = await makeLadder(folder);
        return [await relay(), { id: ladder.at(-1).id, relay: await keep(startRelay(ladder)) }];
    }
    const node = await keep(startNode('node', '--dev --super-node'));
    assert.equal(await node.publish(file), film.id);
    return [node, { id: await node.publish(...(await makeParts(folder))), relay: node, hasParts: true }];
}

const [node, playlist] = await publishAll();

for (const name of browsers()) {
    test(name, async (context) => {
        const cases = await makeCases(bytes, node, relay, playlist);
        const { url, reports } = await keep(startSite(cases, film.id));
        const close = await open(name, url, folder);
        try {
            for (const [n, { name, check, relays }] of cases.entries()) {
                // Without a report, the browser does not get to the next page.
                const [report] = await once(reports, String(n), { signal: AbortSignal.timeout(60_000) });
                await context.test(name, () => {
                    assert.equal(report.failed, undefined, JSON.stringify(report, undefined, 1));
                    check(report, relays);
                });
            }
        } finally {
            await close();
        }
    });
}
