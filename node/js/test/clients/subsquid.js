/** Prints the calls of the blocks from 1 to LAST, as Subsquid's processor decodes them: node subsquid.js URL LAST */
import { createRequire } from 'node:module';

const { SubstrateBatchProcessor } = createRequire(`${process.env.NSN_CHAIN_TOOLS}/`)('@subsquid/substrate-processor');

const last = Number(process.argv[3]);
const processor = new SubstrateBatchProcessor()
    .setRpcEndpoint(process.argv[2])
    .setBlockRange({ from: 1, to: last })
    .setFields({ block: { timestamp: true } })
    .addCall({ extrinsic: true, events: true });

const names = [];
const database = { connect: async () => ({ height: -1, hash: '0x' }), transact: (_, handle) => handle() };
processor.run(database, async ({ blocks }) => {
    names.push(...blocks.flatMap(({ extrinsics }) => extrinsics.map(({ call }) => call.name)));
    if (blocks.at(-1).header.height === last) console.log(JSON.stringify(names));
});
