/** The examples as a site for tests: `driver.js` runs in the pages, and reports here. */
import { EventEmitter } from 'node:events';
import { readFile } from 'node:fs/promises';
import { createServer } from 'node:http';
import { build } from 'esbuild';
import { answer } from '../../examples/server.js';

const DRIVER = '<script type="module" src="/driver.js"></script></body>';

/** Serves the cases for the film `id`. `reports` emits the result of each under its number. */
export async function startSite(cases, id) {
    const reports = new EventEmitter();
    const entryPoints = [new URL('../../src/blake3.ts', import.meta.url).pathname];
    const { outputFiles } = await build({ entryPoints, format: 'esm', write: false });
    const files = {
        '/blake3.js': outputFiles[0].text,
        '/driver.js': await readFile(new URL('driver.js', import.meta.url), 'utf8'),
        '/hls.js': await readFile(new URL(import.meta.resolve('hls.js')), 'utf8'),
    };
    const address = (n) => (cases[n] ? `/${cases[n].page}.html?test=${cases[n].step}&case=${n}` : '');
    const server = createServer(async (request, response) => {
        const { pathname, searchParams } = new URL(request.url, 'http://localhost');
        const n = Number(new URL(request.headers.referer ?? 'http://localhost').searchParams.get('case'));
        const { relays, lose, attributes = '', content = id } = cases[Number(searchParams.get('case') ?? n)];
        if (request.method === 'POST') {
            let body = '';
            for await (const part of request) body += part;
            if (pathname === '/lose') lose(relays.find(({ url }) => url === body));
            else reports.emit(String(n), JSON.parse(body));
            response.end(pathname === '/lose' ? '' : address(n + 1));
        } else if (files[pathname]) {
            response.setHeader('content-type', 'text/javascript').end(files[pathname]);
        } else {
            const urls = relays.map(({ url }) => url).join(' ');
            await answer(request, response, urls, content, (text) => {
                const page = text.replace('<nsn-video ', `<nsn-video ${attributes} `);
                return searchParams.has('test') ? page.replace('</body>', DRIVER) : page;
            });
        }
    });
    await new Promise((resolve) => server.listen(0, 'localhost', resolve));
    return {
        url: `http://localhost:${server.address().port}${address(0)}`,
        reports,
        kill() {
            server.close();
            server.closeAllConnections();
        },
    };
}
