import assert from 'node:assert/strict';
import { test } from 'node:test';
import { load } from './relay.js';

const { asLink, parseLink } = await load('link.ts');

const ACCOUNT = '5FHneW46xGXgs5mUiveU4sbTyGBzmstUspZC92UhjJM694ty';
const ID = 'ab'.repeat(32);
const KEY = 'yqdlZ-tYemfogSmv7Ws5P_';

test('a pasted link names its site, film and key', () => {
    for (const site of ['https://a.example', 'http://[::1]:9080/film']) {
        for (const name of [ID, '-/film', `${ACCOUNT}/talk-2`]) {
            for (const suffix of ['', '.', ').', '&utm_source=x', '?utm_source=x.', '?from=https://b.example/film/-/other', ' \n']) {
                for (const folder of ['film', 'watch', 'embed', 'v1/link']) {
                    assert.deepEqual(asLink(`${site}/${folder}/${name}${suffix}`), { site, name, key: undefined });
                }
                for (const folder of ['private', 'private/embed']) {
                    assert.deepEqual(asLink(`${site}/${folder}/${name}?t=3#k=${KEY}${suffix}`), { site, name, key: KEY });
                    assert.deepEqual(asLink(`${site}/${folder}/${name}%23k=${KEY}${suffix}`), { site, name, key: KEY });
                }
            }
        }
    }
    assert.equal(asLink(`https://a.example/v1/content/${ID}.mp4`).name, ID);
    assert.equal(asLink(`-/talk#t=3&k=${KEY}`).key, KEY);
    assert.equal(asLink(`${ACCOUNT}/talk.`).name, `${ACCOUNT}/talk`);
});

test('ids, channels and other addresses are no links', () => {
    for (const text of ['', ID, `${ID}.mp4`, ACCOUNT, `${ACCOUNT}/${ID}`, 'films/talk', 'https://a.example/talk.mp4']) {
        assert.equal(asLink(text), undefined, text);
    }
});

test('a mistyped name is not shortened to that of another link', () => {
    assert.equal(parseLink('q&a').name, 'q&a');
});
