/** The proof that an account has sent a message, as docs/protocol.md specifies it. */

import { ed25519 } from '@noble/curves/ed25519.js';
import { secp256k1 } from '@noble/curves/secp256k1.js';
import { equalBytes } from '@noble/curves/utils.js';
import { blake2b } from '@noble/hashes/blake2.js';
import { bytesToHex, concatBytes, hexToBytes } from '@noble/hashes/utils.js';
import { base58 } from '@scure/base';
import { verify as verifySr25519 } from '@scure/sr25519';

const encoder = new TextEncoder();

export const toBytes = (message: string | Uint8Array): Uint8Array => (typeof message === 'string' ? encoder.encode(message) : message);
export const toHex = (bytes: Uint8Array): string => `0x${bytesToHex(bytes)}`;
export const fromHex = (text: string): Uint8Array => hexToBytes(text.replace(/^0x/, ''));
export const hash = (...parts: Uint8Array[]): Uint8Array => blake2b(concatBytes(...parts), { dkLen: 32 });

const MARKER = toBytes('nsn/user/1');
const PREFIX = /^[!-~]{1,64}$/;

/** The lengths of the fields that follow the application's bytes, in their order. */
const FIELDS = { prefixLength: 1, account: 32, pageKey: 32, expires: 4, scheme: 1, accountSignature: 65, created: 8, pageSignature: 64, marker: 10 };
const PROOF_LENGTH = Object.values(FIELDS).reduce((sum, length) => sum + length);
type Proof = Record<keyof typeof FIELDS, Uint8Array>;
const FIELD_NAMES = Object.keys(FIELDS) as (keyof Proof)[];

const MAX_BODY = 16 << 10;
const DAY_SECONDS = 24 * 3600;

/** Maximum difference between the time that a user has signed and that of its node, in milliseconds. */
const MAX_DELAY_MS = 60_000;

/** The format of addresses that fits any chain. */
const GENERIC_SS58 = 42;

const SHORT_SIGNATURE = 64;

type Verifier = (signature: Uint8Array, text: Uint8Array, account: Uint8Array) => boolean;

/** The check of each kind of key, by its number in the proof: ed25519, sr25519 and ECDSA. */
const VERIFIERS: Verifier[] = [
    (signature, text, account) => signature.at(-1) === 0 && ed25519.verify(signature.subarray(0, -1), text, account),
    (signature, text, account) => signature.at(-1) === 0 && verifySr25519(text, signature.subarray(0, -1), account),
    (signature, text, account) => {
        const recovered = concatBytes(signature.subarray(-1), signature.subarray(0, -1));
        return equalBytes(hash(secp256k1.recoverPublicKey(recovered, hash(text), { prehash: false })), account);
    },
];

/** The libraries throw for bytes that are no key or no signature. */
function holds(check: () => boolean | undefined): boolean {
    try {
        return check() === true;
    } catch {
        return false;
    }
}

const littleEndian = (number: number, length: number) => Uint8Array.from({ length }, (_, index) => Math.floor(number / 256 ** index) % 256);
const numberOf = (bytes: Uint8Array) => bytes.reduceRight((number, byte) => number * 256 + byte, 0);

const checksum = (bytes: Uint8Array) => blake2b(concatBytes(toBytes('SS58PRE'), bytes)).subarray(0, 2);

function addressOf(account: Uint8Array): string {
    const bytes = concatBytes(Uint8Array.of(GENERIC_SS58), account);
    return base58.encode(concatBytes(bytes, checksum(bytes)));
}

/** The account of an address in any SS58 format. */
function accountOf(address: string): Uint8Array {
    const text = address.trim();
    const bytes = /^[1-9A-HJ-NP-Za-km-z]{46,50}$/.test(text) ? base58.decode(text) : new Uint8Array();
    const content = bytes.subarray(0, -2);
    if (content.length <= FIELDS.account || !equalBytes(checksum(content), bytes.subarray(-2))) {
        throw new TypeError('the address is not in the SS58 format');
    }
    return content.subarray(-FIELDS.account);
}

/** The text that an account signs. Wallets add the tags only if they are missing. */
function permissionText(genesis: string, prefix: string, { account, pageKey, expires }: Pick<Proof, 'account' | 'pageKey' | 'expires'>): Uint8Array {
    const lines = [
        'Let this page send public messages in your name. This is no transaction.',
        `Account: ${addressOf(account)}`,
        `Prefix: ${prefix}`,
        `Until: ${new Date(numberOf(expires) * 1000).toISOString().replace('.000', '')}`,
        `Chain: ${toHex(fromHex(genesis))}`,
        `Page key: ${toHex(pageKey)}`,
    ];
    return toBytes(`<Bytes>${lines.join('\n')}</Bytes>`);
}

const idOf = (text: Uint8Array, topic: string, created: Uint8Array, body: Uint8Array) => {
    // The short name, also if the topic is given by its name on the wire.
    const label = /^\/nsn\/(\w+)\//.exec(topic)?.[1] ?? topic;
    return hash(MARKER, hash(text), toBytes(`${label}\0`), created, body);
};

