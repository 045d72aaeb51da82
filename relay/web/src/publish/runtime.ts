/** The chain's runtime: encodes calls, and reads constants and storage, as its metadata describes them. */

import { getDynamicBuilder, getLookupFn } from '@polkadot-api/metadata-builders';
import { decAnyMetadata, Hex, Option, u32, unifyMetadata, type UnifiedMetadata } from '@polkadot-api/substrate-bindings';
import { mergeUint8, toHex } from 'polkadot-api/utils';
import type { Rpc } from './rpc.js';

/** Versions of the metadata in order of preference. Signers need at least 15 for the metadata hash. */
const METADATA_VERSIONS = [16, 15];

/** A call as polkadot-api writes it: the pallet, the call's name, and its arguments. */
export interface Call {
    readonly type: string;
    readonly value: { readonly type: string; readonly value: object };
}

export interface AccountInfo {
    readonly nonce: number;
    readonly data: { readonly free: bigint };
}

/** A value of an enum, which may contain another. */
export interface Variant {
    readonly type?: string;
    readonly value?: Variant;
}

export interface EventRecord {
    readonly phase: { readonly type: string; readonly value?: number };
    readonly event: { readonly type: string; readonly value: { readonly type: string; readonly value?: { readonly dispatch_error?: Variant } } };
}

export function callOf(pallet: string, name: string, values: object): Call {
    return { type: pallet, value: { type: name, value: values } };
}

export class Runtime {
    private readonly pallets: UnifiedMetadata['pallets'];
    private readonly builder: ReturnType<typeof getDynamicBuilder>;

    private constructor(
        private readonly rpc: Rpc,
        /** In hexadecimal. */
        readonly metadata: string,
    ) {
        const decoded = unifyMetadata(decAnyMetadata(metadata));
        this.pallets = decoded.pallets;
        this.builder = getDynamicBuilder(getLookupFn(decoded));
    }

    /** The runtime of the best block. The HTTPS fronts of older nodes have its metadata only in version 14. */
    static async load(rpc: Rpc): Promise<Runtime> {
        for (const version of METADATA_VERSIONS) {
            const encoded = await rpc.tryCall<string>('state_call', 'Metadata_metadata_at_version', toHex(u32.enc(version)));
            const metadata = encoded && Option(Hex()).dec(encoded);
            if (metadata) return new Runtime(rpc, metadata);
        }
        return new Runtime(rpc, await rpc.call('state_getMetadata'));
    }

    /** This runtime, or its successor after an upgrade. */
    async refresh(): Promise<Runtime> {
        const { specVersion } = await this.rpc.call<{ specVersion: number }>('state_getRuntimeVersion');
        const known = this.constant('System', 'Version') as { spec_version: number };
        return specVersion === known.spec_version ? this : Runtime.load(this.rpc);
    }

    hasStorage(pallet: string, name: string): boolean {
        return this.pallets.some((it) => it.name === pallet && it.storage?.items.some((item) => item.name === name));
    }

    constant(pallet: string, name: string): unknown {
        const found = this.pallets.find((it) => it.name === pallet)?.constants.find((it) => it.name === name);
        if (!found) throw new Error(`the chain lacks ${pallet}.${name}: give the address of a node of an NSN network`);
        return this.builder.buildConstant(pallet, name).dec(found.value);
    }

    encode({ type: pallet, value: call }: Call): string {
        const { location, codec } = this.builder.buildCall(pallet, call.type);
        return toHex(mergeUint8([new Uint8Array(location), codec.enc(call.value)]));
    }

    /** An account in the block with this hash, or else in the best one. */
    account(address: string, block?: string): Promise<AccountInfo> {
        return this.readSystem('Account', [address], block);
    }

    events(block: string): Promise<EventRecord[]> {
        return this.readSystem('Events', [], block);
    }

    private async readSystem<T>(name: string, keys: string[], block: string | undefined): Promise<T> {
        const storage = this.builder.buildStorage('System', name);
        const encoded = await this.rpc.call<string | null>('state_getStorage', storage.keys.enc(...keys), block);
        return (encoded === null ? storage.fallback : storage.value.dec(encoded)) as T;
    }
}
