/**
 * The exports of the modules that the program in `NSN_NODE` serves below `/web/`.
 *
 *   modules.js record SOURCES     prints each path with its exports; SOURCES is the checkout of that program
 *   modules.js compare RECORD...  fails if a recorded path or export is missing
 */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { build } from 'esbuild';
import { startNode, stopAll } from '../nodes.js';
import { readRecord, report } from './report.js';

/** Lets esbuild load modules by their addresses, as a browser does. */
const overHttp = {
    name: 'http',
    setup({ onResolve, onLoad }) {
        onResolve({ filter: /./ }, ({ path, importer }) => ({ path: new URL(path, importer || undefined).href, namespace: 'http' }));
        onLoad({ filter: /./ }, async ({ path }) => {
            const response = await fetch(path);
            const contents = await response.text();
            return response.ok ? { contents } : { errors: [{ text: `${new URL(path).pathname} has status ${response.status}` }] };
        });
    },
};

/** The names that a module exports. Rejects if it, or something that it imports, is missing. */
async function exportsOf(url) {
    const options = { bundle: true, format: 'esm', metafile: true, write: false, logLevel: 'silent' };
    const { metafile } = await build({ ...options, entryPoints: [url], plugins: [overHttp] });
    return Object.values(metafile.outputs)[0].exports;
}

async function record(site, [sources]) {
    const assets = readFileSync(join(sources, 'relay/site/src/assets.rs'), 'utf8');
    const paths = new Set(assets.match(/(?<=")\w[\w/-]*\.js(?=")/g));
    for (const path of [...paths].sort()) console.log([path, ...(await exportsOf(`${site}/web/${path}`))].join(' '));
}

async function compare(site, files) {
    const modules = files.flatMap(readRecord);
    const breaks = [];
    for (const [path, ...names] of modules) {
        try {
            const today = await exportsOf(`${site}/web/${path}`);
            breaks.push(...names.filter((name) => !today.includes(name)).map((name) => `/web/${path} no longer exports ${name}`));
        } catch (error) {
            breaks.push(`/web/${path} cannot be imported: ${error.errors?.[0].text ?? error}`);
        }
    }
    report(new Set(modules.map(([path]) => path)).size, 'released modules', breaks);
}

const [command, ...args] = process.argv.slice(2);
const node = await startNode('node', '--relay');
await { record, compare }[command](node.url, args).finally(stopAll);
