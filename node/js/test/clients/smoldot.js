/** Follows a chain as a light client, and prints a block that it has seen finalised: `smoldot.js SPECIFICATION`. */

import { readFile } from 'node:fs/promises';
import { createClient } from 'polkadot-api';
import { getSmProvider } from 'polkadot-api/sm-provider';
import { start } from 'polkadot-api/smoldot';

setTimeout(() => {
    throw new Error('no finalised block within two minutes');
}, 120_000);

const chain = await start({ maxLogLevel: 1 }).addChain({ chainSpec: await readFile(process.argv[2], 'utf8') });
const client = createClient(getSmProvider(() => chain));

const first = await client.getFinalizedBlock();
const { number, hash } = await new Promise((resolve) => {
    client.finalizedBlock$.subscribe((block) => block.number > first.number && resolve(block));
});

// The state is proven by the block's state root, and the body by its extrinsics root.
const stored = await client.getUnsafeApi().query.System.Number.getValue({ at: hash });
const body = await client.getBlockBody(hash);
console.log(JSON.stringify({ number, hash, stored, extrinsics: body.length }));
process.exit(0);
