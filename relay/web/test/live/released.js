/** What tests with the last release need. `NSN_REPOSITORY` is the checkout with the history, if this file is a copy. */
import { writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { build } from 'esbuild';
import { folder, PROGRAM, run } from '../nodes.js';

export const RELEASE = '622e5927';
const REPOSITORY = process.env.NSN_REPOSITORY ?? join(import.meta.dirname, '../../../..');

/** Builds the element and the service worker of `RELEASE`. @type {() => Promise<import('../pages/sites.js').Scripts>} */
export async function buildReleased() {
    await run('git', '-C', REPOSITORY, 'archive', '-o', join(folder, 'released.tar'), `${RELEASE}:relay/web`);
    await run('tar', 'xf', 'released.tar', 'src', 'package.json', 'tsconfig.json');

    const scripts = { 'nsn-video.js': join(folder, 'nsn-video.js'), 'sw.js': join(folder, 'sw.js') };
    const common = { absWorkingDir: folder, bundle: true, minify: true, target: 'es2022' };
    await build({ ...common, entryPoints: ['src/index.ts'], format: 'esm', outfile: scripts['nsn-video.js'], external: ['./nsn-private.js'] });
    await build({ ...common, entryPoints: ['src/worker.ts'], format: 'iife', outfile: scripts['sw.js'] });
    return scripts;
}

/** A file with the chain of today's nodes. A released program has another chain under the same name. @type {() => Promise<string>} */
export async function specification() {
    await writeFile(join(folder, 'chain.json'), (await run(PROGRAM, 'export-chain-spec', '--chain=dev-fast', '--raw')).stdout);
    return 'chain.json';
}
