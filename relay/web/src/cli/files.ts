/** The files of the command: the film with its poster and subtitles, the account's key, and what it remembers. */

import { createHash } from 'node:crypto';
import { existsSync, mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { open } from 'node:fs/promises';
import { homedir } from 'node:os';
import { basename, join } from 'node:path';
import { createDerive, DEV_PHRASE, mnemonicToMiniSecret, sr25519, sr25519Derive, validateMnemonic } from '@polkadot-labs/hdkd-helpers';
import { getTxCreator } from 'polkadot-api/tx-creator';
import type { FilmFile, PolkadotApiSigner, Store } from '../publish/index.js';

const FOLDER = join(homedir(), '.nsn-video');

const pathOf = (name: string): string => join(FOLDER, createHash('sha256').update(name).digest('hex'));

/** One file for each item, so that several commands can run at once. */
export const store: Store = {
    getItem: (name) => (existsSync(pathOf(name)) ? readFileSync(pathOf(name), 'utf8') : null),
    setItem(name, value) {
        mkdirSync(FOLDER, { recursive: true, mode: 0o700 });
        if (value === '') rmSync(pathOf(name), { force: true });
        else writeFileSync(pathOf(name), value, { mode: 0o600, flush: true });
    },
};

/** Opens a film. Its slices fail with the name of the file if that changes meanwhile. */
export async function openFile(path: string): Promise<FilmFile> {
    const file = await open(path);
    const before = await file.stat();
    if (!before.isFile()) throw new Error(`${path} is not a regular file`);

    return {
        name: basename(path),
        size: before.size,
        async slice(start, end) {
            const buffer = new Uint8Array(Math.max(0, Math.min(end, before.size) - start));
            const { bytesRead } = await file.read(buffer, 0, buffer.length, start);
            if (bytesRead < buffer.length || (await file.stat()).mtimeMs !== before.mtimeMs) throw new Error(`${path} has changed while it was read`);
            return new Blob([buffer]);
        },
    };
}

/** Opens the files of arguments in the form `LANGUAGE=FILE`. */
export async function openSubtitles(values: readonly string[]): Promise<Record<string, FilmFile>> {
    const files = new Map<string, FilmFile>();
    for (const value of values) {
        const [, language, path] = /^([^=]+)=(.+)$/.exec(value) ?? [];
        if (!language || !path) throw new Error(`--subtitles ${value} is invalid: write LANGUAGE=FILE, such as en=talk.srt`);
        if (files.has(language)) throw new Error(`--subtitles names ${language} twice: give each language once`);

        files.set(language, await openFile(path));
    }
    return Object.fromEntries(files);
}

/** Reads an sr25519 account as a phrase, a seed, or the JSON of `nsn-node key generate`. No error shows the secret. */
export function readAccount(path: string): PolkadotApiSigner {
    const bytes = readFileSync(path);
    // PowerShell and Notepad write UTF-16, or a byte order mark.
    const text = new TextDecoder(bytes[0] === 0xff ? 'utf-16le' : bytes[0] === 0xfe ? 'utf-16be' : 'utf-8').decode(bytes).trim();
    const uri = /"secretSeed": *"(0x\w+)"/.exec(text)?.[1] ?? text;

    const [, secret, derivation = ''] = /^([^/]*)((?:\/\/?[^/\s]+)*)$/.exec(uri) ?? [];
    const isTestAccount = secret === '' && /^\/\/\w+$/.test(derivation);
    const words = isTestAccount ? DEV_PHRASE : (secret ?? '').toLowerCase().trim().split(/\s+/).join(' ');
    const isSeed = /^0x[0-9a-f]{64}$/.test(words);
    if (!isSeed && !validateMnemonic(words)) throw new Error(`${path} has neither a secret phrase nor a seed`);
    if (derivation && secret !== secret?.trimEnd()) {
        console.error(
            `warning: stray text in the key file ${path}. A note that begins with / counts as part of the secret, so the secret alone ` +
                'gives another account. Do not edit the note while you use this one.',
        );
    }

    const pair = createDerive({ seed: isSeed ? words : mnemonicToMiniSecret(words), curve: sr25519, derive: sr25519Derive })(derivation);
    return getTxCreator(pair.publicKey, 'Sr25519', (message) => pair.sign(message));
}
