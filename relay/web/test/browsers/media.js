/** Films for the tests, made from the sample of the repository. */
import { execFile } from 'node:child_process';
import { readFile, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';
import { publish } from '../relay.js';

export const SAMPLE = fileURLToPath(new URL('../../../../scripts/media/sample.mp4', import.meta.url));

export const ffmpeg = (folder, ...options) => promisify(execFile)('ffmpeg', ['-v', 'error', ...options], { cwd: folder });

/** The sample five times, with the index at the front: 60 s with 100 kB a second. Returns its path. */
export async function makeFilm(folder) {
    await ffmpeg(folder, '-stream_loop', '4', '-i', SAMPLE, '-c', 'copy', '-movflags', '+faststart', 'film.mp4');
    return join(folder, 'film.mp4');
}

/**
 * Two qualities of the sample, 160 and 640 pixels wide, as HLS. Returns the contents; the last one is
 * the playlist to play.
 */
export async function makeLadder(folder) {
    const contents = [];
    const add = (bytes, type) => contents[contents.push(publish(Buffer.from(bytes), type)) - 1].id;
    const hls = '-t 8 -f hls -hls_time 2 -hls_playlist_type vod -hls_segment_type fmp4 -hls_flags single_file';
    const small = '-vf scale=160:90 -c:v libx264 -preset ultrafast -g 50 -c:a copy';
    let master = '#EXTM3U\n';
    for (const [name, options, bandwidth, size] of [
        ['low', small, 700_000, '160x90'],
        ['high', '-c copy', 900_000, '640x360'],
    ]) {
        await ffmpeg(folder, '-i', SAMPLE, ...options.split(' '), ...hls.split(' '), `${name}.m3u8`);
        const film = add(await readFile(join(folder, `${name}.m4s`)), 'video/mp4');
        const playlist = await readFile(join(folder, `${name}.m3u8`), 'utf8');
        const id = add(playlist.replaceAll(`${name}.m4s`, `${film}.mp4`), 'application/vnd.apple.mpegurl');
        master += `#EXT-X-STREAM-INF:BANDWIDTH=${bandwidth},RESOLUTION=${size}\n${id}.m3u8\n`;
    }
    add(master, 'application/vnd.apple.mpegurl');
    return contents;
}

/**
 * Arguments of `content publish` for a film with two qualities, 160 and 640 pixels wide, a second language, subtitles and
 * a poster. The films are ordinary MP4 files with their indexes at the end.
 */
export async function makeParts(folder) {
    const file = (name) => join(folder, name);
    const small = ['-vf', 'scale=160:90', '-c:v', 'libx264', '-preset', 'ultrafast', '-g', '50', '-c:a', 'copy'];
    await ffmpeg(folder, '-i', SAMPLE, ...small, 'small.mp4');
    await ffmpeg(folder, '-i', SAMPLE, '-frames:v', '1', 'poster.jpg');
    await ffmpeg(folder, '-f', 'lavfi', '-i', 'sine=3000:d=12', 'de.m4a');
    await writeFile(file('film.srt'), '1\n00:00:00,000 --> 00:01:00,000\nHello\n');
    const languages = ['--subtitles', `en=${file('film.srt')}`, '--audio', `de=${file('de.m4a')}`];
    return [file('small.mp4'), '--quality', SAMPLE, ...languages, '--poster', file('poster.jpg')];
}
