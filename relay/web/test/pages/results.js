/** The arguments and results of benchmarks in browsers. Results have the format of scripts/bench.sh. */
import { parseArgs } from 'node:util';

/**
 * A result of one run. Its target is `atMost` or `atLeast`; a rival's has none.
 * @typedef {{ name?: string, value: number, unit: string, atMost?: number, atLeast?: number, detail?: Record<string, number | number[]> }} Figure
 */

/** Stands for a time that never came, since JSON has no infinity. */
export const NEVER = 999;

/** The middle value, or the higher of two. @type {(values: number[]) => number} */
export const median = (values) => values.toSorted((one, other) => one - other)[values.length >> 1];

/** @type {(message: string) => never} */
function refuse(message) {
    console.error(message);
    process.exit(2);
}

/**
 * Reads `[CASE ...] [--OPTION NUMBER ...]`. A case is selected by the beginning of its name, or by the name of one of its
 * figures; the default is all.
 * @template {Record<string, number>} Options
 * @param {string[]} cases
 * @param {Options} defaults
 * @returns {Options & { selected: string[] }}
 */
export function readArguments(cases, defaults) {
    const options = Object.fromEntries(Object.keys(defaults).map((name) => [name, { type: 'string' }]));
    const { values, positionals } = parseArgs({ options, allowPositionals: true });

    const numbers = { ...defaults };
    for (const [name, text] of Object.entries(values)) {
        if (!/^[1-9]\d*$/.test(text)) refuse(`--${name} takes a positive whole number`);
        numbers[name] = Number(text);
    }

    const selected = positionals.flatMap((wanted) => {
        const found = cases.filter((name) => name.startsWith(wanted) || wanted.startsWith(`${name}.`));
        return found.length > 0 ? found : refuse(`no case begins with ${wanted}; the cases are ${cases.join(' ')}`);
    });
    return { ...numbers, selected: selected.length > 0 ? [...new Set(selected)] : cases };
}

/** Splits items into groups of at most `size`. @type {<T>(items: T[], size: number) => T[][]} */
export const batches = (items, size) => Array.from({ length: Math.ceil(items.length / size) }, (_, at) => items.slice(at * size, (at + 1) * size));

/**
 * Prints the median of a figure's runs. A missed target sets the exit status, unless `NSN_ALLOW_MISSES` is set, as by
 * scripts/bench.sh.
 * @type {(bench: string, runs: Figure[]) => void}
 */
export function report(bench, runs) {
    const [{ unit, atLeast, detail: first = {} }] = runs;
    const values = runs.map(({ value }) => value);
    const value = median(values);
    const target = median(runs.map((run) => run.atLeast ?? run.atMost));
    const better = atLeast === undefined ? 'lower' : 'higher';
    const detail = Object.fromEntries(Object.keys(first).map((key) => [key, median(runs.map((run) => run.detail[key]))]));

    const rounded = (_, it) => (typeof it === 'number' ? Number(it.toFixed(2)) : it);
    console.log(JSON.stringify({ bench, value, unit, better, target, detail: { runs: values, ...detail } }, rounded));
    if (target === undefined || (better === 'lower' ? value <= target : value >= target)) return;

    console.error(`target missed: ${bench}`);
    if (!process.env.NSN_ALLOW_MISSES) process.exitCode = 1;
}

/**
 * Measures `runs` times, and reports each figure as `PREFIX.NAME`. Single runs go to standard error.
 * @type {(prefix: string, runs: number, measure: () => Promise<Figure[]>) => Promise<void>}
 */
export async function repeat(prefix, runs, measure) {
    /** @type {Map<string, Figure[]>} */
    const byName = new Map();
    for (let run = 1; run <= runs; run++) {
        const figures = await measure();
        for (const figure of figures) byName.set(figure.name, [...(byName.get(figure.name) ?? []), figure]);
        if (runs > 1) console.error(`run ${run}: ${figures.map(({ name, value }) => `${name} ${value.toFixed(2)}`).join(', ')}`);
    }

    for (const [name, figures] of byName) report(`${prefix}.${name}`, figures);
}

/** Lets the other cases go on after one has failed, and sets the exit status. @type {(name: string) => (error: Error) => Figure[]} */
export const failed = (name) => (error) => {
    console.error(`FAILED: ${name}: ${error.message}`);
    process.exitCode = 1;
    return [];
};
