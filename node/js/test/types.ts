/** Compiles only if the package has the types that programs need. */

import { ApiPromise, HttpProvider } from '@polkadot/api';
import type { Relay, Request, TopicMessage } from '@nsn/types';
import { options } from '@nsn/types/polkadot';
import type { PolkadotClient } from 'polkadot-api';

export async function polkadotJs(): Promise<(string | null | undefined)[]> {
    const api = await ApiPromise.create({ provider: new HttpProvider(), ...options });
    const messages: TopicMessage[] = [];
    await api.rpc.p2p.subscribe('tasks', (message) => {
        messages.push(message);
    });
    const { next } = await api.rpc.p2p.messages('tasks', { own: true });
    await api.rpc.p2p.subscribe('tasks', { after: next }, (message) => {
        messages.push(message);
    });
    // @ts-expect-error The option is called `allow_no_peers`.
    await api.rpc.p2p.publish('tasks', '0x00', { alone: true });
    // @ts-expect-error The region is a text.
    await api.rpc.relay.find(1);
    return (await api.rpc.relay.find('eu', 3)).map((relay) => relay.account);
}

export function polkadotApi(client: PolkadotClient): Promise<Relay[]> {
    const request = client._request as unknown as Request;
    // @ts-expect-error The parameter is called `region`.
    void request('relay_v1_find', { regions: 'eu' });
    return request('relay_v1_find', { region: 'eu' });
}
