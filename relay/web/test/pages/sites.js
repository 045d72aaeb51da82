/** Third-party sites with one player each: `<nsn-video>` or a library for HLS. Each function returns the page's address. */
import { once } from 'node:events';
import { readFile } from 'node:fs/promises';
import { createServer } from 'node:http';
import { fileURLToPath } from 'node:url';

/** @typedef {Record<string, string>} Scripts Paths of files, by their names at the root of the site. */

/** @type {(path: string) => string} */
const inPackage = (path) => fileURLToPath(new URL(`../../${path}`, import.meta.url));

/** For each library its file, and code that plays `url` in `video`. Only hls.js takes `settings`. */
export const LIBRARIES = {
    'hls.js': {
        file: 'hls.js/dist/hls.min.js',
        code: 'const hls = new Hls(settings); hls.loadSource(url); hls.attachMedia(video);',
    },
    'Shaka Player': {
        file: 'shaka-player/dist/shaka-player.compiled.js',
        code: 'shaka.polyfill.installAll(); const player = new shaka.Player(); player.attach(video).then(() => player.load(url));',
    },
    'video.js': {
        file: 'video.js/dist/video.min.js',
        // Its default for subtitles is a script on the internet.
        code: "videojs(video, { 'vtt.js': 'data:,' }).src({ src: url, type: 'application/x-mpegURL' });",
    },
};

/**
 * Serves a page until this process ends. Other scripts come from `dist`.
 * @type {(html: string, scripts: Scripts, headers?: Record<string, string>) => Promise<string>}
 */
async function serve(html, scripts, headers = {}) {
    const site = createServer(async (request, response) => {
        const name = new URL(request.url, 'http://localhost').pathname.slice(1);
        if (name === '') return response.writeHead(200, { 'content-type': 'text/html', ...headers }).end(`<!doctype html><meta charset="utf-8">${html}`);

        // A request for the worker gets here if the browser has not passed it on.
        if (name.includes('/')) return response.writeHead(404).end();

        const script = await readFile(scripts[name] ?? inPackage(`dist/${name}`)).catch(() => undefined);
        response.writeHead(script ? 200 : 404, { 'content-type': 'text/javascript' }).end(script);
    });
    await once(site.listen(0, '127.0.0.1').unref(), 'listening');
    return `http://127.0.0.1:${site.address().port}/`;
}

/** @type {() => Promise<string>} */
export const emptySite = () => serve('', {});

/**
 * A site whose element has these attributes. Its page collects the types and details of the element's events in `events`.
 * @type {(attributes: string, options?: { scripts?: Scripts, headers?: Record<string, string> }) => Promise<string>}
 */
export function siteWith(attributes, { scripts = {}, headers } = {}) {
    const collect = '({ type, detail }) => events.push({ type, ...detail })';
    const listen = ['nsn-relay', 'nsn-verified', 'nsn-error'].map((type) => `addEventListener('${type}', ${collect}, true);`);
    const html = `<script>events = []; ${listen.join('')}</script><script type="module" src="/nsn-video.js"></script>
        <nsn-video ${attributes} controls width="320"></nsn-video>`;
    return serve(html, scripts, headers);
}

/** A site whose element starts by itself. @type {(src: string, relays: string[], scripts?: Scripts) => Promise<string>} */
export const elementSite = (src, relays, scripts) => siteWith(`src="${src}" relays="${relays.join(' ')}" autoplay muted`, { scripts });

/** Such a site whose content security policy forbids media sources. @type {(src: string, relay: string) => Promise<string>} */
export function siteWithoutBlobs(src, relay) {
    const policy = `connect-src 'self' ${relay}; media-src 'self' ${relay}; img-src 'self' ${relay}; worker-src 'self'`;
    return siteWith(`src="${src}" relays="${relay}" autoplay muted`, { headers: { 'content-security-policy': policy } });
}

/** A site on which a library plays a playlist. @type {(name: keyof LIBRARIES, url: string, settings?: object) => Promise<string>} */
export function librarySite(name, url, settings = {}) {
    const { file, code } = LIBRARIES[name];
    const html = `<video id="video" autoplay muted width="320"></video><script src="/library.js"></script>
        <script>const { url, settings } = ${JSON.stringify({ url, settings })}; ${code}</script>`;
    return serve(html, { 'library.js': inPackage(`node_modules/${file}`) });
}
