/** A relay for tests, with faults on demand. It serves contents that it computes from their bytes. */
import { createServer } from 'node:http';
import { setTimeout as sleep } from 'node:timers/promises';
import { build } from 'esbuild';

/** Bundles a source file and imports it. */
export async function load(file) {
    const entryPoints = [new URL(`../src/${file}`, import.meta.url).pathname];
    const { outputFiles } = await build({ entryPoints, bundle: true, format: 'esm', write: false, external: ['node:*'] });
    return import(`data:text/javascript;base64,${Buffer.from(outputFiles[0].text).toString('base64')}`);
}

const { hash, hashParent, leftLength } = await load('blake3.ts');

export const GROUP = 16 * 1024;
const SHARD = 1024 * 1024;

export const hex = (bytes) => Buffer.from(bytes).toString('hex');

/** The verified body of groups `from` to `to`, written from the definition in docs/protocol.md. */
export function encode(blob, from, to) {
    const walk = (first, count) => {
        const bytes = blob.subarray(first * GROUP, (first + count) * GROUP);
        const isRoot = bytes.length === blob.length;
        if (count === 1) {
            const wanted = first >= from && first < to;
            return { value: hash(bytes, first * 16, isRoot), parts: wanted ? [bytes] : [] };
        }
        const left = leftLength(count);
        const [one, other] = [walk(first, left), walk(first + left, count - left)];
        const children = Buffer.concat([one.value, other.value]);
        const wanted = first < to && first + count > from;
        const parts = wanted ? [children, ...one.parts, ...other.parts] : [];
        return { value: hashParent(children, isRoot), parts };
    };
    const { value, parts } = walk(0, Math.ceil(blob.length / GROUP));
    return { id: value, body: Buffer.concat(parts) };
}

/** Splits a file as a super-node does. Returns its id, bytes and type, the manifest, and the shards by id. */
export function publish(bytes, type, shardLength = SHARD) {
    const compact = (value) => {
        if (value < 64) return Buffer.from([value << 2]);
        const wide = Buffer.alloc(value < 1 << 14 ? 2 : 4);
        wide.writeUIntLE(value * 4 + (wide.length === 2 ? 1 : 2), 0, wide.length);
        return wide;
    };
    const shards = new Map();
    const entries = [];
    for (let at = 0; at < bytes.length; at += shardLength) {
        const shard = bytes.subarray(at, at + shardLength);
        const length = Buffer.alloc(4);
        length.writeUInt32LE(shard.length);
        const id = hash(shard);
        shards.set(hex(id), shard);
        entries.push(id, length);
    }
    const total = Buffer.alloc(8);
    total.writeBigUInt64LE(BigInt(bytes.length));
    const head = [Buffer.from([1]), compact(type.length), Buffer.from(type), total, compact(entries.length / 2)];
    const manifest = Buffer.concat([...head, ...entries]);
    return { id: hex(hash(manifest)), bytes, type, manifest, shards };
}

/**
 * Starts a relay on loopback. `faults` may change at any time: `damage` (every shard has one wrong
 * byte in its middle), `missing` (status 404), `silent` (sends nothing more), `rate` (bytes per ms),
 * `far` (ms until it answers).
 */
export async function startRelay(contents, faults = {}) {
    const requests = [];
    const [films, shards] = [new Map(), new Map()];
    const add = (content) => {
        films.set(content.id, content);
        for (const [id, shard] of content.shards) shards.set(id, shard);
    };
    contents.forEach(add);
    const server = createServer((request, response) => {
        answer(request, response).catch(() => response.destroy());
    });
    const answer = async (request, response) => {
        const { pathname, searchParams } = new URL(request.url, 'http://relay');
        requests.push(pathname);
        const [, , kind, name] = pathname.split('/');
        response.setHeader('access-control-allow-origin', '*');
        response.setHeader('access-control-expose-headers', 'nsn-code, nsn-first-length, retry-after');
        await sleep(faults.far ?? 0);
        if (pathname === '/health') return response.end('serving');
        if (pathname === '/v1/contents') {
            const listed = contents.map(({ id, type }) => ({ content_id: id, name: 'film.mp4', media_type: type }));
            return response.end(JSON.stringify(listed));
        }
        if (faults.silent) return undefined;
        const film = films.get(name);
        let body = kind === 'shard' ? shards.get(name) : kind === 'manifest' ? film?.manifest : film?.bytes;
        if (!body || faults.missing) {
            response.writeHead(404, { 'nsn-code': 'not_found' });
            return response.end();
        }
        response.setHeader('cache-control', 'max-age=31536000, immutable');
        const groups = (shard) => {
            const [from, to] = ['from', 'to'].map((name) => searchParams.get(name));
            const { body } = encode(shard, Number(from ?? 0), Number(to ?? Math.ceil(shard.length / GROUP)));
            if (faults.damage) body[body.length >> 1] ^= 1;
            return body;
        };
        if (kind === 'shard') {
            body = groups(body);
        } else if (kind === 'manifest') {
            response.setHeader('nsn-first-length', body.length);
            const [first] = film.shards.values();
            if (searchParams.has('to')) body = Buffer.concat([body, groups(first)]);
        } else if (kind === 'content') {
            response.setHeader('content-type', film.type);
            const start = /^bytes=(\d+)-$/.exec(request.headers.range ?? '')?.[1];
            if (start !== undefined) {
                response.statusCode = 206;
                response.setHeader('content-range', `bytes ${start}-${body.length - 1}/${body.length}`);
                body = body.subarray(Number(start));
            }
        }
        response.setHeader('content-length', body.length);
        for (let at = 0; at < body.length && !response.destroyed; at += GROUP) {
            if (faults.silent) return undefined;
            response.write(body.subarray(at, at + GROUP));
            if (faults.rate) await sleep(GROUP / faults.rate);
        }
        return response.end();
    };
    await new Promise((resolve) => server.listen(0, '127.0.0.1', resolve));
    return {
        url: `http://127.0.0.1:${server.address().port}`,
        requests,
        faults,
        add,
        /** Ends like a killed process. */
        kill() {
            server.close();
            server.closeAllConnections();
        },
    };
}
