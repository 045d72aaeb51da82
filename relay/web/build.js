// Bundles the package: `dist/nsn-video.js` for pages, `dist/sw.js` to copy to the root of a site,
// `dist/publish.js` with its parts, and the command.
import { build } from 'esbuild';
import { gzipSync } from 'node:zlib';
import { readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';

rmSync('dist', { recursive: true, force: true });
const common = { bundle: true, minify: true, target: 'es2022', legalComments: 'none' };
const privateBeside = { name: 'private', setup: ({ onResolve }) => onResolve({ filter: /nsn-private/ }, () => ({ path: './nsn-private.js', external: true })) };
await build({ ...common, entryPoints: ['src/index.ts'], format: 'esm', outfile: 'dist/nsn-video.js', plugins: [privateBeside] });
await build({ ...common, entryPoints: ['src/nsn-private.ts'], format: 'esm', outfile: 'dist/nsn-private.js' });
await build({ ...common, entryPoints: ['src/worker.ts'], format: 'iife', outfile: 'dist/sw.js' });

const withLibraries = { ...common, format: 'esm', splitting: true, metafile: true, outdir: 'dist' };
await build({ ...withLibraries, entryPoints: { publish: 'src/publish/index.ts' }, chunkNames: 'publish-[hash]' });
const { metafile } = await build({ ...withLibraries, entryPoints: { cli: 'src/cli/main.ts' }, chunkNames: 'cli-[hash]', platform: 'node' });

// The command contains all libraries that `publish` does.
const libraries = new Set(Object.keys(metafile.inputs).flatMap((path) => /^.*node_modules\/(@[^/]+\/)?[^/]+/.exec(path)?.[0] ?? []));
const notices = [...libraries].sort().map((folder) => {
    const { name, license } = JSON.parse(readFileSync(`${folder}/package.json`, 'utf8'));
    const texts = readdirSync(folder).filter((file) => /^(licen[cs]e|notice)/i.test(file));
    return [`${name} (${license})`, ...texts.map((file) => readFileSync(`${folder}/${file}`, 'utf8'))].join('\n\n');
});
writeFileSync('dist/LICENSES.txt', notices.join('\n\n'));

const size = ['dist/nsn-video.js', 'dist/sw.js']
    .map((file) => gzipSync(readFileSync(file), { level: 9 }).length)
    .reduce((sum, length) => sum + length);
console.log(`player and service worker: ${size} bytes compressed`);
