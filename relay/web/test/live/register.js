/** `nsn-node live --register` with an account that has no money for the first film: `scripts/live.sh --long`. */
import assert from 'node:assert/strict';
import { readdir, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { test } from 'node:test';
import { folder, startNode, stopAll, until } from '../nodes.js';
import { ALICE, startSender } from './network.js';

const BOB = '5FHneW46xGXgs5mUiveU4sbTyGBzmstUspZC92UhjJM694ty';

test('a film that cannot be registered stops no stream, and the next start registers it', async (context) => {
    context.after(stopAll);
    await writeFile(join(folder, 'bob.key'), '//Bob');
    const node = await startNode('node', '--super-node --rpc-methods=unsafe');
    await node.command('peer', 'bind', '--key-file', 'account.key');
    await node.command('storage', 'register', '--units', '1', '--key-file', 'account.key');
    const options = ['--account', 'bob.key', '--register', 'News'];
    const sender = await startSender('sender', node, ...options);
    const [units] = /[\d.]+(?= UNIT)/.exec(await node.command('account', 'balance', BOB));
    await node.command('account', 'send', ALICE, (units - 0.01).toFixed(3), '--key-file', 'bob.key');

    const printed = async (program, pattern) => (await program.log()).match(pattern) ?? [];
    const encoder = sender.encode();
    await until('the first stream', async () => (await printed(sender, /^live$/gm)).length === 1);
    encoder.kill('SIGKILL');
    await until('no encoder', async () => (await sender.log()).includes('encoder disconnected'));
    // Other tracks end the stream.
    sender.encode('320:180', '-an');
    await until('the second stream', async () => (await printed(sender, /^live$/gm)).length === 2, 60);
    await until('the failed registration', async () => (await sender.log()).includes('the next start registers this film'), 60);
    sender.kill('SIGINT');
    assert.deepEqual(await sender.ended, [1, null]);

    await node.command('account', 'send', BOB, '100', '--key-file', 'account.key');
    const again = await startSender('sender again', node, ...options);
    await until('the first film', async () => (await again.log()).includes('is paid for until'), 60);
    await until('the second recording', async () => (await printed(again, /of an earlier stream/g)).length === 2);
    again.kill('SIGINT');
    assert.deepEqual(await again.ended, [0, null]);
    const films = await printed(sender, /^[0-9a-f]{64}$/gm);
    const listed = await node.command('content', 'list', '--all', '--json');
    assert.ok(films.length === 2 && films.every((id) => listed.includes(id)), listed);
    assert.deepEqual(await readdir(join(folder, 'live')), []);
});
