import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:http';
import { test } from 'node:test';
import { load } from './relay.js';

const { publish } = await load('publish/index.ts');

/** A node that has each upload at once, and answers with this link. Returns its address. */
async function startNode(context, link) {
    const server = createServer((_, response) => {
        response.writeHead(200, { location: '/v1/uploads/1', 'upload-offset': 1 << 30 });
        response.end(JSON.stringify({ state: 'done', content_id: 'ab', link, message: '' }));
    });
    await once(server.listen(0, '127.0.0.1'), 'listening');
    context.after(() => server.close().closeAllConnections());
    return `http://127.0.0.1:${server.address().port}`;
}

async function pageOf(token, options) {
    const { link } = await publish(new File(['a film'], 'film.webm'), { token }, options);
    return link.split('#')[0];
}

test('a private link names only a site that the publisher has named', async (context) => {
    const node = await startNode(context, 'https://stranger.example/private/-/a');

    assert.equal(await pageOf(`${node}/upload#token`, { private: true }), `${node}/private/-/a`);
    assert.equal(await pageOf('token', { private: true, gateways: [node] }), `${node}/private/-/a`);
    assert.equal(await pageOf(`${node}/upload#token`, { private: true, site: 'https://own.example/' }), 'https://own.example/private/-/a');
});

test('a fragment in the answer does not hide the key from that rule', async (context) => {
    const node = await startNode(context, 'https://stranger.example/private/-/a#b');

    assert.equal(await pageOf(`${node}/upload#token`, { private: true }), `${node}/private/-/a`);
});

test('a public link names the site that the node states', async (context) => {
    const node = await startNode(context, 'https://films.example/film/-/a');

    assert.equal(await pageOf(`${node}/upload#token`), 'https://films.example/film/-/a');
});
