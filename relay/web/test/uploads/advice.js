/** What the upload page says about the files of ordinary devices, on a node without an upload worker. */
/* global DataTransfer, DragEvent, MediaRecorder, clearInterval, setInterval */
import assert from 'node:assert/strict';
import { writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { test } from 'node:test';
import { browsers } from '../browsers/launch.js';
import { ffmpeg, SAMPLE } from '../browsers/media.js';
import { until } from '../nodes.js';
import { bearer } from './clients.js';
import { HEVC, person } from './page.js';

/** Each file with ffmpeg's options for it, and the whole advice when subtitles are chosen too. */
const FILES = [
    { file: 'plain.mp4', options: '-c copy', advice: /^$/ },
    { file: 'phone.mov', options: HEVC, advice: /^Some viewers will get no picture.*HEVC.*everywhere.$/ },
    { file: 'camera.mov', options: '-c:v copy -c:a pcm_s16le', advice: /^Some viewers will get no sound.*no subtitles/ },
    { file: 'camcorder.MTS', options: '-c:v copy -c:a ac3 -mpegts_m2ts_mode 1', advice: /^Most viewers .* download.*no subtitles/ },
    { file: 'heavy.mp4', options: '-preset ultrafast -b:v 44M -maxrate 44M -bufsize 1M -nal-hrd vbr -x264-params filler=1', advice: /^The film needs 4\d Mbit/ },
    { file: 'screen.mkv', options: '-c copy', advice: /^Some viewers .* download.*Matroska.*everywhere.Viewers will get no subtitles/ },
    { file: 'black.mp4', options: '-preset ultrafast -vf drawbox=t=fill', advice: /^$/ },
];

/** Runs in a page: records a second with MediaRecorder, and drops the file. */
async function dropRecording() {
    const canvas = document.createElement('canvas');
    const context = canvas.getContext('2d');
    const drawing = setInterval(() => context.fillText(Date.now(), 9, 9), 40);
    const recorder = new MediaRecorder(canvas.captureStream(), { mimeType: 'video/webm' });
    const pieces = [];
    recorder.start(200);
    await new Promise((resolve) => (recorder.ondataavailable = ({ data }) => pieces.push(data) > 4 && resolve()));
    recorder.stop();
    clearInterval(drawing);

    const dataTransfer = new DataTransfer();
    dataTransfer.items.add(new File(pieces, 'recording.webm'));
    // Firefox hides the files of a `dataTransfer` that is given to the constructor.
    document.body.dispatchEvent(Object.defineProperty(new DragEvent('drop', { bubbles: true }), 'dataTransfer', { value: dataTransfer }));
}

/** @param {{ node(): { url: string, publish(...options: string[]): Promise<string> }, invite(name: string): Promise<string>, folder: string }} setup */
export function testAdvice({ node, invite, folder }) {
    for (const name of browsers().filter((it) => it !== 'webkit')) {
        test(`${name} says what viewers will get before it sends a file`, async (context) => {
            for (const { file, options } of FILES) await ffmpeg(folder, '-y', '-i', SAMPLE, '-t', '1', ...options.split(' '), file);
            await writeFile(join(folder, 'advice.srt'), `1\n00:00:00,000 --> 00:00:01,000\n${name}\n`);
            const token = await invite(`advice-${name}`);

            const { browser, shows, pick, inspect } = await person(context, name, folder);
            const sent = [];
            browser.page.on('request', (request) => request.method() !== 'GET' && sent.push(request));
            /** @type {(id: string) => Promise<string>} */
            const textOf = (id) => browser.run((wanted) => document.getElementById(wanted).textContent, id);
            const upload = async () => {
                const before = await textOf('link');
                await browser.click('#start');
                await until('a new link', async () => (await textOf('link')) !== before);
            };

            await browser.goto(`${node().url}/upload#${token}`);
            await shows(/You can upload/);
            await pick('subtitles', join(folder, 'advice.srt'));
            for (const { file, advice } of FILES) {
                await pick('film', join(folder, file));
                assert.match(await textOf('advice'), advice, file);
            }

            // A click that comes before the warning sends nothing.
            await browser.run(`(${dropRecording})().then(() => document.querySelector('#start').click())`);
            await shows(/does not state its length[^]*no subtitles/);
            assert.equal(await browser.run(() => document.activeElement.id), 'advice');
            assert.equal(sent.length, 0);

            await pick('film', join(folder, 'screen.mkv'));
            await inspect('advice');
            await upload();
            assert.equal(await textOf('notice'), '', 'a warning is repeated');
            assert.doesNotMatch(sent[0].headers()['upload-metadata'], /register/);

            sent.length = 0;
            await pick('film', join(folder, 'black.mp4'));
            await upload();

            const id = await node().publish(join(folder, 'plain.mp4'), '--subtitles', `en=${join(folder, 'advice.srt')}`);
            await writeFile(join(folder, 'saved.mp4'), (await fetch(`${node().url}/v1/content/${id}`)).body);
            await pick('film', join(folder, 'saved.mp4'));
            await shows(/keeps the qualities/);
            await upload();

            const { invitation } = await (await fetch(`${node().url}/v1/uploads`, { headers: bearer(token) })).json();
            assert.deepEqual(sent.filter((request) => request.url().endsWith('poster.jpg')), []);
            assert.equal(invitation.links.at(-1).content_id, id);
        });
    }
}
