import { basename } from 'node:path';
import { options } from '@nsn/types/polkadot';
import { ApiPromise, WsProvider } from '@polkadot/api';

/** Connects to the node at `NODE`, by default the one on this machine. */
export function connect() {
    const provider = new WsProvider(process.env.NODE ?? 'ws://127.0.0.1:9944');
    return ApiPromise.create({ provider, ...options });
}

/** Returns the program's argument, or ends the program if there is none. @param {string} name */
export function argument(name) {
    const [, program, value] = process.argv;
    if (value) return value;
    console.error(`Usage: node ${basename(program)} ${name}`);
    process.exit(1);
}
