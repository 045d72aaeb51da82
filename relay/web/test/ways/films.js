/** The files that the test publishes. All have pictures and a tone. */
/* global AudioContext, clearInterval, MediaRecorder, setInterval */
import assert from 'node:assert/strict';
import { readFile, writeFile } from 'node:fs/promises';
import { basename, join } from 'node:path';
import { ffmpeg } from '../browsers/media.js';
import { run } from '../uploads/clients.js';
import { folder } from './hosts.js';

/** Length of the films, and of the one in 4K. */
export const SECONDS = 4;
const SECONDS_4K = 12;

export const CUE = 'Grüße from the subtitles';
export const SUBTITLES = join(folder, 'film.srt');
export const POSTER = join(folder, 'poster.jpg');

export const H264 = '-c:v libx264 -preset ultrafast -pix_fmt yuv420p -force_key_frames expr:gte(t,n_forced*2)';
export const HEVC = '-c:v libx265 -preset ultrafast -pix_fmt yuv420p -tag:v hvc1 -x265-params log-level=none';

/** Frequency of the next tone, in Hz. Each film has its own, so that no two share an id or a shard. */
let frequency = 400;

/** @type {(name: string, options: string) => Promise<string>} */
async function make(name, options) {
    await ffmpeg(folder, ...options.split(' '), name);
    return join(folder, name);
}

const tone = () => `-f lavfi -i sine=${frequency++}:r=48000`;

/** The pictures are just large enough for a conversion to add a second quality. */
const sources = () => `-f lavfi -i testsrc=s=640x480:r=10 ${tone()}`;

export const makeFilm = (codec = H264, name = `${frequency}.mp4`) => make(name, `${sources()} -t ${SECONDS} ${codec}`);

export async function makeAttachments() {
    await writeFile(SUBTITLES, `1\n00:00:00,000 --> 00:00:0${SECONDS},000\n${CUE}\n`);
    await make(basename(POSTER), '-f lavfi -i smptebars=s=640x480 -frames:v 1');
}

/** @type {(path: string) => Promise<File>} */
export const asFile = async (path) => new File([await readFile(path)], basename(path));

/** What ffprobe finds in a file. @param {string} path */
export const probe = async (path) => JSON.parse(await run('ffprobe', ...'-v error -of json -show_format -show_streams'.split(' '), path));

/** Runs in a page: records a canvas and a tone, and returns the bytes. @param {number} seconds */
async function record(seconds) {
    const canvas = Object.assign(document.createElement('canvas'), { width: 320, height: 180 });
    const pen = canvas.getContext('2d');
    const painting = setInterval(() => {
        pen.fillStyle = 'white';
        pen.fillRect(0, 0, 320, 180);
        pen.fillStyle = 'navy';
        pen.fillRect((performance.now() / 20) % 200, 0, 120, 180);
    }, 70);

    const audio = new AudioContext();
    const oscillator = audio.createOscillator();
    const { stream } = oscillator.connect(audio.createMediaStreamDestination());
    oscillator.start();
    await audio.resume();
    stream.addTrack(canvas.captureStream().getVideoTracks()[0]);

    // In slices, as recording apps do. The file then states no length.
    const slices = [];
    const recorder = new MediaRecorder(stream, { mimeType: 'video/webm' });
    recorder.ondataavailable = ({ data }) => slices.push(data);
    recorder.onstart = () => setTimeout(() => recorder.stop(), seconds * 1000);
    recorder.start(500);
    await new Promise((resolve) => (recorder.onstop = resolve));
    clearInterval(painting);
    return [...new Uint8Array(await new Blob(slices).arrayBuffer())];
}

/** @param {import('puppeteer-core').Page} page */
async function makeRecording(page) {
    const path = join(folder, 'browser.webm');
    await writeFile(path, Buffer.from(await page.evaluate(record, SECONDS)));
    assert.equal((await probe(path)).format.duration, undefined);

    const times = await run('ffprobe', ...'-v error -of default=nw=1:nk=1 -show_entries packet=pts_time'.split(' '), path);
    return { path, seconds: Math.max(...times.split('\n').map(Number)) };
}

/** Five pictures a second shorten the conversion. Coarse grain gives the smaller qualities the bit rates of a real film. */
async function make4k() {
    const grain = 'testsrc2=s=640x360:r=5,noise=alls=30:allf=t,scale=3840:2160:flags=fast_bilinear';
    await make('4k-piece.mp4', `-f lavfi -i ${grain} -t 2 ${H264} -b:v 44M -maxrate 44M -bufsize 10M -x264-params nal-hrd=cbr`);
    const path = await make('4k.mp4', `-stream_loop -1 -i 4k-piece.mp4 ${tone()} -t ${SECONDS_4K} -c:v copy`);

    const [{ width, height, bit_rate: rate }] = (await probe(path)).streams;
    assert.ok(width === 3840 && height === 2160 && Math.abs(rate - 44e6) < 2e6, `${width}x${height} at ${rate} bit/s`);
    return { path, seconds: SECONDS_4K };
}

/**
 * Files as devices and programs write them. The uploader adds subtitles to those with `hasSubtitles`.
 * @param {import('puppeteer-core').Page} page Of Chromium, for its MediaRecorder.
 */
export async function makeOrdinaryFiles(page) {
    const camcorder = '-r 25 -c:v libx264 -preset ultrafast -pix_fmt yuv420p -flags +ildct+ilme -c:a ac3 -f mpegts -mpegts_m2ts_mode 1';
    const files = [
        { path: await makeFilm(H264, 'index-at-end.mp4') },
        { path: await makeFilm(H264, 'h264.mov') },
        { path: await makeFilm(HEVC, 'hevc.mov') },
        { path: await makeFilm(`${H264} -c:a aac`, 'obs.mkv'), hasSubtitles: true },
        { ...(await makeRecording(page)), hasSubtitles: true },
        { path: await makeFilm(camcorder, 'camcorder.MTS') },
        { path: await make('song.mp3', `${tone()} -t ${SECONDS}`), hasPictures: false },
        { ...(await make4k()), is4k: true },
    ];
    return files.map((file) => ({ name: basename(file.path), seconds: SECONDS, hasPictures: true, hasSubtitles: false, ...file }));
}
