/** Films for the manual's pictures. ffmpeg generates them from formulas, so they contain no third-party footage. */
import { join } from 'node:path';
import { folder, run } from '../nodes.js';

/** @typedef {{ title: string, seconds: number, picture: string }} Film `picture` is a filter graph of ffmpeg. */

const SIZE = '960x540';

/**
 * Ranges of hills below a sun. Colours are hexadecimal, and `shift` chooses the shapes and the place of the sun.
 *
 * @param {{ sky: string, horizon: string, hills: string[], shift: number, roughness: number }} scene
 * @returns {string}
 */
function landscape({ sky, horizon, hills, shift, roughness }) {
    /** @type {(colour: string, depth: string) => string} Paints the points whose `depth` in pixels is positive. */
    const layer = (colour, depth) =>
        `[back];color=#${colour}:size=${SIZE},format=rgba,geq=r='p(X,Y)':g='p(X,Y)':b='p(X,Y)':a='255*clip(${depth},0,1)'[front];` +
        '[back][front]overlay=format=rgb';

    const sun = layer('fff6dd', `48-hypot(X-W*(0.5+0.3*sin(${shift})),Y-H*0.3)`);
    const ranges = hills.map((colour, index) => {
        const x = `(X/110+${shift + index * 8.3})`;
        const peaks = `18*asin(sin(${x}*2.3))+6*asin(sin(${x}*6.1))`;
        return layer(colour, `Y-H*${0.5 + index * 0.12}+30*sin(${x}*0.8)+${roughness}*(${peaks})`);
    });
    return `gradients=size=${SIZE}:c0=#${sky}:c1=#${horizon}:x0=0:y0=0:x1=0:y1=320${sun}${ranges.join('')}`;
}

/** @type {Film[]} */
export const FILMS = [
    {
        title: 'A night in the hills',
        seconds: 48,
        picture: landscape({ sky: '070b2b', horizon: '35508f', hills: ['27396f', '1b2856', '111a3c', '080d22'], shift: 4, roughness: 0.4 }),
    },
    {
        title: 'Crossing the dunes',
        seconds: 65,
        picture: landscape({ sky: '4fa8d8', horizon: 'fbe3b8', hills: ['f2c078', 'e5a052', 'cc7a35', 'a65524'], shift: 2, roughness: 0 }),
    },
    {
        title: 'The open sea',
        seconds: 37,
        picture: landscape({ sky: 'f08f86', horizon: 'ffe0b5', hills: ['6cc3d0', '379fba', '1d759c', '124c75'], shift: 6, roughness: 0 }),
    },
    {
        title: 'Spring in the valley',
        seconds: 52,
        picture: landscape({ sky: '6db9e8', horizon: 'e8f6e0', hills: ['a5cfae', '6fb07f', '3f8759', '1f573e'], shift: 5, roughness: 0.5 }),
    },
    {
        title: 'Winter on the glacier',
        seconds: 71,
        picture: landscape({ sky: '2f6bb0', horizon: 'b5d6f0', hills: ['f4f9fd', 'cddff0', '9dbcdb', '6b90ba'], shift: 8, roughness: 1.4 }),
    },
    {
        title: 'Sunrise in the mountains',
        seconds: 84,
        picture: landscape({ sky: '4b3a8c', horizon: 'ffb36b', hills: ['d9727a', '9c4f78', '5c3466', '2a1e45'], shift: 1, roughness: 1 }),
    },
];

/**
 * Encodes a film that shows one picture, and returns its path.
 *
 * @param {Film} film
 * @returns {Promise<string>}
 */
export async function encode({ title, seconds, picture }) {
    const file = join(folder, `${title}.mp4`);
    const still = `${picture},trim=end_frame=1,format=yuv420p,loop=loop=-1:size=1,setpts=N/TB,fps=1`;
    const output = `-t ${seconds} -c:v libx264 -preset veryfast -g 2 -movflags +faststart`;

    await run('ffmpeg', '-v', 'error', '-filter_complex', still, ...output.split(' '), file);
    return file;
}
