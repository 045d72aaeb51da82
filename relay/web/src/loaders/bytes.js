/**
 * Reading binary responses.
 * @import { Answer, Octets } from '../relays/request.js'
 * @typedef {(length: number, seconds: number) => void} OnData Gets each arrival within a read, and the time since the one before.
 */
import { NsnError } from '../error.js';
import { concat } from '../relays/request.js';

/** Maximum bytes of a blob, and so of anything that is read at once. */
const MAX_BLOB = 16 << 20;

/** @type {(bytes: Uint8Array) => string} */
export const toHex = (bytes) => Array.from(bytes, (byte) => byte.toString(16).padStart(2, '0')).join('');

/** Reads exactly as many bytes as asked for from a response. */
export class ByteReader {
    /** What has arrived and was not read. @type {Octets} */
    rest = new Uint8Array();
    arrivedAt = performance.now();

    /** @param {Pick<Answer, 'read'>} answer @param {OnData} [onData] */
    constructor(answer, onData) {
        this.answer = answer;
        this.onData = onData;
    }

    /** Waits for a byte. Returns false at the end of the response. @type {() => Promise<boolean>} */
    async hasMore() {
        while (this.rest.length === 0) {
            const bytes = await this.answer.read();
            if (!bytes) return false;
            this.rest = bytes;
            this.arrivedAt = performance.now();
        }
        return true;
    }

    /** @type {(length: number) => Promise<Octets>} */
    async read(length) {
        if (!(length >= 0 && length <= MAX_BLOB)) throw new NsnError('corrupt', 'the relay named an invalid length');

        const pieces = [];
        for (let missing = length; missing > 0; ) {
            const { rest, arrivedAt } = this;
            if (!(await this.hasMore())) throw new NsnError('unreachable', 'the relay ended its answer early');
            if (rest.length === 0) this.onData?.(this.rest.length, (this.arrivedAt - arrivedAt) / 1000);

            const piece = this.rest.subarray(0, missing);
            this.rest = this.rest.subarray(piece.length);
            if (piece.length === length) return piece;

            pieces.push(piece);
            missing -= piece.length;
        }
        return concat(pieces);
    }
}
