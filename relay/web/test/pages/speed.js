/**
 * Benchmark `web.watch_page`: time from opening a page until Chromium has the first picture. The watch page of the
 * node in `NSN_NODE` is compared with nginx and a plain `<video>` of the same file. Prints a line of JSON.
 */
/* global addEventListener, window */
import { spawn } from 'node:child_process';
import { mkdtemp, rm, writeFile } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { ffmpeg, makeFilm } from '../browsers/media.js';
import { freePorts, startNode } from '../browsers/node.js';
import { control, until } from './remote.js';

const LOADS = 40;

const folder = await mkdtemp(join(tmpdir(), 'nsn-pages.'));
const [port] = await freePorts(1);
const temporary = ['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi'].map((name) => `${name}_temp_path ${folder};`);
const server = `server { listen 127.0.0.1:${port}; root ${folder}; types { text/html html; video/mp4 mp4; } }`;
const http = `http { ${temporary.join('')} access_log off; log_not_found off; sendfile on; ${server} }`;
await writeFile(join(folder, 'nginx.conf'), `daemon off; master_process off; pid ${folder}/pid; events {} ${http}`);
await writeFile(join(folder, 'index.html'), '<!doctype html><video src="film.mp4" preload="auto" controls></video>');
const env = { PATH: `${process.env.PATH}:/usr/sbin` };
const nginx = spawn('nginx', ['-e', 'stderr', '-c', join(folder, 'nginx.conf')], { env, stdio: 'inherit' });
const node = await startNode(process.env.NSN_NODE, folder);
const browser = await control('chromium', folder);

/** Milliseconds until the page is painted and has the picture. The browser's process is warm, its cache off. */
async function load(url) {
    await browser.goto(new URL('/none', url).href);
    await browser.goto(url);
    const read = () => window.loaded && Math.max(window.loaded, performance.getEntriesByType('paint')[0]?.startTime);
    await new Promise((resolve) => setTimeout(resolve, 500));
    return until('the first picture', () => browser.run(read));
}

try {
    const film = await makeFilm(folder);
    await ffmpeg(folder, '-i', film, '-vf', 'scale=160:90', '-preset', 'ultrafast', '-g', '50', '-an', 'small.mp4');
    await browser.page.setCacheEnabled(false);
    await browser.page.evaluateOnNewDocument(() => addEventListener('loadeddata', () => (window.loaded ??= performance.now()), true));
    const pages = {
        nginx: `http://127.0.0.1:${port}/`,
        'watch page': `${node.url}/watch/${await node.publish(film)}`,
        'watch page, two qualities': `${node.url}/watch/${await node.publish(film, '--quality', join(folder, 'small.mp4'))}`,
    };
    const times = Object.values(pages).map(() => []);
    for (let round = 0; round < LOADS; round++) {
        for (const [at, url] of Object.values(pages).entries()) times[at].push(await load(url));
    }
    const medians = times.map((all) => Math.round(all.toSorted((one, other) => one - other)[LOADS / 2]));
    const [plain, ...ours] = medians;
    const ratio = (ms) => Number((ms / plain).toFixed(2));
    const result = { bench: 'web.watch_page', value: ratio(Math.max(...ours)), unit: 'x nginx', better: 'lower' };
    const detail = Object.fromEntries(Object.keys(pages).map((name, at) => [`${name}, ms`, medians[at]]));
    console.log(JSON.stringify({ ...result, target: ratio(Math.max(plain * 1.1, plain + 50)), detail }));
} finally {
    await browser.close();
    node.kill();
    nginx.kill();
    await rm(folder, { recursive: true, force: true, maxRetries: 5 });
}
