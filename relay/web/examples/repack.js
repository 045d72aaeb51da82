/**
 * Repacks a film as MP4 with H.264 in the page, with mediabunny. No node can do that for a wallet's film or a private one.
 *
 * Each run gives other bytes, and so another id with its own rent. The browser therefore keeps the result until `forget`
 * is called, and `publish()` goes on with it after a reload. The result must fit into memory.
 */
/* global caches, Response */
import { ALL_FORMATS, BlobSource, BufferTarget, Conversion, Input, Mp4OutputFormat, Output } from 'mediabunny';

const CACHE = 'repacked-films';

/** @type {(file: File) => string} */
const keyOf = ({ name, size, lastModified }) => `/${size}/${lastModified}/${encodeURIComponent(name)}`;

/** @type {(file: File, onProgress: (share: number) => void) => Promise<File>} */
export async function repack(file, onProgress) {
    const cache = await caches.open(CACHE);
    if (!(await cache.match(keyOf(file)))) await cache.put(keyOf(file), new Response(await convert(file, onProgress)));

    const saved = await cache.match(keyOf(file));
    if (!saved) throw new Error('This browser cannot keep the repacked film.');
    return new File([await saved.blob()], `${file.name.replace(/\.\w+$/, '')}.mp4`);
}

/**
 * Deletes the repacked copy of a file.
 * @type {(file: File) => Promise<boolean>}
 */
export const forget = async (file) => (await caches.open(CACHE)).delete(keyOf(file));

/** @type {(file: File, onProgress: (share: number) => void) => Promise<ArrayBuffer>} */
async function convert(file, onProgress) {
    const input = new Input({ source: new BlobSource(file), formats: ALL_FORMATS });
    const output = new Output({ target: new BufferTarget(), format: new Mp4OutputFormat({ fastStart: 'in-memory' }) });
    // H.264 is copied, and other pictures are encoded anew. The tags are left out, since they may name a location.
    const conversion = await Conversion.init({ input, output, video: { codec: 'avc' }, tags: {} });

    // mediabunny would go on without a track for which the browser has no codec.
    const [lost] = conversion.discardedTracks;
    if (lost) throw new Error(`This browser cannot convert the ${lost.track.type} of this film. Convert it with another program.`);

    conversion.onProgress = onProgress;
    await conversion.execute();
    if (!output.target.buffer) throw new Error('The repacked film is empty.');
    return output.target.buffer;
}
