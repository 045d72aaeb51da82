/** How the command reads a key file. */
import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { load } from './relay.js';

const { readAccount } = await load('cli/files.ts');

const PHRASE = 'remember fiber forum demise paper uniform squirrel feel access exclude casual effort';

test('a note below the phrase keeps its account, with a warning that quotes nothing', (context) => {
    const folder = mkdtempSync(join(tmpdir(), 'nsn-key-'));
    context.after(() => rmSync(folder, { recursive: true }));
    const warnings = context.mock.method(console, 'error', () => undefined).mock;
    const publicKeyOf = (text) => {
        writeFileSync(join(folder, 'key'), text);
        return readAccount(join(folder, 'key')).publicKey;
    };

    const derived = publicKeyOf(`${PHRASE}//treasurer\n`);
    assert.equal(derived.length, 32);
    assert.equal(warnings.callCount(), 0);

    assert.deepEqual(publicKeyOf(`${PHRASE}\n//treasurer\n`), derived);
    const [warning] = warnings.calls[0].arguments;
    assert.match(warning, /^warning: stray text/);
    assert.doesNotMatch(warning, /treasurer|remember/);
});
