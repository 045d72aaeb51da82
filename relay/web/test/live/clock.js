/**
 * A clock in the picture: tenths of a second in a row of boxes at its top. It is a Gray code, so that a picture that
 * is drawn while the time changes is right.
 */

export const BITS = 12;

/** Filters of ffmpeg that draw the time at which a picture enters the encoder. */
export const CLOCK = [
    'drawbox=h=ih/5:c=black:t=fill',
    ...Array.from({ length: BITS }, (_, bit) => {
        const [shift, period] = bit === BITS - 1 ? [0, 2 ** bit] : [2 ** bit, 2 ** (bit + 1)];
        return `drawbox=x=${bit}*iw/${BITS}:w=iw/${BITS}:h=ih/5:c=white:t=fill:enable='mod(floor((time(0)*10+${shift})/${period}),2)'`;
    }),
].join(',');

/** Seconds by which a picture whose boxes have these brightnesses is behind at the time `now`. */
export function delayOf([now, brightnesses]) {
    const tenths = brightnesses.reduceRight((number, value) => 2 * number + ((number & 1) ^ (value > 128)), 0);
    return ((now / 100 - tenths) % 2 ** BITS) / 10;
}
