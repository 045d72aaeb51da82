/** A viewer of a node's page or of `<nsn-video>`. */
/* global MediaRecorder, MediaStream, OfflineAudioContext, window */
import { folder, until } from '../nodes.js';
import { control } from './remote.js';

/** @typedef {ReturnType<typeof look>} State */

/** Seconds after which a player counts as hanging. */
const TIMEOUT = 60;

/** Runs in the page: what its player does. */
function look() {
    const element = document.querySelector('nsn-video');
    const video = element?.video ?? document.querySelector('video');
    const notice = element?.shadowRoot.querySelector('p') ?? document.querySelector('.notice:not([hidden])');
    const toLive = element?.shadowRoot.querySelector('button') ?? document.querySelector('#to-live');
    const cues = Array.from(video.textTracks).flatMap((track) => (track.mode === 'showing' && track.activeCues ? [...track.activeCues] : []));

    const { currentTime: time, videoHeight: height, playbackRate: speed, currentSrc: source, paused, seeking, ended, muted, poster } = video;
    return {
        ...{ time, height, speed, source, paused, seeking, ended, muted, poster },
        duration: Number.isFinite(video.duration) ? video.duration : undefined,
        buffered: Array.from(video.buffered, (_, at) => ({ start: video.buffered.start(at), end: video.buffered.end(at) })),
        cue: cues[0]?.getCueAsHTML().textContent,
        notice: notice?.textContent,
        toLive: toLive?.offsetWidth ? toLive.textContent : '',
        verified: element?.verified,
        relay: window.events?.findLast(({ type }) => type === 'nsn-relay')?.relay,
        leftFor: window.events?.findLast(({ type }) => type === 'nsn-relay')?.reason,
        errors: window.events?.filter(({ type }) => type === 'nsn-error') ?? [],
    };
}

/** Runs in the page: the frequency of the tone that plays, in Hz. It records, since an AudioContext needs a sound card. */
async function measurePitch() {
    const MILLISECONDS = 600;
    const SAMPLE_RATE = 48_000;

    const video = document.querySelector('nsn-video')?.video ?? document.querySelector('video');
    window.captured ??= video.captureStream?.() ?? video.mozCaptureStream();
    const recorder = new MediaRecorder(new MediaStream(window.captured.getAudioTracks().slice(-1)));
    recorder.start();
    setTimeout(() => recorder.stop(), MILLISECONDS);
    const { data } = await new Promise((resolve) => (recorder.ondataavailable = resolve));

    const sound = await new OfflineAudioContext(1, 1, SAMPLE_RATE).decodeAudioData(await data.arrayBuffer());
    const periods = sound.getChannelData(0).filter((sample, at, all) => sample > 0 && all[at - 1] <= 0).length;
    return periods / sound.duration;
}

/** Runs in the page. @type {(menu: string, label: string) => boolean} */
export function select(menu, label) {
    const field = document.querySelector('nsn-video')?.shadowRoot.querySelector(`[part=${menu}] select`) ?? document.querySelector(`select[name=${menu}]`);
    [...field.options].find(({ text }) => text === label).selected = true;
    return field.dispatchEvent(new Event('change'));
}

/**
 * Starts a browser that ends with the test, and returns it with what a viewer does there.
 *
 * @param {import('node:test').TestContext} context
 * @param {string} name
 * @param {string} downloads
 */
export async function startViewer(context, name, downloads = folder) {
    const browser = await control(name, downloads);
    context.after(() => browser.close());

    /** Waits for a state of the player. @type {(what: string, isWanted: (state: State) => unknown) => Promise<State>} */
    const state = (what, isWanted) => {
        let seen;
        return until(what, async () => (await isWanted((seen = await browser.run(look)))) && seen, TIMEOUT).catch((error) => {
            throw new Error(`${error.message}: ${JSON.stringify(seen)}`);
        });
    };

    /** Waits until it has played for some seconds from now on. @type {(what: string, seconds?: number) => Promise<State>} */
    const plays = async (what, seconds = 0.2) => {
        const { time } = await state(what, ({ paused, seeking, buffered, time }) => !paused && !seeking && (buffered.length > 0 || time > 0));
        return state(what, (now) => now.time > time + seconds && !now.seeking && !now.notice);
    };

    return {
        browser,
        state,
        plays,
        look: () => browser.run(look),
        play: () => browser.run(() => void Object.assign(document.querySelector('nsn-video, video'), { muted: true }).play().catch(() => undefined)),
        pause: () => browser.run(() => document.querySelector('nsn-video, video').pause()),
        returnToLive: () => browser.run(() => (document.querySelector('nsn-video')?.shadowRoot.querySelector('button') ?? document.querySelector('#to-live')).click()),
        /** @param {number} time */
        seek: (time) => browser.run((to) => void (document.querySelector('nsn-video, video').currentTime = to), time),
        /** @type {(menu: string, label: string) => Promise<boolean>} */
        choose: (menu, label) => until(`the menu ${menu}`, () => browser.run(select, menu, label), TIMEOUT),
        /** @param {number} hertz */
        hears: (hertz) => state(`a tone of ${hertz} Hz`, async () => Math.abs((await browser.run(measurePitch)) / hertz - 1) < 0.2),
    };
}
