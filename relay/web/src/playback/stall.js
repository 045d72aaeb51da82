/**
 * Recovery of a player that stands still although it has its data. WebKitGTK 2.50 does that at times after a seek or a
 * short wait, in any ready state, and goes on only after a pause.
 */

/** Milliseconds within which a player that has the rest of its film must advance. */
const STUCK = 2000;

/** @param {HTMLVideoElement} video */
function hasRest({ buffered, currentTime, duration }) {
    const last = buffered.length - 1;
    return last >= 0 && buffered.start(last) <= currentTime && buffered.end(last) >= duration - 0.1;
}

/**
 * Pauses and starts a stuck film, once for each position. No timer runs while it is paused.
 * @param {HTMLVideoElement} video
 * @param {() => boolean} isLive
 */
export function resumeWhenStuck(video, isLive) {
    let timer = 0;
    let resumedAt = NaN;
    /** @param {number} [before] */
    const check = (before) => {
        clearTimeout(timer);
        if (video.paused || isLive()) return;

        const time = video.seeking || !hasRest(video) ? NaN : video.currentTime;
        timer = setTimeout(check, STUCK, time);
        if (time !== before || time === resumedAt) return;

        resumedAt = time;
        video.pause();
        video.play().catch(() => undefined);
    };
    video.addEventListener('play', () => check());
    check();
}
