/** An account's view of the catalogue in the best block. */

import { _void, AccountId, Bytes, Hex, Option, Struct, Tuple, u128, u32, u64, u8, Variant, type CodecType } from '@polkadot-api/substrate-bindings';
import { getTxCreatorFromPjs, type SignPayload, type SignRaw } from 'polkadot-api/pjs-signer';
import { toHex } from 'polkadot-api/utils';
import { utf8 } from './film.js';
import type { Rpc } from './rpc.js';
import { callOf, type Call, type Runtime } from './runtime.js';
import { execute, type Creator } from './transaction.js';
import type { ExtensionSigner, PolkadotApiSigner } from './types.js';

// The leading fields of the results in `pallets/catalogue/runtime-api`. Metadata of version 14 does not describe them.
const ID = Hex(32);
const STATE = Variant({ Active: _void, Ended: _void, Retired: _void, TakenDown: _void });
const REGISTRATION = Struct({ number: u32, id: ID, publisher: AccountId(), bytes: u64, copies: u8, registered: u32, ends: u32, state: STATE });
const SUMMARY = Struct({ nextNumber: u32, nodesRevision: u32, units: u64, promisedBytes: u64, price: u128 });
const LINK_TARGET = Struct({ content: ID, title: Bytes(), description: Bytes() });
const LINK = Struct({ name: Bytes(), target: LINK_TARGET, previous: Option(ID), since: u32, deposit: u128 });

export type LinkTarget = CodecType<typeof LINK_TARGET>;

interface Properties {
    readonly tokenDecimals?: number;
    readonly tokenSymbol?: string;
}

export class Chain {
    readonly address: string;
    private readonly creator: Creator;
    private properties: Properties | undefined;

    constructor(
        private readonly rpc: Rpc,
        private runtime: Runtime,
        signer: ExtensionSigner | PolkadotApiSigner,
    ) {
        this.creator = ('publicKey' in signer ? signer : creatorOf(signer)) as Creator;
        this.address = AccountId().dec(this.creator.publicKey);
    }

    get hasLinks(): boolean {
        return this.runtime.hasStorage('Catalogue', 'Links');
    }

    get contentDeposit(): bigint {
        return this.runtime.constant('Catalogue', 'ContentDeposit') as bigint;
    }

    isOwn(address: string): boolean {
        return toHex(AccountId().enc(address)) === toHex(this.creator.publicKey);
    }

    async registration(id: string): Promise<CodecType<typeof REGISTRATION> | undefined> {
        return Option(REGISTRATION).dec(await this.rpc.call<string>('state_call', 'CatalogueApi_content', `0x${id}`));
    }

    async summary(): Promise<CodecType<typeof SUMMARY>> {
        return SUMMARY.dec(await this.rpc.call<string>('state_call', 'CatalogueApi_summary', '0x'));
    }

    async link(name: string): Promise<CodecType<typeof LINK> | undefined> {
        const input = Tuple(AccountId(), Bytes()).enc([this.address, utf8(name)]);
        return Option(LINK).dec(await this.rpc.call<string>('state_call', 'LinkApi_link', toHex(input)));
    }

    async freeBalance(): Promise<bigint> {
        return (await this.runtime.account(this.address)).data.free;
    }

    /** An amount for people. The HTTPS fronts of older nodes do not name the token. */
    async format(amount: bigint): Promise<string> {
        this.properties ??= (await this.rpc.tryCall<Properties>('system_properties')) ?? {};
        const { tokenDecimals = 12, tokenSymbol = 'UNIT' } = this.properties;
        return `${(Number(amount) / 10 ** tokenDecimals).toLocaleString('en', { maximumSignificantDigits: 4 })} ${tokenSymbol}`;
    }

    /** Gets one signature for these calls, and waits until they are final. */
    async submit(first: Call, ...more: Call[]): Promise<void> {
        this.runtime = await this.runtime.refresh();

        const call = more.length > 0 ? callOf('Utility', 'batch_all', { calls: [first, ...more] }) : first;
        await execute({ rpc: this.rpc, runtime: this.runtime, creator: this.creator, address: this.address }, call);
    }
}

function creatorOf({ address, signer }: ExtensionSigner): PolkadotApiSigner {
    const methods = signer as { signPayload: SignPayload; signRaw: SignRaw };
    return getTxCreatorFromPjs(
        address,
        (payload) => methods.signPayload(payload),
        (payload) => methods.signRaw(payload),
    );
}
