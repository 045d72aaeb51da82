/** Browsers that watch a film to its end, and report what they have seen and heard. */
/* global AudioContext, MediaRecorder, MediaStream, OfflineAudioContext */
import { join } from 'node:path';
import puppeteer from 'puppeteer-core';
import { run } from '../uploads/clients.js';

const BROWSERS = {
    chromium: {
        program: 'chromium',
        browser: 'chrome',
        args: ['--no-sandbox', '--disable-gpu', '--no-proxy-server', '--ignore-certificate-errors', '--autoplay-policy=no-user-gesture-required'],
    },
    firefox: { program: 'firefox-esr', browser: 'firefox', extraPrefsFirefox: { 'media.autoplay.default': 0, 'network.proxy.type': 0 } },
};

export const BROWSER_NAMES = Object.keys(BROWSERS);

/** Milliseconds for a browser to start or to open a page, beside five nodes and a conversion. */
const TIMEOUT = 120_000;

/**
 * Runs `work` in a new browser, which has nothing in its cache.
 * @type {<T>(name: string, work: (page: import('puppeteer-core').Page) => Promise<T>) => Promise<T>}
 */
export async function withBrowser(name, work) {
    const { program, ...options } = BROWSERS[name];
    const executablePath = await run('sh', '-c', `command -v ${program}`);
    const browser = await puppeteer.launch({ ...options, executablePath, acceptInsecureCerts: true, defaultViewport: null, timeout: TIMEOUT });
    try {
        const page = await browser.newPage();
        page.setDefaultTimeout(TIMEOUT);
        return await work(page);
    } finally {
        await browser.close();
    }
}

/** @type {(page: import('puppeteer-core').Page, name: string) => Promise<void>} */
export async function saveScreenshot(page, name) {
    const pictures = process.env.NSN_SCREENSHOTS;
    if (pictures) await page.screenshot({ path: join(pictures, `ways-${name}.png`), fullPage: true });
}

/** Runs in a page. Times are in seconds, and `start` counts from the request for the page. */
async function playToEnd() {
    const MAX_SECONDS = 90;
    const MIN_CONTRAST = 100;
    const MIN_AMPLITUDE = 0.05;

    const video = document.querySelector('video');
    if (!video) throw new Error(`no player: ${document.body.innerText}`);
    const now = () => performance.now() / 1000;
    const notice = () => document.querySelector('.notice:not([hidden])')?.innerText ?? '';
    const tick = async () => {
        if (now() > MAX_SECONDS) throw new Error(`the film stands at ${video.currentTime} s: ${notice()} ${video.error?.message ?? ''}`);
        await new Promise((resolve) => setTimeout(resolve, 50));
    };
    const hasContrast = () => {
        const pen = document.createElement('canvas').getContext('2d');
        pen.drawImage(video, 0, 0, 16, 16);
        const reds = pen.getImageData(0, 0, 16, 16).data.filter((_, at) => at % 4 === 0);
        return Math.max(...reds) - Math.min(...reds) > MIN_CONTRAST;
    };

    // Both return a function that says whether there was sound. Firefox starts no AudioContext without a sound card.
    const isAudible = (samples) => samples.some((sample) => sample > MIN_AMPLITUDE);
    const listen = () => {
        const audio = new AudioContext();
        const processor = audio.createScriptProcessor();
        let hasSound = false;
        processor.onaudioprocess = ({ inputBuffer }) => (hasSound ||= isAudible(inputBuffer.getChannelData(0)));
        audio.createMediaElementSource(video).connect(processor).connect(audio.destination);
        return () => hasSound;
    };
    const record = () => {
        const recorder = new MediaRecorder(new MediaStream(video.mozCaptureStream().getAudioTracks()));
        const recorded = new Promise((resolve) => (recorder.ondataavailable = ({ data }) => resolve(data.arrayBuffer())));
        recorder.start();
        return async () => {
            recorder.stop();
            const sound = await new OfflineAudioContext(1, 1, 48_000).decodeAudioData(await recorded);
            return isAudible(sound.getChannelData(0));
        };
    };

    while (video.readyState < video.HAVE_METADATA) await tick();
    const hasHeard = video.mozCaptureStream ? record() : listen();
    const seen = { duration: video.duration, start: 0, stalls: 0, stalled: 0, hasPictures: false, cue: '' };
    const heights = new Set();
    video.addEventListener('playing', () => (seen.start ||= now()));
    video.addEventListener('waiting', () => {
        if (!seen.start) return;
        const since = now();
        seen.stalls++;
        video.addEventListener('playing', () => (seen.stalled += now() - since), { once: true });
    });

    for (video.play(); !video.ended; await tick()) {
        const [track] = video.textTracks;
        if (track) track.mode = 'showing';
        seen.cue ||= track?.activeCues?.[0]?.text ?? '';
        seen.hasPictures ||= video.currentTime > 1 && hasContrast();
        heights.add(video.videoHeight);
    }

    return { ...seen, hasSound: await hasHeard(), heights: [...heights], notice: notice(), title: document.querySelector('h1').textContent };
}

/** @type {(page: import('puppeteer-core').Page, link: string) => ReturnType<typeof playToEnd>} */
export async function watch(page, link) {
    await page.goto(link, { waitUntil: 'domcontentloaded' });
    return page.evaluate(playToEnd);
}
