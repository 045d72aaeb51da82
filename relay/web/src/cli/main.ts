#!/usr/bin/env node
/** `nsn-video publish FILE`, for systems without `nsn-node`. */

import { createInterface } from 'node:readline/promises';
import { parseArgs } from 'node:util';
import { publish, type Price, type Progress } from '../publish/index.js';
import { openFile, openSubtitles, readAccount, store } from './files.js';

const USAGE = `Usage: nsn-video publish FILE --invitation LINK [OPTIONS]
       nsn-video publish FILE --key-file FILE --gateway https://NODE... [OPTIONS]

Prints the link of the film, and then its id. After an interruption, run the command again to resume.

  --title TEXT, --description TEXT
  --link NAME|LINK   name the link, or move an earlier one to this film
  --private          encrypt the film; its link holds the key
  --site URL         begin the link with this site, which can read that key
  --keep-location    do not remove location tags
  --all-media-types  give .avi, .flac and others the media type and id that nsn-node gives them
  --detect-type      take the media type from the bytes, so that a film file keeps its qualities, subtitles and poster
  --yes              do not ask; implied without a terminal

With an invitation:
  --poster FILE      a JPEG file; not for a private film
  --subtitles LANGUAGE=FILE
                     such as en=talk.srt; can be repeated; not for a private film
  --register         let the node's upload worker register the film; title and description stay in the chain's history

With a key file:
  --gateway URL      a node that takes the film; can be repeated [the address of --rpc]
  --rpc URL          https:// or wss:// address of a node's JSON-RPC [the first gateway that answers]
  --copies N         2 to 5 [3]
  --weeks N          1 to 104 [52]`;

const TEXT = { type: 'string' } as const;
const FLAG = { type: 'boolean' } as const;
const OPTIONS = {
    invitation: TEXT,
    'key-file': TEXT,
    rpc: TEXT,
    gateway: { ...TEXT, multiple: true },
    title: TEXT,
    description: TEXT,
    link: TEXT,
    private: FLAG,
    site: TEXT,
    'keep-location': FLAG,
    'all-media-types': FLAG,
    'detect-type': FLAG,
    poster: TEXT,
    subtitles: { ...TEXT, multiple: true },
    register: FLAG,
    copies: { ...TEXT, default: '3' },
    weeks: { ...TEXT, default: '52' },
    yes: FLAG,
    help: { ...FLAG, short: 'h' },
} as const;

/** Exit status for a wrong command line, as of `nsn-node`. */
const WRONG_USAGE = 64;

const { stdin, stderr } = process;
const CLEAR_LINE = stderr.isTTY ? '\r\x1b[K' : '';

/** Text of a node must not control the terminal. */
const printable = (text: string): string => text.replace(/[\p{Cc}\p{Cf}]/gu, ' ');

let shown = '';

function onProgress({ stage, done = 0, total, reason }: Progress): void {
    const share = total && stderr.isTTY ? ` ${String(Math.floor((100 * done) / total))} %` : '';
    const line = printable(reason ? `${stage}: ${reason}` : stage + share);
    if (line !== shown) stderr.write(stderr.isTTY ? CLEAR_LINE + line : `${line}\n`);
    shown = line;
}

const remarks = new Set<string>();

function remarkOnce(line: string): void {
    if (!remarks.has(line)) console.error(CLEAR_LINE + printable(line));
    remarks.add(line);
}

async function confirm(asks: boolean, price: Price | undefined, findings: string[]): Promise<boolean> {
    const lines = price ? [...findings, `It costs ${price.text}.`] : findings;
    lines.forEach(remarkOnce);
    if (!asks || lines.length === 0) return true;

    const terminal = createInterface({ input: stdin, output: stderr });
    const answer = await terminal.question('Publish it? [y/N] ');
    terminal.close();
    return /^y(es)?$/i.test(answer.trim());
}

async function main(): Promise<number> {
    const { values, positionals } = parseArgs({ options: OPTIONS, allowPositionals: true });
    const [command, path, extra] = positionals;
    const { invitation, 'key-file': keyFile = '' } = values;
    if (values.help || command !== 'publish' || !path || extra || !invitation === !keyFile) {
        console[values.help ? 'log' : 'error'](USAGE);
        return values.help ? 0 : WRONG_USAGE;
    }

    const { id, link, warnings = [] } = await publish(await openFile(path), invitation ? { token: invitation } : readAccount(keyFile), {
        ...values,
        gateways: values.gateway,
        location: values['keep-location'] ? 'keep' : 'remove',
        mediaTypes: values['all-media-types'] ? 'all' : 'basic',
        detectType: values['detect-type'],
        poster: values.poster === undefined ? undefined : await openFile(values.poster),
        subtitles: await openSubtitles(values.subtitles ?? []),
        copies: Number(values.copies),
        weeks: Number(values.weeks),
        confirm: (price, findings) => confirm(stdin.isTTY && !values.yes, price, findings),
        onProgress,
        store,
    });
    warnings.forEach(remarkOnce);
    stderr.write(CLEAR_LINE);
    console.log(`${printable(link)}\n${printable(id)}`);
    return 0;
}

const status = await main().catch((error: unknown) => {
    console.error(`${CLEAR_LINE}Error: ${printable(error instanceof Error ? error.message : String(error))}`);
    return 1;
});
// Requests to a silent gateway may still be open.
process.stdout.write('', () => process.exit(status));
