/** Compares the entry points, commands, exports and types of two built versions of an npm package: `packages.js RELEASED TODAY`. */
import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { report } from './report.js';
import { compareTypes } from './types.js';

/** The entry points and commands whose files exist, and the declarations of those that have some. */
function readPackage(folder) {
    const { name, exports, bin = {} } = JSON.parse(readFileSync(join(folder, 'package.json'), 'utf8'));
    const exists = (file) => existsSync(join(folder, file));
    const offered = Object.keys(bin).filter((command) => exists(bin[command])).map((command) => `the command ${command}`);

    const entries = {};
    for (const [path, target] of Object.entries(exports)) {
        const entry = join(name, path);
        const file = target.default ?? target.types ?? target;
        const declarations = target.types ?? file.replace(/\.\w+$/, '.d.ts');
        if (exists(file)) offered.push(entry);
        if (exists(declarations)) entries[entry] = join(folder, declarations);
    }
    return { name, folder, offered, entries };
}

const [released, today] = process.argv.slice(2).map(readPackage);
const gone = released.offered.filter((name) => !today.offered.includes(name));
const { count, breaks } = compareTypes(released, today);
report(count, `exports of ${released.name}`, [...gone.map((name) => `${name} is gone`), ...breaks]);
