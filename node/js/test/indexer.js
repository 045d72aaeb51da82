/**
 * Checks the indexer of docs/indexing.md at a real node: `NSN_NODE=PATH node --test test/indexer.js`.
 * The tests share one chain, and each builds on those before it.
 */
import assert from 'node:assert/strict';
import { readFile, writeFile } from 'node:fs/promises';
import { after, before, describe, test } from 'node:test';
import { options } from '@nsn/types/polkadot';
import { ApiPromise, Keyring, WsProvider } from '@polkadot/api';
import { compactStripLength, hexToU8a } from '@polkadot/util';
import { cryptoWaitReady } from '@polkadot/util-crypto';
import { folder } from './nodes.js';
import { Recipe, readCommands } from './recipe.js';

/** First byte of a bare extrinsic of version 4. */
const BARE_V4 = 0x04;

const FIRST = '11'.repeat(32);
const SECOND = '22'.repeat(32);
const THIRD = '33'.repeat(32);
const UNREGISTERED = '44'.repeat(32);

await cryptoWaitReady();
const keyring = new Keyring({ type: 'sr25519' });
const alice = keyring.addFromUri('//Alice');
const bob = keyring.addFromUri('//Bob');
const dave = keyring.addFromUri('//Dave');

const recipe = new Recipe(folder);
let api;

const publish = (id) => api.tx.catalogue.publish(`0x${id}`, 1000, 2, 4, 'video/mp4', 'Grüße');
const setLink = (name, id) => api.tx.catalogue.setLink(name, id && { content: `0x${id}`, title: 'Titel', description: 'ä\nb' });
const asRoot = (call) => api.tx.sudo.sudo(call);
const readNumber = async (id) => (await api.query.catalogue.numberOf(`0x${id}`)).unwrap().toNumber();
const findFilms = (index, id) => Object.values(index.films).filter((film) => film.id === id);
const findLink = (index, name) => index.links[`${alice.address}/${name}`];

/** Sends calls as one `batchAll` of Alice, and waits for finality. Returns the block's height and state, and the outcome. */
async function send(...calls) {
    const { status, dispatchError, txIndex } = await new Promise((resolve, reject) => {
        const follow = (result) => result.status.isFinalized && resolve(result);
        api.tx.utility.batchAll(calls).signAndSend(alice, { nonce: -1 }, follow).catch(reject);
    });

    const state = await api.at(status.asFinalized);
    const height = (await state.query.system.number()).toNumber();
    const records = (await state.query.system.events()).filter(({ event }) => event.section === 'catalogue');
    const error = dispatchError && api.registry.findMetaError(dispatchError.asModule).name;
    return { height, state, records, error, txIndex };
}

/** Like `send` for calls that must succeed. Also returns the index that includes them. */
async function apply(...calls) {
    const sent = await send(...calls);
    assert.equal(sent.error, undefined);

    return { ...sent, index: await recipe.waitForBlock(sent.height) };
}

/** Returns the first audit report up to block `last`, in bytes without the length. */
async function findReport(last) {
    for (let height = 1; height <= last; height++) {
        const hash = await recipe.node.call('chain_getBlockHash', height);
        const { block } = await recipe.node.call('chain_getBlock', hash);

        const report = block.extrinsics.find((hex) => api.tx.audits.report.is(api.createType('Extrinsic', hex).method));
        if (report) return compactStripLength(hexToU8a(report))[1];
    }

    assert.fail(`no audit report up to block ${last}`);
}

/** Starts the indexer with `text` as its file, and expects it to exit with `message`. */
async function assertRefused(text, message) {
    await recipe.killIndexer();
    await writeFile(recipe.file, text);

    recipe.startIndexer();
    const [status] = await recipe.exit;

    assert.equal(status, 1);
    assert.match(recipe.log, message);
    assert.equal(await readFile(recipe.file, 'utf8'), text);
}

