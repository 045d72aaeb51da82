/** Turns Subsquid's events into typed values. */

import * as scale from '@subsquid/scale-type-system';
import * as ss58 from '@subsquid/ss58-codec';
import { type BlockHeader, type Event, decodeHex } from '@subsquid/substrate-processor';

/** Decodes the named fields of an event. Fails if the runtime of its block gives them other types. */
export function decodeFields<Fields extends Record<string, scale.Type>>(
    event: Event,
    fields: Fields,
): { [Name in keyof Fields]: scale.GetType<Fields[Name]> } {
    const runtime = event.block._runtime;
    if (!runtime.checkEventType(event.name, scale.struct(fields))) {
        throw new Error(`cannot decode ${event.name} of runtime ${runtime.specVersion}; adapt its fields in handlers.ts`);
    }

    return runtime.decodeJsonEventRecordArguments(event);
}

/** Decodes UTF-8, which Subsquid delivers as hexadecimal bytes. */
export function toText(hex: string): string {
    return decodeHex(hex).toString('utf8');
}

/** Writes a content id as commands and URLs have it. */
export function toContentId(hex: string): string {
    return hex.slice('0x'.length);
}

/** Writes an account as wallets show it. */
export function toAddress(block: BlockHeader, hex: string): string {
    return ss58.encode({ prefix: block._runtime.getConstant('System.SS58Prefix'), bytes: decodeHex(hex) });
}

/** Reads the time of a block from its state. Subsquid's field `timestamp` would decode the extrinsics. */
export async function readTime(block: BlockHeader): Promise<string> {
    const milliseconds: bigint = await block._runtime.getStorage(block.hash, 'Timestamp.Now');
    return new Date(Number(milliseconds)).toISOString();
}
