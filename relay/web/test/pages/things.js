/** Things as people have them, published with plain commands. */
import { Buffer } from 'node:buffer';
import { readFile, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { ffmpeg, SAMPLE } from '../browsers/media.js';

/** A title that tries to become markup. */
export const MARKUP = `"><img src=x onerror=alert(1)> & '</title>\u202e`;

const SUBTITLES = '1\r\n00:00:00,000 --> 00:01:00,000\r\n{\\an8}Grüße, I <3 you\r\n';

/** Publishes them, and returns their ids by their titles. */
export async function publishThings(node, folder) {
    const make = (line) => ffmpeg(folder, ...line.replaceAll('SAMPLE', SAMPLE).split(' '));
    const file = (name) => join(folder, name);
    const write = (name, bytes) => writeFile(file(name), bytes).then(() => file(name));
    const x264 = '-c:v libx264 -preset ultrafast -g 50 -pix_fmt yuv420p';
    await write('utf16.srt', Buffer.from(`\ufeff${SUBTITLES}`, 'utf16le'));
    await write('latin.srt', Buffer.from(SUBTITLES, 'latin1'));
    await write('plain.srt', SUBTITLES);
    await write('Programme.pdf', '%PDF-1.1\n%%EOF\n');
    await make('-i SAMPLE -itsoffset 1 -i SAMPLE -map 0:v -map 1:a -t 12 -c copy late.mp4');
    await make(`-i SAMPLE -vf scale=160:90 ${x264} -an small.mp4`);
    await make('-f lavfi -i sine=3000:d=12 de.m4a');
    await make('-f lavfi -i mandelbrot=s=320x180 -f lavfi -i sine -t 6 -c:v libvpx -deadline realtime Fractal.webm');
    await make('-f lavfi -i smptehdbars=s=320x180 -f lavfi -i sine -t 6 -c:v libx265 -preset ultrafast -x265-params log-level=none Phone.mp4');
    await make('-f lavfi -i testsrc=s=320x180 -t 4 -c:v mpeg4 Holiday.avi');
    await make('-f lavfi -i mandelbrot=s=800x600 -frames:v 1 Jury.jpg');
    const tags = '-metadata:s:a:0 language=eng -metadata:s:a:1 language=fre -metadata:s:s:0 language=ger';
    await make(`-f lavfi -i gradients=s=854x480:r=25:seed=1 -i de.m4a -i plain.srt -map 0 -map 1 -map 1 -map 2 -t 6 ${x264} -c:a ac3 -ac 6 ${tags} Train.mkv`);
    await make(`-i SAMPLE -vf crop=202:360 ${x264} -c:a copy Upright.mov -vf crop=202:360,scale=100:180 ${x264} -an upright-small.mov`);
    await make('-i de.m4a -i Jury.jpg -map 0 -map 1 -c:v copy Song.mp3');
    const forced = ['en', 'de'].flatMap((tag) => ['--subtitles', `${tag}-forced=${file('plain.srt')}`]);

    // A film as 6e46441 published it: playlists that name other contents.
    await make('-i SAMPLE -c copy -f hls -hls_time 2 -hls_playlist_type vod -hls_segment_type fmp4 -hls_flags single_file old.m3u8');
    const fragments = await node.publish(await write('old.mp4', await readFile(file('old.m4s'))));
    const quality = (await readFile(file('old.m3u8'), 'utf8')).replaceAll('old.m4s', `${fragments}.mp4`);
    const text = await node.publish(await write('old.de.vtt', 'WEBVTT\n\n00:00.000 --> 01:00.000\nGrüße, I &lt;3 you\n'));
    const texts = await node.publish(await write('old.de.m3u8', `#EXTM3U\n#EXTINF:12,\n${text}.vtt\n#EXT-X-ENDLIST\n`));
    await write(
        'Older film.m3u8',
        `#EXTM3U\n#EXT-X-MEDIA:TYPE=SUBTITLES,GROUP-ID="s",NAME="de",LANGUAGE="de",URI="${texts}.m3u8"\n` +
            '#EXT-X-STREAM-INF:BANDWIDTH=900000,CODECS="avc1.64001e,mp4a.40.2",RESOLUTION=640x360,SUBTITLES="s"\n' +
            `${await node.publish(await write('old.360p.m3u8', quality))}.m3u8\n`,
    );

    const ids = {};
    for (const [title, ...options] of [
        ['Programme', file('Programme.pdf')],
        ['Jury', file('Jury.jpg')],
        ['Older film', file('Older film.m3u8')],
        ['Holiday', file('Holiday.avi')],
        [MARKUP, file('de.m4a'), '--title', MARKUP],
        ['Phone', file('Phone.mp4')],
        ['Fractal', file('Fractal.webm')],
        ['Train', file('Train.mkv'), '--convert'],
        ['Song', file('Song.mp3')],
        ['Upright', file('Upright.mov'), '--quality', file('upright-small.mov'), '--audio', `de=${file('de.m4a')}`, ...forced],
        ['Plain', SAMPLE, '--title', 'Plain'],
        ['Two languages', SAMPLE, '--title', 'Two languages', '--audio', `de=${file('de.m4a')}`, '--subtitles', `de=${file('latin.srt')}`],
        ['Late sound', file('late.mp4'), '--title', 'Late sound', '--quality', file('small.mp4'), '--subtitles', `de=${file('utf16.srt')}`],
    ]) {
        ids[title] = await node.publish(...options);
    }
    return ids;
}
