/** A sender of live streams, ffmpeg as its encoder, and a lossy line to a node. */
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { SAMPLE } from '../browsers/media.js';
import { folder, freePorts, PROGRAM, start, until } from '../nodes.js';
import { CLOCK } from './clock.js';

/** Address of the test account Alice, which is the chain's root too. */
export const ALICE = '5GrwvaEF5zXb26Fz9rcQpDWS57CtERHpNehXCPcNoHGKutQY';

await writeFile(join(folder, 'account.key'), '//Alice');

/** Starts `nsn-node live` with these options. `encode` starts its encoder, which shows the clock at 1 Mbit/s. */
export async function startSender(name, node, ...options) {
    const [port] = await freePorts(1);
    const child = start(name, PROGRAM, ['live', '--listen', `127.0.0.1:${port}`, '--rpc', node.rpc, ...options]);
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
 * that clients send and receive.
 */
export async function startLine(node, delay, loss) {
    const [front, backs] = [createSocket('udp4').unref(), new Map()];
    const line = { sent: 0, received: 0 };
    const pass = (send) => Math.random() >= loss && setTimeout(send, delay);
    front.on('message', (bytes, { port }) => {
        if (!backs.has(port)) {
            backs.set(port, createSocket('udp4').unref());
            backs.get(port).bind(0, '127.0.0.1').on('message', (bytes) => {
                line.received += bytes.length + 28;
                pass(() => front.send(bytes, port, '127.0.0.1'));
            });
        }
        // With the headers of IP and UDP.
        line.sent += bytes.length + 28;
        pass(() => backs.get(port).send(bytes, Number(node.ports.shards), '127.0.0.1'));
    });
    await once(front.bind(0, '127.0.0.1'), 'listening');
    return Object.assign(line, { address: `/ip4/127.0.0.1/udp/${front.address().port}/quic-v1/p2p/${node.peer}` });
}
