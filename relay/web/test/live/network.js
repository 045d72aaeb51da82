/** A sender of live streams, ffmpeg as its encoder, and a lossy line to a node. */
/* global setInterval */
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { SAMPLE } from '../browsers/media.js';
import { folder, freePorts, PROGRAM, run, start, until } from '../nodes.js';
import { CLOCK } from './clock.js';

/** Address of the test account Alice, which is the chain's root too. */
export const ALICE = '5GrwvaEF5zXb26Fz9rcQpDWS57CtERHpNehXCPcNoHGKutQY';

/** Ms for which a packet may wait for a slow line, which drops further ones. */
const MAX_QUEUE = 100;

await writeFile(join(folder, 'account.key'), '//Alice');

/** The option for further qualities of the clock, and the picture size of the first one. The second is sound alone. */
export const SMALL = { width: 128, height: 72 };
export const QUALITIES = `--qualities=${SMALL.height}`;

/** @type {(node: { url: string }) => string} */
export const channelAt = ({ url }) => `${url}/v1/live/${ALICE}`;

/** @type {(node: { url: string }) => Promise<{ stream: number, depth: number, is_ended: boolean, qualities?: { is_available: boolean }[] }>} */
export const statusAt = async (node) => (await fetch(`${channelAt(node)}.json`)).json();

/** Waits until a node has further qualities, and offers all. @type {(node: { url: string }) => ReturnType<typeof statusAt>} */
export function allQualitiesAt(node) {
    return until('all qualities', async () => {
        const status = await statusAt(node);
        return status.qualities.length > 0 && status.qualities.every(({ is_available }) => is_available) && status;
    });
}

/** Makes a relay follow the channel for as long as it runs. @type {(relay: { url: string }) => void} */
export function keepFollowing(relay) {
    const ask = async () => (await fetch(`${channelAt(relay)}/head`)).arrayBuffer();
    setInterval(() => ask().catch(() => undefined), 1000).unref();
}

/** The status with which an address answers. @type {(url: string, headers?: Record<string, string>) => Promise<number>} */
export async function statusCode(url, headers = {}) {
    const response = await fetch(url, { headers });
    await response.body?.cancel();
    return response.status;
}

/** Sends `seconds` of a file to a sender, at `speed` times real time. @type {(sender: { port: string }, file: string, seconds: number, speed: number) => Promise<unknown>} */
export function push({ port }, file, seconds, speed) {
    return run('ffmpeg', ...`-nostdin -v error -readrate ${speed} -stream_loop -1 -i ${file} -t ${seconds} -c copy -f flv rtmp://127.0.0.1:${port}/live`.split(' '));
}

/** Starts `nsn-node live` with these options. `encode` starts its encoder, which shows the clock at 1 Mbit/s. */
export const startSender = (name, node, ...options) => startSenderOf(PROGRAM, name, node, ...options);

/** The same with another nsn-node, such as a released one. */
export async function startSenderOf(program, name, node, ...options) {
    const [port] = await freePorts(1);
    const child = start(name, program, ['live', '--listen', `127.0.0.1:${port}`, '--rpc', node.rpc, ...options]);
    await until('the sender', async () => (await child.log()).includes('waiting for the encoder'), 60);
    const encode = (size = '320:180', ...more) => {
        const input = ['-v', 'warning', '-re', '-stream_loop', '-1', '-i', SAMPLE, '-vf', `scale=${size},${CLOCK}`];
        const rate = '-b:v 900k -maxrate 900k -bufsize 900k -x264-params nal-hrd=cbr -b:a 96k';
        // The default preset of OBS.
        const output = `-c:v libx264 -preset veryfast -g 30 -c:a aac ${rate} -f flv rtmp://127.0.0.1:${port}/live`;
        // Linux shares CPU time between sessions. Without one of its own, it falls behind the clock beside other tests.
        return start('encoder', 'ffmpeg', [...input, ...more, ...output.split(' ')], { detached: true });
    };
    return Object.assign(child, { encode, port });
}

/**
 * A line to the shard service of a node, with a `delay` in ms and a `loss` in each direction. It counts the bytes
 * that clients send and receive. Its `mbit` limits the rate towards them.
 */
export async function startLine(node, delay, loss) {
    const [front, backs] = [createSocket('udp4').unref(), new Map()];
    const line = { sent: 0, received: 0, mbit: Infinity };
    const pass = (send, wait = 0) => Math.random() >= loss && setTimeout(send, delay + wait);
    let busyUntil = 0;
    const enqueue = (length, send) => {
        const wait = Math.max(0, busyUntil - performance.now());
        if (wait > MAX_QUEUE) return;
        busyUntil = performance.now() + wait + (8 * length) / (1000 * line.mbit);
        pass(send, wait);
    };
    front.on('message', (bytes, { port }) => {
        if (!backs.has(port)) {
            backs.set(port, createSocket('udp4').unref());
            backs.get(port).bind(0, '127.0.0.1').on('message', (bytes) => {
                line.received += bytes.length + 28;
                enqueue(bytes.length + 28, () => front.send(bytes, port, '127.0.0.1'));
            });
        }
        // With the headers of IP and UDP.
        line.sent += bytes.length + 28;
        pass(() => backs.get(port).send(bytes, Number(node.ports.shards), '127.0.0.1'));
    });
    await once(front.bind(0, '127.0.0.1'), 'listening');
    return Object.assign(line, { address: `/ip4/127.0.0.1/udp/${front.address().port}/quic-v1/p2p/${node.peer}` });
}
