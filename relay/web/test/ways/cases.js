/**
 * The course of the test: films come in at the first node, which is then restarted, drained, destroyed and restored.
 * Each stage adds cells to the table, and the last test compares them with the manual. main.js runs this file.
 */
import assert from 'node:assert/strict';
import { readFile } from 'node:fs/promises';
import { join } from 'node:path';
import { test } from 'node:test';
import { publish } from '../../dist/publish.js';
import { wallet } from '../publish/network.js';
import { asFile, makeAttachments, makeFilm, makeOrdinaryFiles } from './films.js';
import { dropFiles, watchFiles } from './formats.js';
import { connect, laptop } from './hosts.js';
import { backUp, destroy, emptyCache, first, foundNetwork, invite, keyOf, partner, restart, restore, servers, startWorker, waitForPartners } from './network.js';
import { checkRemoval, denyAtPartner, removeUploads } from './removals.js';
import { at, contentAt, frameOf, get, serves, stateOf, tracesOf } from './requests.js';
import { CHANGE_SECONDS, Column, readTable } from './table.js';
import { watch, withBrowser } from './viewer.js';
import { until } from './waiting.js';
import { FEW_WEEKS, parseFilm } from './ways.js';

const YEAR_IN_WEEKS = 52;
const MODES = Object.entries({ 'without the worker': false, 'with the worker': true });

await connect(servers);
await makeAttachments();
const [printedAddress, files] = await Promise.all([foundNetwork(), withBrowser('chromium', makeOrdinaryFiles)]);
const columns = await Column.all();
const removals = {};

const invitation = await invite('worker');
const waitForWorkerStart = () => until('the upload worker', async () => (await stateOf(invitation)).worker?.is_running);
const worker = startWorker(FEW_WEEKS);
await waitForWorkerStart();

/** @type {(observe: (column: Column) => Promise<void>) => Promise<unknown>} */
const inAllColumns = (observe) => Promise.all(columns.map(observe));

async function publishWithPrintedAddress() {
    const called = await publish(await asFile(await makeFilm()), wallet('dapp'), { gateways: [printedAddress] });
    const command = ['env', `HOME=${laptop.folder}`, process.execPath, join(import.meta.dirname, '../../dist/cli.js'), 'publish'];
    const printed = await laptop.run(...command, await makeFilm(), '--key-file', keyOf('dapp'), '--gateway', printedAddress);

    for (const film of [called, parseFilm(printed)]) await until(film.link, () => serves(partner, film));
}

// These wait for blocks most of the time.
test('films come in', { concurrency: true }, (context) =>
    Promise.all([
        ...columns.map((column) => context.test(`by the way "${column.name}"`, () => column.observeNewFilms())),
        context.test('publish() and its command need only the address that join has printed', publishWithPrintedAddress),
        context.test('the upload page takes ordinary files, and shows conversion and copies', () => withBrowser('chromium', (page) => dropFiles(page, files))),
        ...MODES.map(([mode, register]) =>
            context.test(`a removal ${mode} reaches the partner, and spares the same bytes of others`, async (inner) => {
                removals[mode] = await removeUploads(inner, register);
                await checkRemoval(removals[mode]);
            }),
        ),
    ]));

test('ordinary files play under their first links', (context) => watchFiles(context, first, files));

test('`content get` at the partner takes the link of an upload without the worker', async () => {
    const { link, id } = columns.find(({ name }) => name === 'invitation').film;
    const copy = join(laptop.folder, 'copy.mp4');
    await laptop.nsnNode('content', 'get', at(partner, link), '--output', copy, '--rpc', partner.url);
    assert.ok((await readFile(copy)).equals((await get(contentAt(first, id))).bytes));
});

test('both relays restart', async (context) => {
    await Promise.all([restart(first), restart(partner)]);
    await waitForPartners();

    for (const [mode] of MODES) {
        await context.test(`a removal ${mode} lasts`, () => checkRemoval(removals[mode]));
        await context.test(`the partner's deny list applies to an upload ${mode}`, () => denyAtPartner(removals[mode].uploaded));
    }
});

test('a drained node redirects no private page, and the private uploads play', () =>
    withBrowser('chromium', async (page) => {
        for (const column of columns) await column.observePrivate(page);

        await backUp(first);
        await first.nsnNode('relay', 'drain');
        await inAllColumns((column) => column.observeDrained());

        for (const { link, original } of columns.flatMap((column) => column.privateFilm ?? [])) {
            for (const url of [link, frameOf(link)].flatMap((it) => [at(first, it), at(partner, it)])) assert.equal((await get(url)).status, 200, url);
            if (!original) continue;

            assert.ok((await watch(page, link)).hasPictures, link);
            assert.equal(page.url(), link);
        }
    }));

test('with the first node destroyed, the same paths play at a partner with an empty cache', async (context) => {
    worker.kill('SIGKILL');
    await destroy(first);
    await emptyCache(partner);
    for (const { id } of files) assert.equal((await get(contentAt(partner, id), { headers: { 'cache-control': 'only-if-cached' } })).status, 504);

    await Promise.all([inAllColumns((column) => column.observeLost()), watchFiles(context, partner, files)]);
});

test('the restored node knows its invitations and removals', async () => {
    await restore(first);
    startWorker(YEAR_IN_WEEKS);
    await waitForWorkerStart();
    await inAllColumns(async (column) => {
        await Promise.all([column.observeRestored(), column.observeRenewal()]);
        await column.observeTakedown();
    });

    for (const [mode] of MODES) assert.deepEqual(await tracesOf(first, removals[mode].alone), []);
});

test('the original of a barred upload is served no more', async () => {
    const { original } = columns.find(({ name }) => name === 'invitation with worker').film;
    for (const host of [first, partner]) {
        const isRefused = async () => [404, 451].includes((await get(contentAt(host, original))).status);
        await until(`a refusal of the original by ${host.name}`, isRefused, CHANGE_SECONDS);
    }
});

test('each cell of the table in the manual is what another relay answers, and each "no" has a remedy', async () => {
    const { cells, remedied } = await readTable();
    assert.deepEqual(Object.assign({}, ...columns.map((column) => column.cells)), cells);
    assert.deepEqual(remedied.sort(), Object.keys(cells).filter((name) => ['no', 'only if cached'].includes(cells[name])).sort());
});
