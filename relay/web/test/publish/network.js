/** A validator, three storage nodes and two gateways, and accounts that sign as wallets do. */
import { writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { createDerive, DEV_MINI_SECRET, sr25519, sr25519Derive, ss58Address } from '@polkadot-labs/hdkd-helpers';
import { TypeRegistry } from '@polkadot/types';
import { getTxCreator, withMetadataHash } from 'polkadot-api/tx-creator';
import { folder, PROGRAM, released, run, startNode, until } from '../nodes.js';

const derive = createDerive({ seed: DEV_MINI_SECRET, curve: sr25519, derive: sr25519Derive });

/** An account with the interface of an extension, and the encoder that the one of polkadot.js has. */
export function wallet(name) {
    const pair = derive(`//${name}`);
    const signer = {
        count: 0,
        async signPayload(payload) {
            const registry = new TypeRegistry();
            registry.setSignedExtensions(payload.signedExtensions, undefined, true);
            const sign = (bytes) => new Uint8Array([1, ...pair.sign(bytes)]);
            this.count++;
            return registry.createType('ExtrinsicPayload', payload, { version: payload.version }).sign({ sign });
        },
    };
    return { address: ss58Address(pair.publicKey), signer };
}

/** A `txCreator` of polkadot-api that signs the hash of the metadata, as a Ledger does. */
export function hardwareWallet(name) {
    const { publicKey, sign } = derive(`//${name}`);
    const creator = withMetadataHash({ decimals: 12, tokenSymbol: 'UNIT' })(getTxCreator(publicKey, 'Sr25519', sign));
    return Object.assign(creator, { publicKey });
}

export async function keyFile(folder, name) {
    await writeFile(join(folder, `${name}.key`), `//${name}`, { mode: 0o600 });
    return join(folder, `${name}.key`);
}

/** Starts the nodes. The validator is the first gateway. */
export async function startNetwork(publishers) {
    // A released program has another chain by this name.
    const chain = join(folder, 'chain.json');
    await run(PROGRAM, 'export-chain-spec', '--chain=dev', '--raw', '--output', chain);

    const settings = `http.json_rpc = true\nhttp.upload = { room = "100MiB", accounts = ${JSON.stringify(publishers)} }`;
    const validator = await startNode('validator', '--super-node --relay', { chain, settings });

    const startStorage = async (operator) => {
        const node = await startNode(operator, '--super-node', { chain, join: validator, program: released('b303d338') });
        await until('a block', async () => Number((await node.call('chain_getHeader')).number));
        const key = await keyFile(folder, operator);
        await node.command('peer', 'bind', '--key-file', key);
        await node.command('storage', 'register', '--units=1', '--key-file', key);
        return node;
    };

    const starting = [
        startNode('gateway', '--relay', { chain, join: validator, settings }),
        ...['Dave', 'Eve', 'Ferdie'].map(startStorage),
    ];
    // A node that started after another had failed would never be stopped, so the test would not end.
    await Promise.allSettled(starting);
    const [gateway, ...storage] = await Promise.all(starting);
    return { validator, gateway, storage };
}
