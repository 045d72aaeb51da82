/**
 * The choice of quality and language. A film plays from its playlist if the page names one and the browser can.
 * Otherwise each language is a file of its own.
 */

import { locate } from './relays.js';
import { readStream } from './stream.js';

/**
 * Gives the subtitles the times of the playlist, which may be a little later than those of the file.
 * @param {HTMLVideoElement} video
 * @param {boolean} isStream
 */
function retimeSubtitles(video, isStream) {
    for (const track of video.querySelectorAll('track')) {
        const retime = () => {
            const source = track.src.replace(/(\/subtitles\.[^.]+)(\.hls)?\.vtt$/, isStream ? '$1.hls.vtt' : '$1.vtt');
            if (source !== track.src) track.src = source;
        };
        // Firefox fails a track whose address changes while it loads.
        track.onload = () => setTimeout(retime);
        if (track.track.mode === 'disabled' || track.readyState >= track.LOADED) retime();
    }
}

/**
 * @param {HTMLVideoElement} video
 * @param {string} file Address of the film as one file.
 * @param {Pick<typeof import('./player.js'), 'menu' | 'say'>} page
 */
export async function addSources(video, file, { menu, say }) {
    const sounds = /** @type {HTMLSelectElement | null} */ (document.querySelector('select[name=audio]'));
    /** Unset while the file plays. @type {Awaited<ReturnType<typeof readStream>> | undefined} */
    let stream;
    let quality = -1;

    // Browsers pause a film at an error.
    let isPlaying = !video.paused;
    video.addEventListener('play', () => (isPlaying = true));
    video.addEventListener('pause', () => (isPlaying &&= video.error !== null));

    const playFile = () => {
        if (!video.isConnected) return;
        const time = video.currentTime;
        stream = undefined;
        menu('quality', [], 0, () => undefined);
        retimeSubtitles(video, false);

        video.preload = 'metadata';
        video.src = locate(file);
        if (time > 0) video.addEventListener('loadedmetadata', () => (video.currentTime = time), { once: true });
        if (isPlaying) video.play().catch(() => undefined);
    };
    const open = () => (stream ? stream.open(quality, sounds?.value ?? '').catch(playFile) : playFile());

    sounds?.addEventListener('change', () => {
        file = file.replace(/([0-9a-f]{64})(\.\w+|\/audio\.[\w.-]+)$/, `$1/audio.${sounds.value}.mp4`);
        void open();
    });
    const { playlist } = video.dataset;
    if (!playlist || !video.src.startsWith('blob:')) return;

    retimeSubtitles(video, true);
    stream = await readStream(video, playlist, say).catch(() => undefined);
    if (!video.isConnected) return;

    const labels = stream && stream.qualities.length > 1 ? ['Automatic', ...stream.qualities] : [];
    menu('quality', labels, 0, (index) => {
        quality = index - 1;
        void open();
    });
    // Chromium decodes some AAC in a file, but not in fragments.
    video.addEventListener('error', () => stream && playFile());
    await open();
}
