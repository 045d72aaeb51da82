/** polkadot-api signs with and without the metadata hash, and decodes each block: `node papi.js ADDRESS BLOCKS`. */
import { getExtrinsicDecoder } from '@polkadot-api/tx-utils';
import { Keyring } from '@polkadot/api';
import { cryptoWaitReady } from '@polkadot/util-crypto';
import { getTxCreator, withMetadataHash } from 'polkadot-api/tx-creator';
import { createWsClient } from 'polkadot-api/ws';

const [address, blocks] = process.argv.slice(2);
await cryptoWaitReady();
const client = createWsClient(address);
const api = client.getUnsafeApi();
const alice = new Keyring({ type: 'sr25519' }).addFromUri('//Alice');

const { properties } = await client.getChainSpecData();
const { ss58Format: base58Prefix, tokenDecimals: decimals, tokenSymbol } = properties;
const signer = getTxCreator(alice.publicKey, 'Sr25519', (bytes) => alice.sign(bytes));
for (const creator of [signer, withMetadataHash({ base58Prefix, decimals, tokenSymbol })(signer)]) {
    const { ok } = await api.tx.System.remark({ remark: new Uint8Array(1) }).createAndSubmit(creator);
    if (!ok) throw new Error('the remark failed');
}

const decoded = new Set();
const { hash } = await client.getFinalizedBlock();
const decode = getExtrinsicDecoder(await client.getMetadata(hash));
for (let number = 1; number <= blocks; number++) {
    const [at] = await client._request('archive_v1_hashByHeight', [number]);
    const calls = (await client.getBlockBody(at)).map((extrinsic) => decode(extrinsic).call);
    const events = (await api.query.System.Events.getValue({ at })).map(({ event }) => event);
    for (const { type, value } of [...calls, ...events]) decoded.add(`${type}.${value.type}`);
}
console.log(JSON.stringify([...decoded]));
client.destroy();
