/**
 * `relay.live_viewers`: 1,000 viewers of a stream of 1 Mbit/s at two relays, beside a validator. The argument is the
 * duration in seconds. A viewer plays from 1 s after its first part, and stalls if a part is not there in time.
 */
import assert from 'node:assert/strict';
import { stat, readdir } from 'node:fs/promises';
import { connect } from 'node:net';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { folder, startNode, stopAll, until } from '../nodes.js';
import { report } from '../pages/results.js';
import { ALICE, startLine, startSender } from './network.js';

const [VIEWERS, SECONDS] = [1000, Number(process.argv[2] ?? 120)];

/** Ms that a viewer has buffered when it begins, that a slot lasts, and between the starts of two viewers. */
const [BUFFER, SLOT, RAMP] = [1000, 3000, 10];

/** The first and the last arrival of each part at the viewers that waited for it, by the part's time; all in ms. */
const arrivals = new Map();

/** Parts that a viewer may get at once when it joins. */
const BACKLOG = 4;

/** The receive buffer of all viewers. */
const buffer = Buffer.alloc(256 * 1024);

/**
 * Requests a chunked answer, and returns its socket. The bytes that `onData` gets are valid only during the call.
 * `node:http` allocates for each read, and would take as much CPU time as both relays.
 */
function getChunked(url, onData) {
    const { hostname, port, host, pathname } = new URL(url);
    /** The line that is being read, and the bytes left of the current chunk. */
    let [line, left] = ['', 0];
    const callback = (length) => {
        for (let at = 0; at < length; ) {
            if (left > 0) {
                const bytes = buffer.subarray(at, Math.min(at + left, length));
                [at, left] = [at + bytes.length, left - bytes.length];
                onData(bytes);
            } else if ((line += String.fromCharCode(buffer[at++])).endsWith('\n')) {
                // No line of the head is a hexadecimal number.
                if (/^[\da-f]+\r\n$/i.test(line)) left = parseInt(line, 16);
                line = '';
            }
        }
    };
    const socket = connect({ host: hostname, port, onread: { buffer, callback } });
    socket.write(`GET ${pathname} HTTP/1.1\r\nHost: ${host}\r\nConnection: close\r\n\r\n`);
    return socket;
}

/** Reads an endless answer as a player needs it. */
function watch(url) {
    const viewer = { stalls: 0, parts: 0, isLost: false };
    /** The `moof` that is being read, the bytes left of the current box, and when the picture at time 0 is due. */
    let [header, left, kind, time, zero] = [Buffer.alloc(0), 0];
    const onBox = () => {
        if (kind === 'moof') time = Number(header.readBigUInt64BE(header.indexOf('tfdt') + 8));
        header = Buffer.alloc(0);
        if (kind !== 'mdat') return;
        const now = performance.now();
        zero ??= now + BUFFER - time;
        if (++viewer.parts > BACKLOG) arrivals.set(time, [arrivals.get(time)?.[0] ?? now, now]);
        if (now > zero + time) [zero, viewer.stalls] = [now + BUFFER - time, viewer.stalls + 1];
    };
    const onData = (bytes) => {
        for (let at = 0; at < bytes.length; ) {
            const isHeader = header.length < 8;
            const length = Math.min(isHeader ? 8 - header.length : left, bytes.length - at);
            if (isHeader || kind === 'moof') header = Buffer.concat([header, bytes.subarray(at, at + length)]);
            at += length;
            if (header.length < 8) continue;
            if (isHeader) [left, kind] = [header.readUInt32BE(0) - 8, header.toString('latin1', 4, 8)];
            else left -= length;
            if (left === 0) onBox();
        }
    };
    const lose = () => (viewer.isLost = true);
    return Object.assign(viewer, { socket: getChunked(url, onData).on('close', lose).on('error', lose) });
}

const viewers = [];
try {
    const validator = await startNode('validator', '--super-node', { chain: 'dev' });
    const relays = await Promise.all(['one', 'two'].map((name) => startNode(name, '--relay', { join: validator, chain: 'dev' })));
    const line = await startLine(validator, 0, 0);
    const sender = await startSender('sender', validator, '--account', 'account.key', '--to', line.address);
    sender.encode();
    for (const { url } of relays) await until('the stream', async () => (await fetch(`${url}/v1/live/${ALICE}/head`)).status === 200, 60);
    const slot = async () => {
        const { number, digest } = await validator.call('chain_getHeader');
        // The first item of the digest ends with the slot.
        return Number(Buffer.from(digest.logs[0].slice(-16), 'hex').readBigUInt64LE()) - Number(number);
    };
    const unused = await slot();
    for (; viewers.length < VIEWERS; await sleep(RAMP)) viewers.push(watch(`${relays[viewers.length % 2].url}/v1/live/${ALICE}.mp4`));
    await sleep(SECONDS * 1000);
    const [before, lost] = [await validator.call('chain_getHeader'), viewers.filter(({ isLost }) => isLost).length];
    const stalls = viewers.reduce((sum, { stalls }) => sum + stalls, 0);
    // The two reasons for a stall: a part comes late from encoder and sender, or takes long to reach all viewers.
    const offsets = Array.from(arrivals, ([time, [first]]) => first - time);
    const jitter = Math.round(Math.max(...offsets) - Math.min(...offsets));
    const fanOut = Math.round(Math.max(...Array.from(arrivals.values(), ([first, last]) => last - first)));
    const [recording] = await readdir(join(folder, 'live'));
    const fetched = await Promise.all(relays.map((relay) => relay.metric('nsn_relay_live_fetched_bytes_total')));
    const { size } = await stat(join(folder, 'live', recording, 'stream.mp4'));
    await sleep(SLOT);
    assert.notEqual((await validator.call('chain_getHeader')).number, before.number);
    sender.kill('SIGINT');
    await sender.ended;
    const film = (await (await fetch(`${validator.url}/v1/contents`)).json())[0].total_len;
    const detail = {
        viewers: VIEWERS,
        lost,
        jitter_ms: jitter,
        fan_out_ms: fanOut,
        fewest_parts: Math.min(...viewers.map(({ parts }) => parts)),
        slots_missed: (await slot()) - unused,
        fetched_by_relays: fetched.map((bytes) => Number((bytes / size).toFixed(3))),
        sent_by_sender: Number((line.sent / film).toFixed(3)),
    };
    report('relay.live_viewers', [{ value: stalls, unit: 'stalls', atMost: 0, detail }]);
    const isOnce = Math.max(...detail.fetched_by_relays) <= 1 && detail.sent_by_sender < 1.2;
    if (stalls + lost + detail.slots_missed > 0 || !isOnce || detail.fewest_parts < SECONDS) process.exitCode = 1;
} finally {
    viewers.forEach(({ socket }) => socket.destroy());
    stopAll();
}
