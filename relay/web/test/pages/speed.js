/**
 * Benchmark `web.watch_page`: time from opening a page until Chromium has the first picture. The watch page of the
 * node in `NSN_NODE` is compared with nginx and a plain `<video>` of the same file. It fails if the page is
 * slower by more than its allowance. A run takes a minute.
 *
 *     node speed.js [one_quality] [qualities] [--loads OF_A_RUN] [--runs N]
 */
/* global addEventListener, window */
import { writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { ffmpeg, makeFilm } from '../browsers/media.js';
import { folder, freePorts, start, startNode, stopAll, until } from '../nodes.js';
import { control } from './remote.js';
import { median, readArguments, repeat } from './results.js';

/** For each case, the options of `content publish`, and the longest time by that of nginx, in ms. */
const CASES = {
    one_quality: { options: [], longest: (nginx) => Math.max(1.1 * nginx, nginx + 50) },
    qualities: { options: ['--quality', 'small.mp4'], longest: (nginx) => nginx + 100 },
};

const { selected, loads, runs } = readArguments(Object.keys(CASES), { loads: 15, runs: 3 });

const [port] = await freePorts(1);
const temporary = ['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi'].map((name) => `${name}_temp_path ${folder};`);
const server = `server { listen 127.0.0.1:${port}; root ${folder}; types { text/html html; video/mp4 mp4; } }`;
const http = `http { ${temporary.join('')} access_log off; log_not_found off; sendfile on; ${server} }`;
await writeFile(join(folder, 'nginx.conf'), `daemon off; master_process off; pid ${folder}/pid; events {} ${http}`);
await writeFile(join(folder, 'index.html'), '<!doctype html><video src="film.mp4" preload="auto" controls></video>');
const env = { PATH: `${process.env.PATH}:/usr/sbin` };
start('nginx', 'nginx', ['-e', 'stderr', '-c', join(folder, 'nginx.conf')], { env });
const node = await startNode('node', '--dev --super-node');
const browser = await control('chromium', folder);

/** Milliseconds until the page is painted and has the picture. The browser's process is warm, its cache off. */
async function load(url) {
    await browser.goto(new URL('/none', url).href);
    await browser.goto(url);
    const read = () => window.loaded && Math.max(window.loaded, performance.getEntriesByType('paint')[0]?.startTime);
    await new Promise((resolve) => setTimeout(resolve, 500));
    return until('the first picture', () => browser.run(read));
}

/** Loads the pages in turn. @type {(pages: Record<string, string>) => Promise<import('./results.js').Figure[]>} */
async function measure(pages) {
    const times = {};
    for (let round = 0; round < loads; round++) {
        for (const [name, url] of Object.entries(pages)) (times[name] ??= []).push(await load(url));
    }

    const nginx = median(times.nginx);
    return selected.map((name) => {
        const page = median(times[name]);
        const detail = { 'nginx, ms': nginx, 'more than nginx, ms': page - nginx };
        return { name, value: page / nginx, unit: 'x nginx', atMost: CASES[name].longest(nginx) / nginx, detail };
    });
}

try {
    const film = await makeFilm(folder);
    await ffmpeg(folder, '-i', film, '-vf', 'scale=160:90', '-preset', 'ultrafast', '-g', '50', '-an', 'small.mp4');
    await browser.page.setCacheEnabled(false);
    await browser.page.evaluateOnNewDocument(() => addEventListener('loadeddata', () => (window.loaded ??= performance.now()), true));

    const pages = { nginx: `http://127.0.0.1:${port}/` };
    for (const name of selected) pages[name] = `${node.url}/watch/${await node.publish(film, ...CASES[name].options)}`;
    await repeat('web.watch_page', runs, () => measure(pages));
} finally {
    await browser.close();
    stopAll();
}
