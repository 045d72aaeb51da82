/** MediaMTX as a rival for low-latency HLS. It is optional, and found by `PATH`. */
import { spawnSync } from 'node:child_process';
import { writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { folder, freePorts, start, until } from '../nodes.js';
import { startClock } from './clock.js';

/** @type {() => boolean} */
export const hasMediaMtx = () => spawnSync('mediamtx', ['--version']).status === 0;

/** Streams the clock through MediaMTX on loopback, with its defaults for HLS. Returns the playlist's address. @type {() => Promise<string>} */
export async function startMediaMtx() {
    const [rtmp, hls] = await freePorts(2);
    const unused = { rtsp: false, webrtc: false, srt: false };
    const settings = { ...unused, rtmpAddress: `127.0.0.1:${rtmp}`, hlsAddress: `127.0.0.1:${hls}`, hlsAlwaysRemux: true, paths: { live: {} } };
    await writeFile(join(folder, 'mediamtx.yml'), JSON.stringify(settings));

    const server = start('mediamtx', 'mediamtx', ['mediamtx.yml']);
    await until('MediaMTX', async () => (await server.log()).includes(settings.hlsAddress));
    startClock(rtmp);

    const playlist = `http://${settings.hlsAddress}/live/index.m3u8`;
    await until('the stream of MediaMTX', async () => (await fetch(playlist)).ok);
    return playlist;
}
