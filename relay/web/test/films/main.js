/**
 * Converts generated films with `content publish --convert`, and watches them on the node's page: `scripts/web.sh films`.
 *
 * `NSN_FILMS` is the number of seeded films, and `NSN_SEED` the first seed. `NSN_FFMPEG` names a folder with another ffmpeg and
 * ffprobe for the conversion.
 */
import assert from 'node:assert/strict';
import { randomInt } from 'node:crypto';
import { access } from 'node:fs/promises';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { browsers } from '../browsers/launch.js';
import { folder, PROGRAM, run, start, startNode, stopAll, until } from '../nodes.js';
import { control } from '../pages/remote.js';
import { NAMED, PUBLISHED, seeded } from './cases.js';
import { beepsOf, complete, make, SIGNAL } from './make.js';
import { watch } from './watch.js';

/** Seconds by which a beep may miss its flash. */
const MAX_OFFSET = 0.08;

const { NSN_FILMS = 10, NSN_SEED = randomInt(1e9), NSN_FFMPEG, PATH } = process.env;
const withFfmpeg = (...command) => run('env', `PATH=${NSN_FFMPEG ? `${NSN_FFMPEG}:` : ''}${PATH}`, ...command);
const hasZscale = (await withFfmpeg('ffmpeg', '-filters')).stdout.includes(' zscale ');

const node = await startNode('node', '--super-node');
const opened = new Map();
after(async () => {
    for (const browser of opened.values()) await browser.close();
    stopAll();
});

/** Firefox processes sound only with a sound card, so it gets one that discards it. */
async function startSoundServer() {
    const socket = join(folder, 'pulse');
    const modules = ['module-null-sink', `module-native-protocol-unix socket=${socket} auth-anonymous=1`];
    const options = ['-n', '--exit-idle-time=-1', '--use-pid-file=no', ...modules.map((it) => `--load=${it}`)];
    start('pulseaudio', 'pulseaudio', options, { env: { PATH, HOME: folder } });
    await until('the sound server', () => access(socket).then(() => true));
    process.env.PULSE_SERVER = `unix:${socket}`;
}

async function publish(...args) {
    return JSON.parse((await withFfmpeg(PROGRAM, 'content', 'publish', ...args, '--json', '--rpc', node.rpc)).stdout);
}

const median = (numbers) => numbers.toSorted((one, other) => one - other)[Math.floor(numbers.length / 2)];
const part = async (id, name) => (await fetch(`${node.url}/v1/content/${id}/${name}`)).text();