describe('the indexer of docs/indexing.md', { timeout: 600_000 }, () => {
    before(async () => {
        await recipe.start();
        api = await ApiPromise.create({ provider: new WsProvider(recipe.node.ws), ...options });

        await recipe.run('Publish a film');
        await recipe.run('Build the indexer');
        recipe.startIndexer();
    });

    after(async () => {
        await api?.disconnect();
        await recipe.stop();
    });

    test('a block with an audit report does not stop it', async () => {
        const { head } = await recipe.waitFor('an audit of Bob', ({ scores }) => scores[bob.address]?.seeder);

        const report = await findReport(head.height);
        assert.equal(report[0], BARE_V4);
    });

    test('queries print what the page shows', async () => {
        await recipe.waitForBlock((await api.query.system.number()).toNumber());

        const shown = readCommands('Query the index').match(/(?<=^# prints: ).*/gm);
        assert.equal(await recipe.run('Query the index', recipe.project), `${shown.join('\n')}\n`);
    });

    test('a published film has its fields and the time of its block', async () => {
        const { index, state, records } = await apply(publish(FIRST), publish(SECOND), publish(THIRD));

        assert.deepEqual(index.films[await readNumber(FIRST)], {
            id: FIRST,
            state: 'published',
            title: 'Grüße',
            publisher: alice.address,
            mediaType: 'video/mp4',
            bytes: 1000,
            copies: 2,
            publishedAt: new Date((await state.query.timestamp.now()).toNumber()).toISOString(),
            ends: records[0].event.data.ends.toNumber(),
        });
    });

    test('a renewal and more copies change the film', async () => {
        const number = await readNumber(FIRST);
        const old = (await recipe.readIndex()).films[number];

        const { index, records } = await apply(api.tx.catalogue.renew(number, 2), api.tx.catalogue.raiseCopies(number, 3));

        const ends = records[0].event.data.ends.toNumber();
        assert.ok(ends > old.ends);
        assert.deepEqual(index.films[number], { ...old, ends, copies: 3 });
    });

    test('a new link is indexed from the end of its block', async () => {
        const { index, records, txIndex } = await apply(setLink('moved', FIRST), setLink('deleted', THIRD));

        assert.deepEqual(findLink(index, 'moved'), { id: FIRST, title: 'Titel', description: 'ä\nb' });
        assert.equal(findLink(index, 'deleted').id, THIRD);
        assert.ok(records[0].phase.isFinalization);
        assert.equal(records[0].event.data.extrinsic.unwrap().toNumber(), txIndex);
    });

    test('a moved link has its new film, and a deleted one is removed', async () => {
        const { index } = await apply(setLink('moved', SECOND), setLink('deleted', null));

        assert.equal(findLink(index, 'moved').id, SECOND);
        assert.equal(findLink(index, 'deleted'), undefined);
        assert.equal(Object.keys(index.links).length, (await api.query.catalogue.links.entries()).length);
    });

    test('a failed batchAll leaves no event and no link', async () => {
        const { height, records, error } = await send(setLink('undone', THIRD), setLink('missing', null));

        assert.equal(error, 'NoLink');
        assert.equal(records.length, 0);
        assert.equal(findLink(await recipe.waitForBlock(height), 'undone'), undefined);
    });

    test('retiring and taking down change only the state', async () => {
        const old = await recipe.readIndex();
        const retire = api.tx.catalogue.retire(await readNumber(FIRST));

        const { index } = await apply(retire, asRoot(api.tx.catalogue.takeDown(`0x${SECOND}`)));

        assert.deepEqual(findFilms(index, FIRST), [{ ...findFilms(old, FIRST)[0], state: 'retired' }]);
        assert.deepEqual(findFilms(index, SECOND), [{ ...findFilms(old, SECOND)[0], state: 'takenDown' }]);
    });

    test('a barred id is indexed without a publication', async () => {
        const { index, records } = await apply(asRoot(api.tx.catalogue.bar(`0x${UNREGISTERED}`)));

        assert.deepEqual(Array.from(records, ({ event }) => event.method), ['ContentTakenDown']);
        assert.deepEqual(findFilms(index, UNREGISTERED), [{ id: UNREGISTERED, state: 'takenDown' }]);
    });

    test('a released film is retired, and can be published again', async () => {
        const release = (id) => asRoot(api.tx.catalogue.release(`0x${id}`));

        const { index } = await apply(release(SECOND), release(UNREGISTERED), publish(SECOND));

        assert.deepEqual(findFilms(index, SECOND).map(({ state }) => state), ['retired', 'published']);
        assert.deepEqual(findFilms(index, UNREGISTERED), [{ id: UNREGISTERED, state: 'retired' }]);
    });

    test('after a crash it resumes, and adds the score that it missed', async () => {
        await recipe.killIndexer();
        const old = await recipe.readIndex();
        const { height } = await send(asRoot(api.tx.reputation.record([[dave.address, 'AuditFailed', 1]])));

        recipe.startIndexer();
        const index = await recipe.waitForBlock(height);

        assert.match(recipe.log, new RegExp(`processing blocks from ${old.head.height + 1}\\b`));
        assert.deepEqual(index.scores[dave.address], { seeder: { score: 450, cause: 'Governance', block: height } });
        assert.deepEqual(index.films, old.films);
        assert.deepEqual(index.links, old.links);
    });

    test('after a restart without a new finalised block it waits for one', async () => {
        const { node } = recipe;
        await api.disconnect();
        node.args.push('--no-grandpa');
        await node.restart();

        const finalised = await node.call('chain_getFinalizedHead');
        const { head } = await recipe.waitFor('the last finalised block', (index) => index.head.hash === finalised);

        await recipe.killIndexer();
        recipe.startIndexer();
        await recipe.waitFor('the message', () => recipe.log.includes(`waiting for a finalised block after ${head.height}`));

        node.args.pop();
        await node.restart();
        await recipe.waitForBlock(head.height + 1);
    });

    test('the index of another chain is refused and kept', async () => {
        const index = { ...(await recipe.readIndex()), head: { height: 1, hash: `0x${FIRST}` } };
        await assertRefused(JSON.stringify(index), /lacks the indexed block 1;/);
    });

    test('a damaged index is refused and kept', async () => {
        await assertRefused('{"head":', /cannot read the index index.json;/);
    });
});
