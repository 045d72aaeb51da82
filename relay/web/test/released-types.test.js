/** Which changes of a package's declarations `scripts/api.sh npm` lets pass. */
import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { compareTypes } from './released/types.js';

const PASSING = {
    furtherForm: ['function f(...all: [a: string]): void', 'function f(...all: [a: string] | [a: string, b: number]): void'],
    field: ['interface A { a: string }', 'interface A { a: string; b: number }'],
    variant: ["type A = 'a' | 'b'", "type A = 'a' | 'b' | 'c'"],
    option: ['function f(o: { a: string }): void', 'function f(o: { a?: string; b?: number }, more?: number): void'],
    accessors: ['class A { private p; a: string }', 'class A { private q; get a(): string; set a(value: string) }'],
    recursion: ['interface A { next?: A }', 'interface A { next?: A }'],
};

const BREAKING = {
    export: ['const a: string', 'const b: string'],
    getter: ['class A { a: string }', 'class A { get a(): string }'],
    nested: ['function f(): Promise<{ a: string }[]>', 'function f(): Promise<{ a: number }[]>'],
    nullable: ['interface A { a: string }', 'interface A { a: string | null }'],
    optional: ['interface A { a: string }', 'interface A { a?: string }'],
    code: ["type A = 'a' | 'b'", "type A = 'a' | 'c'"],
    argument: ['function f(): void', 'function f(a: string): void'],
    lostForm: ['function f(...all: [a: string] | [a: number]): void', 'function f(...all: [a: string]): void'],
    spread: ['function f(...all: [a?: string]): void', 'function f(...all: [a: string]): void'],
    required: ['function f(o?: { a?: string }): void', 'function f(o?: { a?: string; b: number }): void'],
    callback: ['function f(on: (it: { a: 1; b: 2 }) => void): void', 'function f(on: (it: { a: 1 }) => void): void'],
};

test('additions pass, and what breaks a user of the types is named', (context) => {
    const root = mkdtempSync(join(tmpdir(), 'nsn-types.'));
    context.after(() => rmSync(root, { recursive: true }));
    const versions = ['released', 'today'].map((version, at) => {
        const folder = join(root, version);
        const entries = {};
        mkdirSync(folder);
        for (const [name, declarations] of Object.entries({ ...PASSING, ...BREAKING })) {
            entries[name] = join(folder, `${name}.d.ts`);
            writeFileSync(entries[name], `export declare ${declarations[at]}`);
        }
        return { folder, entries };
    });

    const named = compareTypes(...versions).breaks.map((line) => line.split(':')[0]);
    assert.deepEqual([...new Set(named)], Object.keys(BREAKING));
});
