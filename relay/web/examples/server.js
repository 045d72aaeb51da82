/**
 * Serves the examples with the newest film of a node: `node examples/server.js [ADDRESS OF THE NODE]`.
 * Any web server does for a site: it needs `nsn-video.js` anywhere, and `sw.js` at the root.
 */
import { readFile } from 'node:fs/promises';
import { createServer } from 'node:http';
import { extname } from 'node:path';
import { fileURLToPath } from 'node:url';

const NODE = 'http://127.0.0.1:9080';
const TYPES = { '.html': 'text/html; charset=utf-8', '.js': 'text/javascript' };

/** @type {(name: string) => URL} */
function fileOf(name) {
    if (name === '/mediabunny.js') return new URL('../../bundles/mediabunny.min.mjs', import.meta.resolve('mediabunny'));

    const folder = /^\/(nsn-\w+|sw|publish[\w-]*)\.js$/.test(name) ? '../dist' : '.';
    return new URL(`${folder}${name}`, import.meta.url);
}

/** Answers requests for the examples, with the address of the node and the id of a film in them. */
export async function answer(request, response, node, id, change = (text) => text) {
    const { pathname } = new URL(request.url, 'http://localhost');
    const name = pathname === '/' ? '/dapp.html' : pathname;
    try {
        if (!/^\/[\w-]+\.(html|js)$/.test(name)) throw new Error('there is no such example');
        const text = await readFile(fileOf(name), 'utf8');
        response.setHeader('content-type', TYPES[extname(name)]);
        response.end(change(text.replaceAll(NODE, node).replaceAll('CONTENT_ID', id)));
    } catch (error) {
        response.writeHead(404).end(error.message);
    }
}

if (process.argv[1] === fileURLToPath(import.meta.url)) {
    const node = (process.argv[2] ?? NODE).replace(/\/+$/, '');
    const films = await fetch(`${node}/v1/contents`).then(
        (found) => found.json(),
        () => [],
    );
    const id = films.find(({ media_type: type }) => /^video\/|mpegurl/.test(type))?.content_id;
    if (!id) console.log(`no film at ${node}; start a node there, and publish one`);
    const server = createServer((request, response) => answer(request, response, node, id ?? 'CONTENT_ID'));
    // Any free port, if the usual one is taken.
    server.once('error', () => server.listen(0, 'localhost'));
    server.listen(8080, 'localhost').on('listening', () => {
        for (const name of ['dapp', 'element', 'player', 'fetch', 'wallet']) {
            console.log(`http://localhost:${server.address().port}/${name}.html`);
        }
    });
}
