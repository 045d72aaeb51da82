/**
 * The records of `aes128gcm` (RFC 8188), by WebCrypto. docs/design/private.md has the format of private films.
 * @typedef {Uint8Array<ArrayBuffer>} Octets
 * @typedef {{ type: string, title: string, description: string }} Preface
 */

export const PRIVATE_TYPE = 'application/vnd.nsn.private';

/** Bytes of the salt, of the header, of a record, of its delimiter and tag, of its plaintext, and of the preface. */
export const SALT = 16;
export const HEADER = 21;
export const RECORD = 65_536;
export const OVERHEAD = 17;
export const DATA = RECORD - OVERHEAD;
export const PREFACE = 4096;

/** @type {(bytes: Uint8Array) => string} */
export const toBase64Url = (bytes) => btoa(String.fromCharCode(...bytes)).replaceAll('+', '-').replaceAll('/', '_').replaceAll('=', '');

/** @type {() => string} */
export const newKey = () => toBase64Url(crypto.getRandomValues(new Uint8Array(16)));

/**
 * The key in the fragment of a link; empty if there is none. Mail and chat programs append punctuation or parameters to it.
 * @type {(fragment: string) => string}
 */
export const keyOf = (fragment) => /[#&]k=([\w-]*)/.exec(fragment)?.[1] ?? '';

/** @type {(key: string) => Octets} */
export function decodeKey(key) {
    if (!/^[\w-]{22}$/.test(key)) throw new Error('this link is incomplete: it must end with #k= and 22 characters');
    return Uint8Array.from(atob(key.replaceAll('-', '+').replaceAll('_', '/')), (character) => character.charCodeAt(0));
}

/**
 * Seals and opens the records of one content.
 * @param {string} key
 * @param {Octets} salt
 */
export async function cipherOf(key, salt) {
    const { subtle } = crypto;
    if (!subtle) throw new Error('private films need HTTPS');
    const secret = await subtle.importKey('raw', decodeKey(key), 'HKDF', false, ['deriveBits']);
    /** @type {(name: string, bits: number) => Promise<ArrayBuffer>} */
    const derive = (name, bits) => {
        const info = new TextEncoder().encode(`Content-Encoding: ${name}\0`);
        return subtle.deriveBits({ name: 'HKDF', hash: 'SHA-256', salt, info }, secret, bits);
    };
    const aes = await subtle.importKey('raw', await derive('aes128gcm', 128), 'AES-GCM', false, ['encrypt', 'decrypt']);
    const firstNonce = await derive('nonce', 96);

    /** @type {(index: number) => AesGcmParams} */
    const parameters = (index) => {
        const nonce = new DataView(firstNonce.slice(0));
        nonce.setBigUint64(4, nonce.getBigUint64(4) ^ BigInt(index));
        return { name: 'AES-GCM', iv: nonce.buffer };
    };

    return {
        /** @type {(index: number, data: Uint8Array, isLast: boolean) => Promise<ArrayBuffer>} */
        seal(index, data, isLast) {
            const delimited = new Uint8Array(data.length + 1);
            delimited.set(data);
            delimited[data.length] = delimiter(isLast);
            return subtle.encrypt(parameters(index), aes, delimited);
        },

        /**
         * Refuses padding, with which a position would not tell its record.
         * @type {(index: number, record: Octets, isLast: boolean) => Promise<Octets>}
         */
        async open(index, record, isLast) {
            const opened = new Uint8Array(await subtle.decrypt(parameters(index), aes, record).catch(() => new ArrayBuffer(0)));
            if (opened.at(-1) !== delimiter(isLast)) throw new Error('the key of this link does not fit the film, or the film is damaged');
            return opened.subarray(0, -1);
        },
    };
}

/** @type {(isLast: boolean) => number} */
const delimiter = (isLast) => (isLast ? 2 : 1);
