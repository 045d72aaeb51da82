/**
 * Makes a film from its description. A box in its middle is red at first, blue at last, and flashes white at each mark,
 * where all sound tracks beep.
 *
 * Times are seconds. A track has `start` and `end`, and sound may have a `gap` without packets.
 */
import { Buffer } from 'node:buffer';
import { readFile, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { folder, run } from '../nodes.js';

/** Their distances differ, so that a shift is never taken for another mark. */
const MARKS = [0.8, 1.6, 2.8, 3.8, 7.2, 8.6];

/** Length of a flash and a beep, and of the first and the last colour. */
export const SIGNAL = 0.3;
const EDGE = 0.5;

/** Without `-qmax`, x264 gives up the colours of the box at a low rate. */
const VIDEO_CODECS = {
    h264: 'libx264 -preset veryfast -sc_threshold 0 -qmax 40',
    'h264 with 10 bits': 'libx264 -preset ultrafast -qmax 50 -pix_fmt yuv420p10le',
    hevc: 'libx265 -preset ultrafast -x265-params log-level=none',
    hdr: 'libx265 -preset ultrafast -x265-params log-level=none -pix_fmt yuv420p10le -color_primaries bt2020 -color_trc arib-std-b67 -colorspace bt2020nc',
    vp8: 'libvpx -deadline realtime -cpu-used 8',
    vp9: 'libvpx-vp9 -deadline realtime -cpu-used 8',
    mpeg4: 'mpeg4',
    mpeg2: 'mpeg2video',
};

/** ffmpeg cannot write the spatial audio of an iPhone, so ALAC gets its tag afterwards. */
const SOUND_CODECS = { apac: 'alac', opus: 'libopus', vorbis: 'libvorbis', mp3: 'libmp3lame', pcm: 'pcm_s16le' };

const ffmpeg = (options) => run('ffmpeg', '-v', 'error', '-y', ...options.trim().split(/\s+/));

/** Fills in what a description leaves out. */
export function complete({ video, sounds = [{}], ...rest }) {
    const pictures = { codec: 'h264', width: 320, height: 180, rate: 10, group: 20, kbit: 1000, sar: 1, start: 0, end: 5, ...video };
    const film = { container: 'mp4', subtitles: [], notes: [], cut: 0, ...rest, video: pictures };
    film.sounds = sounds.map((sound) => ({ codec: 'aac', hertz: 48_000, channels: 2, start: 0, end: pictures.end, ...sound }));

    film.first = Math.max(pictures.start, film.cut);
    const marks = MARKS.map((time) => Math.round(time * pictures.rate) / pictures.rate);
    film.marks = marks.filter((time) => time > film.first + EDGE && time + SIGNAL < pictures.end - EDGE);
    return film;
}

/** The marks at which a sound track beeps: those that are well within it. */
export function beepsOf({ marks }, { start, end, gap }) {
    const isInGap = (time) => gap && time + SIGNAL > gap.start && time - SIGNAL < gap.end;
    return marks.filter((time) => time - SIGNAL > start && time + SIGNAL < end && !isInGap(time));
}

const during = (times) => ['0', ...times.map((time) => `between(t,${time - 0.001},${time + SIGNAL})`)].join('+');

function pictures({ video, first, marks }) {
    const box = (colour, when) => `drawbox=iw/3:ih/3:iw/3:ih/3:${colour}:fill:enable='${when}'`;
    const boxes = [box('black', 1), box('white', during(marks)), box('red', `between(t,${first},${first + EDGE})`), box('blue', `gte(t,${video.end - EDGE})`)];
    const source = `testsrc2=s=${video.width}x${video.height}:r=${video.rate}:d=${video.end},scale=${video.width}:${video.height}`;
    return `${source},${boxes},trim=start=${video.start},setsar=${video.sar}`;
}

function sound(film, track) {
    const { hertz, start, end, gap } = track;
    const source = `aevalsrc='0.8*sin(5000*t)*(${during(beepsOf(film, track))})':s=${hertz}:d=${end},atrim=start=${start}`;
    return `${source}${gap ? `,aselect='not(between(t,${gap.start},${gap.end}))'` : ''}`;
}

async function encode(film, file) {
    const { video, sounds, subtitles, container } = film;
    await writeFile(join(folder, 'text.srt'), '1\n00:00:01,000 --> 00:00:02,000\nHello\n');

    const inputs = [pictures(film), ...sounds.map((track) => sound(film, track))].map((graph) => `-f lavfi -i ${graph}`);
    const textCodec = { mkv: 'srt', webm: 'webvtt' }[container] ?? 'mov_text';
    const tracks = [
        `-map 1 -fps_mode passthrough -pix_fmt yuv420p -c:v ${VIDEO_CODECS[video.codec]} -g ${video.group} -b:v ${video.kbit}k`,
        ...sounds.map(({ codec, channels }, at) => `-map ${at + 2} -c:a:${at} ${SOUND_CODECS[codec] ?? codec} -ac:a:${at} ${channels}`),
        ...subtitles.map((language, at) => `-map 0 -c:s ${textCodec} -metadata:s:s:${at} language=${language}`),
    ];
    await ffmpeg(`-copyts -i text.srt ${inputs.join(' ')} ${tracks.join(' ')} ${file}`);
}

/** Replaces a text in the bytes of a file. */
async function patch(file, text, replacement) {
    const bytes = await readFile(join(folder, file), 'latin1');
    await writeFile(join(folder, file), Buffer.from(bytes.replaceAll(text, replacement), 'latin1'));
}

/** Joins the film's first part with the rest of one that stands upright. */
async function turn(film, file) {
    const { video, turnsAt, container } = film;
    await encode({ ...film, video: { ...video, width: video.height, height: video.width } }, `upright-${file}`);
    await writeFile(join(folder, 'parts.txt'), `file ${file}\noutpoint ${turnsAt}\nfile upright-${file}\ninpoint ${turnsAt}\n`);
    await ffmpeg(`-f concat -i parts.txt -c copy -f ${container} turned-${file}`);
    return `turned-${file}`;
}

/** Returns the name of the new file in the folder of the test. */
export async function make(film, stem) {
    const file = `${stem}.${film.container}`;
    await encode(film, file);

    if (film.sounds.some(({ codec }) => codec === 'apac')) await patch(file, 'alac', 'apac');
    if (film.hasUnknownSubtitles) await patch(file, 'S_TEXT/UTF8', 'S_TEXT/NONE');
    if (film.turnsAt) return turn(film, file);
    if (!film.cut && !film.isRotated) return file;

    await ffmpeg(`${film.cut ? `-seek_timestamp 1 -ss ${film.cut}` : ''} -i ${file} -map 0 -c copy ${film.isRotated ? '-metadata:s:v rotate=90' : ''} edited-${file}`);
    return `edited-${file}`;
}
