/** Reads and verifies the past of a stream over HTTP, by the layout in docs/protocol.md. */
import assert from 'node:assert/strict';
import { createPublicKey, verify } from 'node:crypto';
import { hex, load } from '../relay.js';
import { ALICE, channelAt, statusAt } from './network.js';

/**
 * @typedef {{ url: string }} Node
 * @typedef {{ id: string, length: number, millis: number, isKey: boolean }} Part
 * @typedef {{ first: number, end: number, millis: number, parts: Part[] }} PastHead Its parts from `first` on, which begins at `millis`.
 */

const { hash } = await load('blake3.ts');

/** Lengths in bytes: of the two numbers before a stored head, of its signature, and of a part's entry. */
const HINTS = 8;
const SIGNATURE = 64;
const ENTRY = 39;

/** Positions in a head. */
const STREAM = 33;
const FIRST = 86;
const COUNT = 94;

/** @type {(head: Buffer) => Part[]} */
function decodeParts(head) {
    // SCALE: the two lowest bits of a count give its length.
    const countLength = 1 + (head[COUNT] & 3);
    return Array.from({ length: head.readUIntLE(COUNT, countLength) >> 2 }, (_, index) => {
        const entry = head.subarray(COUNT + countLength + index * ENTRY);
        return { id: hex(entry.subarray(0, 32)), length: entry.readUInt32LE(32), millis: entry.readUInt16LE(36), isKey: entry[38] === 1 };
    });
}

/** @type {(url: string) => Promise<Buffer>} */
async function loadBytes(url) {
    const response = await fetch(url);
    assert.equal(response.status, 200, url);
    return Buffer.from(await response.arrayBuffer());
}

/** The `src` of an element for the channel. @type {(node: { command: Function }) => Promise<string>} */
export const sourceOf = async (node) => /src="(.*)"/.exec(await node.command('channel', 'show', ALICE))[1];

/** One quality of a stream, at any node. */
export class Quality {
    /** @param {number} number @param {number} stream @param {import('node:crypto').KeyObject} key */
    constructor(number, stream, key) {
        Object.assign(this, { number, stream, key });
    }

    /** All qualities of the stream that a node carries. @type {(node: Node & { command: Function }) => Promise<Quality[]>} */
    static async allAt(node) {
        const { stream, qualities = [] } = await statusAt(node);
        const x = Buffer.from((await sourceOf(node)).slice(-64), 'hex').toString('base64url');
        const key = createPublicKey({ format: 'jwk', key: { kty: 'OKP', crv: 'Ed25519', x } });
        return Array.from({ length: qualities.length + 1 }, (_, number) => new Quality(number, stream, key));
    }

    /** Its address without an extension. @type {(node: Node) => string} */
    address(node) {
        return this.number === 0 ? channelAt(node) : `${channelAt(node)}/q${this.number}`;
    }

    /** @type {(node: Node, name: string) => string} */
    file(node, name) {
        return `${this.address(node)}/${this.stream}/${name}`;
    }

    /** @type {(node: Node, query: string) => Promise<PastHead>} */
    async pastHead(node, query) {
        const body = await loadBytes(this.file(node, `head?${query}`));
        const head = body.subarray(HINTS + SIGNATURE);
        const context = this.number === 0 ? 'nsn/live/1' : `nsn/live/quality/1${String.fromCharCode(this.number)}`;
        assert.ok(verify(null, Buffer.concat([Buffer.from(context), head]), this.key, body.subarray(HINTS, HINTS + SIGNATURE)), 'the signature');
        assert.equal(Number(head.readBigUInt64LE(STREAM)), this.stream);

        const first = body.readUInt32LE(0);
        const parts = decodeParts(head).slice(first - head.readUInt32LE(FIRST));
        return { first, end: first + parts.length, millis: body.readUInt32LE(4), parts };
    }

    /** Loads the parts from `start` up to `end`, and fails unless each has its hash. @type {(node: Node, start: number, end: number) => Promise<Part[]>} */
    async verifyParts(node, start, end) {
        const verified = [];
        for (let next = start; next < end; next = start + verified.length) {
            const head = await this.pastHead(node, `from=${next}`);
            assert.ok(head.first <= next && next < head.end, `quality ${this.number} lacks the part ${next}`);

            const parts = head.parts.slice(next - head.first, end - head.first);
            let bytes = await loadBytes(this.file(node, `${next}-${next + parts.length - 1}.mp4`));
            for (const { id, length } of parts) {
                assert.equal(hex(hash(bytes.subarray(0, length))), id);
                bytes = bytes.subarray(length);
            }
            assert.equal(bytes.length, 0);
            verified.push(...parts);
        }
        return verified;
    }
}