/** Options of `signIn`. */
export interface SignInOptions {
    /** The account, in any SS58 format. */
    address: string;
    /** The beginning of all its messages: 1 to 64 ASCII characters without spaces. */
    prefix: string;
    /** Has the account sign `data`, which is `0x` and hexadecimal digits, as a wallet's `signRaw` does. */
    sign(data: string): Promise<string | Uint8Array> | string | Uint8Array;
}

/** What an account has permitted, with the key that may use it. */
export interface Permission {
    address: string;
    prefix: Uint8Array;
    text: Uint8Array;
    secretKey: Uint8Array;
    fields: Omit<Proof, 'created' | 'pageSignature'>;
}

/** Finds the kind of key that has made a signature. Some wallets put its number in front, and most do not. */
function identify(given: Uint8Array, text: Uint8Array, account: Uint8Array): Pick<Proof, 'scheme' | 'accountSignature'> {
    const candidates = [given, given.subarray(1)].map((it) => (it.length === SHORT_SIGNATURE ? concatBytes(it, Uint8Array.of(0)) : it));
    for (const signature of candidates.filter(({ length }) => length === FIELDS.accountSignature)) {
        const scheme = VERIFIERS.findIndex((verifier) => holds(() => verifier(signature, text, account)));
        if (scheme >= 0) return { scheme: Uint8Array.of(scheme), accountSignature: signature };
    }
    throw new TypeError("the signature is not this account's, with a key of ed25519, sr25519 or ECDSA");
}

/** Makes a key, and has the account permit it. Half a day leaves room for a wrong clock on either side. */
export async function permit(genesis: string, options: SignInOptions): Promise<Permission> {
    if (!PREFIX.test(options.prefix)) throw new TypeError('a prefix has 1 to 64 ASCII characters, and no space');
    const { secretKey, publicKey: pageKey } = ed25519.keygen();
    const account = accountOf(options.address);
    const expires = littleEndian(Math.floor(Date.now() / 1000) + DAY_SECONDS / 2, FIELDS.expires);
    const text = permissionText(genesis, options.prefix, { account, pageKey, expires });

    const answer: unknown = await options.sign(toHex(text));
    if (typeof answer !== 'string' && !(answer instanceof Uint8Array)) throw new TypeError('`sign` must return only the signature');
    const signed = identify(typeof answer === 'string' ? fromHex(answer) : answer, text, account);
    const prefix = toBytes(options.prefix);
    const fields = { prefixLength: Uint8Array.of(prefix.length), account, pageKey, expires, ...signed, marker: MARKER };
    return { address: addressOf(account), prefix, text, secretKey, fields };
}

/** The payload of a user's message. */
export function sign({ prefix, text, secretKey, fields }: Permission, topic: string, body: Uint8Array, createdMs: number): Uint8Array {
    if (!equalBytes(body.subarray(0, prefix.length), prefix)) throw new TypeError('the message must begin with the prefix of `signIn`');
    if (body.length > MAX_BODY) throw new RangeError(`a user's message has at most ${String(MAX_BODY)} bytes`);

    const created = littleEndian(createdMs, FIELDS.created);
    const proof = { ...fields, created, pageSignature: ed25519.sign(idOf(text, topic, created, body), secretKey) };
    return concatBytes(body, ...FIELD_NAMES.map((name) => proof[name]));
}

/** A message whose signatures hold. */
export interface Signed {
    id: string;
    sender: string;
    body: Uint8Array;
    createdMs: number;
}

function split(bytes: Uint8Array): Proof {
    let end = 0;
    return Object.fromEntries(FIELD_NAMES.map((name) => [name, bytes.subarray(end, (end += FIELDS[name]))])) as Proof;
}

/** Checks a payload that a node has published at `publishedMs`. Returns nothing if it is no valid message of a user. */
export function verify(payload: Uint8Array, genesis: string, topic: string, publishedMs: number): Signed | undefined {
    const body = payload.subarray(0, -PROOF_LENGTH);
    const proof = split(payload.subarray(body.length));
    if (!equalBytes(proof.marker, MARKER) || body.length > MAX_BODY) return undefined;

    const prefixLength = numberOf(proof.prefixLength);
    const prefix = String.fromCharCode(...body.subarray(0, prefixLength));
    const createdMs = numberOf(proof.created);
    const remainingMs = numberOf(proof.expires) * 1000 - createdMs;
    const isTimely = remainingMs > 0 && remainingMs <= DAY_SECONDS * 1000 && Math.abs(publishedMs - createdMs) <= MAX_DELAY_MS;
    if (prefix.length !== prefixLength || !PREFIX.test(prefix) || !isTimely) return undefined;

    const text = permissionText(genesis, prefix, proof);
    const id = idOf(text, topic, proof.created, body);
    const isValid =
        holds(() => ed25519.verify(proof.pageSignature, id, proof.pageKey)) &&
        holds(() => VERIFIERS[numberOf(proof.scheme)]?.(proof.accountSignature, text, proof.account));
    return isValid ? { id: toHex(id), sender: addressOf(proof.account), body, createdMs } : undefined;
}
