/** Indexes films, links and scores into `index.json`, until it is stopped: `node dist/main.js [RPC_URL]`. */

import { SubstrateBatchProcessor } from '@subsquid/substrate-processor';
import { handlers } from './handlers.js';
import { waitForNextBlock } from './resume.js';
import { FileStore } from './store.js';

const url = process.argv[2] ?? 'ws://127.0.0.1:9944';

// Events only: with calls, extrinsics or a block's timestamp, Subsquid exits at an audit report from before runtime 8.
const processor = new SubstrateBatchProcessor()
    .setRpcEndpoint(url)
    .setRpcDataIngestionSettings({ headPollInterval: 1000 })
    .addEvent({ name: Object.keys(handlers) });

const store = await FileStore.open('index.json');
await waitForNextBlock(url, await store.connect());

processor.run(store, async ({ blocks, store: index }) => {
    for (const event of blocks.flatMap((block) => block.events)) {
        await handlers[event.name]?.(index, event);
    }
});
