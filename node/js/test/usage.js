/** What a load costs a node. */
import { readFile } from 'node:fs/promises';
import { until } from './nodes.js';

/** Linux counts CPU time in ticks of 10 ms. */
const TICK_MS = 10;

/** The number of slots without a block, plus a constant. */
export async function emptySlots(node) {
    const best = await node.call('chain_getBlockHash');
    await until('a block', async () => (await node.call('chain_getBlockHash')) !== best);

    const { number, digest } = await node.call('chain_getHeader');
    // The first item of the digest ends with the slot.
    return Number(Buffer.from(digest.logs[0].slice(-16), 'hex').readBigUInt64LE()) - Number(number);
}

export async function usage({ child: { pid } }) {
    const [, kibibytes] = /RssAnon:\s+(\d+)/.exec(await readFile(`/proc/${pid}/status`, 'utf8'));
    const [user, system] = (await readFile(`/proc/${pid}/stat`, 'utf8')).split(' ').slice(13).map(Number);
    return { mib: Math.round(kibibytes / 1024), cpuMs: (user + system) * TICK_MS };
}
