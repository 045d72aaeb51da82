/**
 * Runs in the example pages during `browsers.js`: uses the page like a viewer, and reports to the test.
 * The step that is wanted is named in the page's address: `element.html?test=play`.
 */
const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/** Waits for a condition. */
async function until(what, condition, seconds = 15) {
    for (const end = performance.now() + seconds * 1000; performance.now() < end; await sleep(20)) {
        const value = await condition();
        if (value) return value;
    }
    throw new Error(`not within ${seconds} s: ${what}`);
}

function ahead(video) {
    const { buffered, currentTime } = video;
    for (let n = 0; n < buffered.length; n++) {
        if (buffered.start(n) <= currentTime + 0.1 && buffered.end(n) > currentTime) return buffered.end(n) - currentTime;
    }
    return 0;
}

const events = [];
const player = document.querySelector('nsn-video, video');
for (const type of ['nsn-verified', 'nsn-relay', 'nsn-error', 'waiting', 'error']) {
    player?.addEventListener(type, ({ detail }) => events.push({ type, ...detail }));
}
const named = (type) => events.filter((event) => event.type === type);

async function start(video) {
    await until('a source', () => video.currentSrc);
    video.muted = true;
    await video.play();
    await until('first frames', () => video.currentTime > 0.2);
    // The worker's message may take longer than the film.
    if (video.video) await until('a verdict', () => video.verified !== undefined);
}

/** Longest time without progress while the film plays for some seconds, in ms. */
async function longestStall(video, seconds) {
    let [longest, time, since] = [0, video.currentTime, performance.now()];
    for (const end = since + seconds * 1000; performance.now() < end && !video.ended; await sleep(20)) {
        const now = performance.now();
        if (video.currentTime !== time) [time, since] = [video.currentTime, now];
        longest = Math.max(longest, now - since);
    }
    return Math.round(longest);
}

const steps = {
    /** Plays, seeks forward and back, and plays to the end. */
    async play() {
        await start(player);
        for (const time of [player.duration * 0.7, player.duration * 0.2, player.duration - 1]) {
            player.currentTime = time;
            await until(`a seek to ${time}`, () => !player.seeking && player.currentTime >= time);
        }
        await until('the end', () => player.ended);
        return { duration: player.duration, width: player.videoWidth };
    },

    /** Presses the button of a page, and follows the link that it offers. */
    async download() {
        document.querySelector('button').click();
        const link = await until('a link', () => document.querySelector('output a'));
        const bytes = await (await fetch(link.href)).arrayBuffer();
        return { sha256: await sha256(bytes) };
    },

    /** Chooses the first film of a list. */
    async choose() {
        (await until('a film', () => document.querySelector('li button'))).click();
        await start(player);
        return { status: document.querySelector('[role=status]').textContent };
    },

    /** Plays until the pictures get larger, and shows the subtitles if there are any. */
    async widen() {
        await start(player);
        await until('the higher quality', () => player.videoWidth === 640);
        const [track] = player.textTracks;
        if (!track) return {};
        track.mode = 'showing';
        const cue = await until('a subtitle', () => track.activeCues?.[0]);
        player.setAttribute('audio', 'de');
        const isLoaded = () => performance.getEntriesByType('resource').some(({ name }) => name.endsWith('.de.m3u8'));
        await until('the playlist of the other language', isLoaded);
        const before = player.currentTime;
        await until('the film in the other language', () => player.currentTime > before + 1);
        return { cue: cue.text, poster: player.video.poster, languages: player.languages };
    },

    /** Reads all that the player would get. */
    async bytes() {
        await start(player);
        return { sha256: await sha256(await (await fetch(player.currentSrc)).arrayBuffer()) };
    },

    /** Plays while the relay in use goes away. */
    async lose() {
        await start(player);
        await until('a buffer of 5 s', () => ahead(player) >= 5);
        const buffered = ahead(player);
        await fetch('/lose', { method: 'POST', body: named('nsn-relay').at(-1).relay });
        const stall = await longestStall(player, 7);
        return { buffered, stall };
    },

    /** Checks that the element is a `<video>` for scripts, and shows subtitles. */
    async api() {
        const track = document.createElement('track');
        const text = 'WEBVTT\n\n00:00.000 --> 01:00.000\nHello\n';
        Object.assign(track, { kind: 'subtitles', srclang: 'en', label: 'English' });
        track.src = URL.createObjectURL(new Blob([text], { type: 'text/vtt' }));
        player.append(track);
        player.loop = true;
        await start(player);
        player.textTracks[0].mode = 'showing';
        const cue = await until('a subtitle', () => player.textTracks[0].activeCues?.[0]);
        player.pause();
        return {
            cue: cue.text,
            paused: player.paused,
            loop: player.video.loop,
            ready: player.readyState >= HTMLMediaElement.HAVE_CURRENT_DATA,
            size: [player.offsetWidth, player.videoWidth],
        };
    },

    /** Measures the verifier: MB/s on one core. */
    async speed() {
        const { hash } = await import('/blake3.js');
        const group = crypto.getRandomValues(new Uint8Array(16384));
        const rates = [];
        for (let round = 0; round < 5; round++) {
            const began = performance.now();
            let bytes = 0;
            for (; performance.now() - began < 200; bytes += group.length) hash(group, 16, false);
            rates.push(Math.round(bytes / (performance.now() - began) / 1000));
        }
        return { rates };
    },
};

async function sha256(bytes) {
    const digest = new Uint8Array(await crypto.subtle.digest('SHA-256', bytes));
    return Array.from(digest, (byte) => byte.toString(16).padStart(2, '0')).join('');
}

const step = new URLSearchParams(location.search).get('test');
const result = await steps[step]().catch((error) => ({ failed: String(error) }));
const { currentTime, error, currentSrc, paused, seeking, readyState, buffered } = player?.video ?? player ?? {};
const state = { currentTime, error: error?.message, currentSrc, paused, seeking, readyState, ahead: buffered && ahead({ buffered, currentTime }) };
const report = { ...result, verified: player?.verified, events, player: state };
const next = await (await fetch('/result', { method: 'POST', body: JSON.stringify(report) })).text();
if (next) location.href = next;
