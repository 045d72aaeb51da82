/** Posters that the browser makes: of a local film, or of a picture that the uploader has chosen. */

/** Name of the attachment. */
export const POSTER = 'poster.jpg';

/** Pixels of its longer side, and its quality as JPEG. */
const MAX_SIDE = 1280;
const QUALITY = 0.8;

/** Its place as a share of the film, since many films begin in black. */
const POSITION = 0.1;

/** Highest value of a colour, out of 255, that counts as black. */
const BLACK = 20;

const TIMEOUT_MS = 5000;

/**
 * @param {Blob} file
 * @returns {Promise<Blob | null>} null if this browser shows no picture of it in time, or only a black one.
 */
export async function makePoster(file) {
    const video = Object.assign(document.createElement('video'), { muted: true, preload: 'auto', src: URL.createObjectURL(file) });
    await new Promise((resolve) => {
        video.onloadedmetadata = () => (video.currentTime = Number.isFinite(video.duration) ? video.duration * POSITION : 1);
        video.onseeked = video.onerror = resolve;
        setTimeout(resolve, TIMEOUT_MS);
    });

    const hasPicture = !video.error && video.videoWidth > 0 && video.readyState >= video.HAVE_CURRENT_DATA;
    const canvas = hasPicture && draw(video, video.videoWidth, video.videoHeight);

    URL.revokeObjectURL(video.src);
    video.removeAttribute('src');
    video.load();
    return canvas && !isBlack(canvas) ? toJpeg(canvas) : null;
}

/**
 * A picture of any size and format as a JPEG file that a node takes. Its metadata is left out.
 * @type {(file: Blob) => Promise<Blob>}
 */
export async function convertPoster(file) {
    const picture = await createImageBitmap(file).catch(() => undefined);
    const poster = picture && (await toJpeg(draw(picture, picture.width, picture.height)));
    picture?.close();

    if (!poster) throw new Error('this browser cannot read the poster: choose a JPEG or PNG file');
    return poster;
}

/** @type {(source: CanvasImageSource, width: number, height: number) => HTMLCanvasElement} */
function draw(source, width, height) {
    const scale = Math.min(1, MAX_SIDE / Math.max(width, height));
    const canvas = document.createElement('canvas');
    canvas.width = Math.max(1, width * scale);
    canvas.height = Math.max(1, height * scale);

    canvas.getContext('2d')?.drawImage(source, 0, 0, canvas.width, canvas.height);
    return canvas;
}

/** @type {(canvas: HTMLCanvasElement) => boolean} */
function isBlack(canvas) {
    const pixels = canvas.getContext('2d')?.getImageData(0, 0, canvas.width, canvas.height).data;
    // Every fourth value is the opacity.
    return !pixels?.some((value, at) => at % 4 !== 3 && value > BLACK);
}

/** @type {(canvas: HTMLCanvasElement) => Promise<Blob | null>} */
const toJpeg = (canvas) => new Promise((resolve) => canvas.toBlob(resolve, 'image/jpeg', QUALITY));
