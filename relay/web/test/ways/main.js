/**
 * All ways to publish, on a network that is founded as in the manual: `npm run test:ways`.
 *
 * This file runs cases.js in namespaces of its own, where programs trust the test's certificates and reach no other
 * network. It needs root. `NSN_NODE` is the program, and `NSN_SCREENSHOTS` a folder for pictures of the pages.
 */
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { chmod, mkdtemp, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { makeAuthority } from './certificates.js';

/** When this process or the first one inside ends, the kernel ends all others, and removes their networks. */
const ISOLATED = '--pdeathsig KILL unshare --net --mount --pid --fork --kill-child --mount-proc'.split(' ');

assert.ok(process.env.NSN_NODE, 'NSN_NODE does not name nsn-node');

const folder = await mkdtemp(join(tmpdir(), 'nsn-ways.'));
await chmod(folder, 0o755);
const authority = await makeAuthority(folder);

const env = { ...process.env, NSN_WAYS: folder, TMPDIR: folder, NODE_EXTRA_CA_CERTS: authority, SSL_CERT_FILE: authority, no_proxy: '*' };
const cases = [process.execPath, ...process.execArgv, join(import.meta.dirname, 'cases.js')];
const { status, error } = spawnSync('setpriv', [...ISOLATED, ...cases], { cwd: folder, env, stdio: 'inherit' });
assert.ifError(error);

if (status === 0) await rm(folder, { recursive: true, maxRetries: 5 });
else console.error(`The logs are in ${join(folder, 'logs')}.`);
process.exitCode = status ?? 1;
