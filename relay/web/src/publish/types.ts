/** The interface of `publish`. */

import type { Bytes } from '../upload/tus.js';

/** A `File`, or anything that reads like one. */
export type FilmFile = Bytes & { readonly name?: string; readonly type?: string };

/** An account of a wallet extension, with the `signer` that `enable()` returns. */
export interface ExtensionSigner {
    readonly address: string;
    readonly signer: { readonly signPayload?: unknown; readonly signRaw?: unknown };
}

/** A `txCreator` of polkadot-api 3. */
export interface PolkadotApiSigner {
    readonly publicKey: Uint8Array;
}

/** An operator's invitation: its link, or the token in that. */
export interface Invitation {
    readonly token: string;
}

export type Signer = ExtensionSigner | PolkadotApiSigner | Invitation;

/** What a signature will cost beside its fee, in the chain's smallest unit. */
export interface Price {
    readonly rent: bigint;
    /** Returned after the film's end, and when its link is deleted. */
    readonly deposit: bigint;
    /** Both for people. */
    readonly text: string;
}

export interface Progress {
    readonly stage: 'encrypting' | 'hashing' | 'signing' | 'sending' | 'waiting' | 'storing';
    /** Bytes of this stage, if it counts any. */
    readonly done?: number;
    readonly total?: number;
    /** What it is waiting for. */
    readonly reason?: string;
}

/** Like `localStorage`. */
export interface Store {
    getItem(name: string): string | null;
    setItem(name: string, value: string): void;
}

export interface PublishOptions {
    /** Addresses of nodes that take the film, in order of preference; default: `rpc`, if that is an HTTP address. */
    readonly gateways?: readonly string[] | undefined;
    /** HTTP or WebSocket address of a node's JSON-RPC; default: the first of `gateways` that answers. Not needed with an invitation. */
    readonly rpc?: string | undefined;
    /** At most 400 bytes; default: that of the link, or else the name of the file. */
    readonly title?: string | undefined;
    /** At most 1,000 bytes. */
    readonly description?: string | undefined;
    /** A name for the link, or an earlier link, which then moves to this film. */
    readonly link?: string | undefined;
    /** Encrypts film and texts. Implied by a `link` with a key. */
    readonly private?: boolean | undefined;
    /** The site with which the link begins, and which can read the key of a private film; default: the node that takes the film. */
    readonly site?: string | undefined;
    /** What becomes of location tags; default: `remove`. */
    readonly location?: 'keep' | 'remove' | undefined;
    /**
     * The extensions that decide the media type, which is part of the id. `basic`, the default, has mp4, m4v, webm, mkv, mov, m4a
     * and mp3; `all` has those of `nsn-node`. Other files keep their own `type`.
     */
    readonly mediaTypes?: 'basic' | 'all' | undefined;
    /** Lets the bytes decide the media type, so that a film file keeps its qualities, subtitles and poster. It can change the id. */
    readonly detectType?: boolean | undefined;
    /** A JPEG file of at most 1 MiB. Only for a public film with an invitation. */
    readonly poster?: Bytes | undefined;
    /** WebVTT, SRT or ASS files of at most 1 MiB, by language tag such as `pt-BR`. Only for a public film with an invitation. */
    readonly subtitles?: Readonly<Record<string, Bytes>> | undefined;
    /** Lets the upload worker of an invitation's node register the film. A public title and description then stay in the chain's history. */
    readonly register?: boolean | undefined;
    /** 2 to 5; default: 3. */
    readonly copies?: number | undefined;
    /** 1 to 104; default: 52. */
    readonly weeks?: number | undefined;
    /** Asked before anything is paid or sent. There is no price with an invitation. */
    readonly confirm?: (price: Price | undefined, findings: string[]) => boolean | Promise<boolean>;
    readonly onProgress?: (progress: Progress) => void;
    readonly signal?: AbortSignal | undefined;
    /** Keeps keys and the addresses of uploads; default: `localStorage`, or else the memory of this process. */
    readonly store?: Store;
}

export interface Published {
    readonly id: string;
    /** The address to share. That of a private film has its key. */
    readonly link: string;
    /** Sentences for the publisher, if there are any: the findings that `confirm` gets, and what the node of an invitation adds. */
    readonly warnings?: readonly string[];
}
