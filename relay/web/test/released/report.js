/** What the checks of scripts/api.sh share. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';

/** The lines of a record, each as its words. */
export const readRecord = (file) => readFileSync(file, 'utf8').trim().split('\n').map((line) => line.split(' '));

/** Prints the breaks among `count` compared things, and makes the process fail if there is one. */
export function report(count, things, breaks) {
    assert.ok(count > 0, `no ${things} were found`);
    const distinct = new Set(breaks);
    for (const line of distinct) console.log(line);

    console.log(`${count} ${things} are compared, with ${distinct.size} breaking changes`);
    if (distinct.size > 0) process.exitCode = 1;
}
