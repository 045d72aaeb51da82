/** Removed uploads, the same bytes of other people, and the deny list. `register` says whether the upload worker takes part. */
import assert from 'node:assert/strict';
import { makeFilm } from './films.js';
import { first, invite, partner, signed } from './network.js';
import { at, contentAt, frameOf, get, removeUpload, serves, tracesOf, upload } from './requests.js';
import { becomes, secondsSince, until } from './waiting.js';
import { parseFilm } from './ways.js';

/** Seconds within which partners drop a removed film. */
export const REMOVAL_SECONDS = 300;

/**
 * Removes three uploads that the partner has served: one whose bytes nobody else has, one that another invitation has
 * uploaded too, and one that another account has registered.
 * @param {import('node:test').TestContext} context
 * @param {boolean} register
 */
export async function removeUploads(context, register) {
    const own = await invite(`own-${register}`);
    const other = await invite(`other-${register}`);
    const uploadedFile = await makeFilm();
    const registeredFile = await makeFilm();
    const [alone, ...shared] = await Promise.all([await makeFilm(), uploadedFile, registeredFile].map((path) => upload(own, path, { register })));
    const [uploaded, registered] = await Promise.all([
        upload(other, uploadedFile, { register }),
        signed('stranger', partner, 'content', 'publish', registeredFile).then(parseFilm),
    ]);
    assert.deepEqual([uploaded.original, registered.id], shared.map(({ original }) => original));

    for (const film of [alone, ...shared, uploaded, registered]) {
        await until(`${film.link} at both relays`, async () => (await serves(partner, film)) && serves(first, film));
    }
    assert.equal((await get(contentAt(partner, alone.original))).status, 200);

    for (const film of shared) assert.ok(await removeUpload(own, film), `no notice that the bytes of ${film.link} stay available`);
    assert.equal(await removeUpload(own, alone), null);
    const removedAt = performance.now();
    assert.deepEqual(await tracesOf(first, alone), []);

    const removal = { alone, shared, uploaded, registered };
    await becomes(async () => (await remainsAt(partner, removal)).length === 0, REMOVAL_SECONDS - secondsSince(removedAt));
    context.diagnostic(`waited ${secondsSince(removedAt)} s for the partner to drop the films`);
    return removal;
}

/** What a node still has of the removed uploads. Of those with shared bytes, only the links must go. */
async function remainsAt(host, { alone, shared }) {
    const links = await Promise.all(shared.map(({ link }) => get(at(host, link))));
    const open = links.filter(({ status }) => status !== 404).map(({ status, url }) => `${status} ${url}`);
    return [...open, ...(await tracesOf(host, alone))];
}

/** @param {Awaited<ReturnType<typeof removeUploads>>} removal */
export async function checkRemoval(removal) {
    for (const host of [first, partner]) {
        assert.deepEqual(await remainsAt(host, removal), []);
        assert.ok(await serves(host, removal.uploaded), `${host.name} has lost the other invitation's upload`);
        assert.ok(await serves(host, removal.registered), `${host.name} has lost the other account's film`);
    }
}

/** @param {import('./requests.js').Film} film An upload that the partner serves. */
export async function denyAtPartner(film) {
    await partner.nsnNode('relay', 'deny', at(partner, film.link));
    const name = film.link.split('/').at(-1);

    for (const url of [film.link, frameOf(film.link), `${partner.url}/film/-/${name}`, `${partner.url}/v1/link/-/${name}`, contentAt(partner, film.id)]) {
        assert.equal((await get(at(partner, url))).status, 451, url);
    }
    assert.ok(await serves(first, film));
}
