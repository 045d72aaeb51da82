/**
 * A clock in the picture: hundredths of a second in a row of boxes at its top, which repeat after 11 minutes. It is a Gray
 * code, so that a picture that is drawn while the time changes is right.
 */
import { start } from '../nodes.js';

export const BITS = 16;

/** The size of the pictures of `startClock`. */
export const PICTURE = { width: 160, height: 90 };

const TICKS_PER_SECOND = 100;

/** Filters of ffmpeg that draw the time at which a picture enters the encoder. */
export const CLOCK = [
    'drawbox=h=ih/5:c=black:t=fill',
    ...Array.from({ length: BITS }, (_, bit) => {
        const shift = bit === BITS - 1 ? 0 : 2 ** bit;
        const isSet = `mod(floor((time(0)*${TICKS_PER_SECOND}+${shift})/${2 ** bit + shift}),2)`;
        return `drawbox=x=${bit}*iw/${BITS}:w=iw/${BITS}:h=ih/5:c=white:t=fill:enable='${isSet}'`;
    }),
].join(',');

/**
 * Starts an encoder without delay that sends the clock to a local RTMP port, with 30 pictures and one keyframe a second.
 * Small pictures spare the processors; filler makes it 1 Mbit/s.
 * @type {(port: string) => import('node:child_process').ChildProcess}
 */
export function startClock(port) {
    const input = `-nostdin -v warning -re -f lavfi -i testsrc2=s=${PICTURE.width}x${PICTURE.height}:r=30[out0];sine=r=48000[out1]`;
    const video = `-vf ${CLOCK} -c:v libx264 -preset ultrafast -tune zerolatency -threads 1 -g 30 -qmin 24`;
    const rate = '-b:v 936k -maxrate 936k -bufsize 234k -x264-params nal-hrd=cbr';
    const output = `-c:a aac -aac_coder fast -b:a 64k -flush_packets 1 -tcp_nodelay 1 -f flv rtmp://127.0.0.1:${port}/live`;
    // Linux shares CPU time between sessions. Without one of its own, it falls behind the clock beside browsers.
    return start('encoder', 'ffmpeg', `${input} ${video} ${rate} ${output}`.split(' '), { detached: true });
}

/**
 * Seconds by which a picture whose boxes have these brightnesses is behind at the Unix time `now`, in ms.
 * @type {(reading: [now: number, brightnesses: number[]]) => number}
 */
export function delayOf([now, brightnesses]) {
    const ticks = brightnesses.reduceRight((number, value) => 2 * number + ((number & 1) ^ (value > 128)), 0);
    // On average, a picture is drawn in the middle of its tick.
    return (now / 1000 - (ticks + 0.5) / TICKS_PER_SECOND) % (2 ** BITS / TICKS_PER_SECOND);
}
