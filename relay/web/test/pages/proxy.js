/** A viewer's line for benchmarks: a TCP proxy with a round-trip time, whose connections share one downstream rate. */
/* global setInterval, clearInterval */
import { once } from 'node:events';
import { connect, createServer } from 'node:net';
import { setTimeout as sleep } from 'node:timers/promises';

/** Bytes that a connection sends in its turn, and ms between two rounds. */
const PACKET = 1400;
const TICK = 10;

/** Bytes per ms at 1 Mbit/s. */
const MBIT = 125;

/**
 * @typedef {import('node:net').Socket} Socket
 * @typedef {{ client: Socket, origin: Socket, packets: Buffer[] }} Flow
 * @typedef {{ rtt: number, mbit: number }} Line The round-trip time is in ms.
 * @typedef {(seconds: number) => number} Rate Mbit/s by the time since the rate was set.
 */

/** Connects a client to a local port. @type {(client: Socket, port: number, rtt: number) => Flow} */
function openFlow(client, port, rtt) {
    const origin = connect({ host: '127.0.0.1', port, noDelay: true });
    for (const socket of [client, origin]) socket.on('error', () => undefined);

    // The handshake takes a round trip, and the server sends on until it learns of the end.
    const established = sleep(rtt);
    client.on('data', (bytes) => established.then(() => setTimeout(() => origin.write(bytes), rtt / 2)));
    client.on('close', () => setTimeout(() => origin.destroy(), rtt / 2));
    origin.on('close', () => setTimeout(() => client.end(), rtt / 2));
    return { client, origin, packets: [] };
}

/** Reads a packet of each flow in turn. Returns the bytes left of `credit`. @type {(flows: Flow[], credit: number) => number} */
function takePackets(flows, credit) {
    for (let idle = 0; credit > 0 && idle < flows.length; flows.push(flows.shift())) {
        const [{ origin, packets }] = flows;
        const packet = origin.read(Math.min(PACKET, origin.readableLength));
        if (packet) packets.push(packet);
        credit -= packet?.length ?? 0;
        idle = packet ? 0 : idle + 1;
    }
    return credit;
}

/**
 * Starts a line to the local server at `target`. It loses no packets, and has no slow start.
 * @type {(target: string, line: Line) => Promise<{ url: string, setRate: (rate: Rate) => void, close: () => void }>}
 */
export async function startProxy(target, { rtt, mbit }) {
    /** @type {Flow[]} */
    let flows = [];
    const server = createServer({ noDelay: true }, (client) => flows.push(openFlow(client, Number(new URL(target).port), rtt)));
    await once(server.listen(0, '127.0.0.1').unref(), 'listening');

    let currentRate = () => mbit;
    let before = performance.now();
    let credit = 0;
    const timer = setInterval(() => {
        const now = performance.now();
        flows = flows.filter(({ origin }) => !origin.destroyed);
        credit = takePackets(flows, Math.min(credit, 0) + (now - before) * MBIT * currentRate());
        before = now;

        for (const { client, packets } of flows) {
            const bytes = Buffer.concat(packets.splice(0));
            if (bytes.length > 0) setTimeout(() => client.write(bytes), rtt / 2);
        }
    }, TICK).unref();

    return {
        url: `http://127.0.0.1:${server.address().port}`,
        setRate(rate) {
            const began = performance.now();
            currentRate = () => rate((performance.now() - began) / 1000);
        },
        close() {
            clearInterval(timer);
            server.close();
            flows.forEach(({ origin }) => origin.destroy());
        },
    };
}