async function checkTracks(film, { content_id: id, warnings }) {
    assert.equal(warnings.length, film.notes.length, warnings.join('\n'));
    film.notes.forEach((note, at) => assert.match(warnings[at], note));

    const playlist = await part(id, 'film.m3u8');
    const count = (text) => playlist.split(text).length - 1;
    assert.equal(count('TYPE=AUDIO'), film.sounds.filter(({ codec }) => codec !== 'apac').length);
    assert.equal(count('TYPE=SUBTITLES'), film.hasUnknownSubtitles ? 0 : film.subtitles.length);

    let betterRate = Infinity;
    for (const [, rate, name] of playlist.matchAll(/^#EXT-X-STREAM-INF.*AVERAGE-BANDWIDTH=(\d+).*\n(.*)/gm)) {
        assert.ok(Number(rate) < betterRate, `a lower quality is not smaller:\n${playlist}`);
        betterRate = Number(rate);

        const probe = '-v error -select_streams v -show_entries packet=flags -of csv'.split(' ');
        const keyframes = (await run('ffprobe', ...probe, `${node.url}/v1/content/${id}/${name}`)).stdout.split(',K').length - 1;
        assert.ok(keyframes >= film.video.end / 11 && keyframes <= 2.5 * film.video.end, `${name} has ${keyframes} keyframes`);
    }
    assert.notEqual(betterRate, Infinity);
}

function checkPictures(film, seen) {
    const { video } = film;
    assert.ok(seen.ended, `it stands at ${seen.time} s: ${seen.error}`);
    const colours = seen.colours.map(({ colour }) => colour).filter((colour) => colour !== 'black');
    assert.deepEqual(colours, ['red', ...film.marks.map(() => 'white'), 'blue']);

    const length = Math.max(video.end, ...film.sounds.map(({ end }) => end)) - film.cut;
    assert.ok(seen.time < length + 1, `it lasts ${seen.time} s`);

    // Browsers stretch one side of pixels that are not square, and keep the other.
    const [width, height] = film.isRotated ? [seen.height, seen.width] : [seen.width, seen.height];
    assert.ok(width >= video.width - 1 || height >= video.height - 1, `it plays in ${width}x${height}`);
    assert.ok(Math.abs(width / height / ((video.width * video.sar) / video.height) - 1) < 0.03, `its shape is ${width}x${height}`);
    assert.equal(seen.hasBars, 'turnsAt' in film);
}

/** Returns how many seconds each beep comes after its flash. */
function soundOffsets(film, sound, seen) {
    // A busy browser drops pictures, so a flash can be seen late, but never early.
    const flashes = seen.colours.filter(({ colour }) => colour === 'white');
    const shifts = flashes.map(({ time }, at) => time - film.marks[at]);
    const shift = Math.min(...shifts);
    assert.ok(Math.max(...shifts) <= shift + SIGNAL + 0.01, `the flashes are shifted by ${shifts}`);

    const near = (mark) => seen.beeps.map((time) => time - mark - shift).filter((offset) => Math.abs(offset) < 0.5);
    return sound ? beepsOf(film, sound).map((mark) => median(near(mark)) ?? Infinity) : [];
}

/** Watches a film with its last sound track. */
async function checkPlayback(context, name, film, id) {
    if (name === 'firefox' && !opened.has(name)) await startSoundServer();
    if (!opened.has(name)) opened.set(name, await control(name, folder));
    const browser = opened.get(name);

    const labels = [...(await part(id, 'film.m3u8')).matchAll(/URI="audio\.(.*)\.m3u8/g)].map(([, label]) => label);
    await browser.goto(`${node.url}/watch/${id}${labels.length > 1 ? `?audio=${labels.at(-1)}` : ''}`);
    await browser.click('h1');
    await until('the first picture', () => browser.run(() => document.querySelector('video').readyState > 0), 20);

    const end = Math.max(film.video.end, ...film.sounds.map((sound) => sound.end));
    const seen = await browser.run(watch, { start: film.marks.at(-1) + 2, end: end - 1.5 });
    checkPictures(film, seen);
    if (name === film.isSoundOffIn) return assert.notEqual(seen.beeps.length, 0, 'it has no sound');

    const offsets = soundOffsets(film, film.sounds[labels.length - 1], seen);
    const report = `the sound is late by ${offsets.map((it) => Math.round(1000 * it)).join(', ')} ms in ${name}`;
    assert.ok(offsets.every((offset) => Math.abs(offset) <= MAX_OFFSET), report);
    if (offsets.length > 0) context.diagnostic(report);
}

const seeds = Array.from({ length: Number(NSN_FILMS) }, (_, at) => Number(NSN_SEED) + at);
const CONVERTED = [...Object.entries(NAMED).map(([name, it]) => [`converted: ${name}`, it]), ...seeds.map((seed) => [`seed ${seed}`, seeded(seed)])];

for (const [number, [name, description]] of CONVERTED.entries()) {
    test(name, async (context) => {
        context.diagnostic(JSON.stringify(description));
        const film = complete(description);
        const publishing = publish(await make(film, `film-${number}`), '--convert');
        if (film.video.codec === 'hdr' && !hasZscale) return assert.rejects(publishing, /HDR films need an ffmpeg with the filter zscale/);

        const published = await publishing;
        await checkTracks(film, published);
        for (const browser of browsers()) await checkPlayback(context, browser, film, published.content_id);
    });
}

for (const [number, [name, description]] of Object.entries(PUBLISHED).entries()) {
    test(`published before: ${name}`, async (context) => {
        const film = complete(description);
        const file = await make(film, `earlier-${number}`);
        await run('ffmpeg', ...`-i ${file} -an -vf scale=-2:360 -preset veryfast -g 20 -b:v ${film.lowerKbit}k lower-${file}`.split(' '));

        const { content_id: id } = await publish(file, '--quality', `lower-${file}`);
        for (const browser of browsers()) await checkPlayback(context, browser, film, id);
    });
}
