/** The network at which the client libraries are tested. */
import { startNode, until } from './nodes.js';

const OVERLAY_TCP = '--overlay-listen-addr=/ip4/127.0.0.1/tcp/0';

/** Starts a validator that keeps films and all states, and a relay that is connected to it. */
export async function startNetwork() {
    const flags = `--super-node --region=eu --state-pruning=archive --listen-addr=/ip4/127.0.0.1/tcp/0/ws ${OVERLAY_TCP}`;
    const settings = 'http.json_rpc = true\nhttp.upload.room = 1000';
    const origin = await startNode('origin', flags, { chain: 'dev', settings });
    const relay = await startNode('relay', `--relay --region=eu ${OVERLAY_TCP}`, { chain: 'dev', join: origin, settings: 'overlay.gossip.strict_sign = false' });

    await until('a subscriber', async () => {
        const { topics } = await origin.call('p2p_v1_status');
        return topics.find(({ topic }) => topic === 'video').subscribers > 0;
    });
    return { origin, relay };
}
