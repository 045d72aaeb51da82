/** What a viewer sees and hears of a film of `make.js`. */
/* global AudioContext, OffscreenCanvas, VideoFrame */

/**
 * Runs in the page: plays the film to its end, and notes when colours and beeps begin, in seconds of the player. It skips
 * what lies between `quiet.start` and `quiet.end`.
 */
export async function watch(quiet) {
    const STALL_MS = 15_000;
    const LOUD = 0.05;
    const PAUSE = 0.15;

    const video = document.querySelector('video');
    const seen = { colours: [], beeps: [], hasBars: false };

    const canvas = new OffscreenCanvas(9, 9).getContext('2d', { willReadFrequently: true });
    const onFrame = (_, { mediaTime }) => {
        // A busy browser may show a later picture by now. Only Chromium states its time.
        const frame = new VideoFrame(video);
        const time = 'chrome' in globalThis ? frame.timestamp / 1e6 : mediaTime;
        canvas.drawImage(frame, 0, 0, 9, 9);
        frame.close();

        const [red, green, blue] = canvas.getImageData(4, 4, 1, 1).data;
        const colour = red > blue + 80 ? 'red' : blue > red + 80 ? 'blue' : green > 128 ? 'white' : 'black';
        if (colour !== seen.colours.at(-1)?.colour) seen.colours.push({ colour, time });

        seen.hasBars = canvas.getImageData(0, 0, 1, 9).data.every((value, at) => at % 4 === 3 || value < 20);
        video.requestVideoFrameCallback(onFrame);
    };
    video.requestVideoFrameCallback(onFrame);

    const audio = new AudioContext();
    const analyser = Object.assign(audio.createAnalyser(), { fftSize: 32_768 });
    audio.createMediaElementSource(video).connect(analyser).connect(audio.destination);
    const samples = new Float32Array(analyser.fftSize);
    // The analyser keeps the last 0.7 s, so each beep is timed many times, however late a timer fires.
    const listen = () => {
        analyser.getFloatTimeDomainData(samples);
        const now = video.currentTime;
        for (let at = 0, lastLoud = 0; at < samples.length; at++) {
            if (Math.abs(samples[at]) < LOUD) continue;
            if (at - lastLoud > PAUSE * audio.sampleRate) seen.beeps.push(now - (samples.length - at) / audio.sampleRate);
            lastLoud = at;
        }
    };

    // A change of the source rejects this.
    video.play().catch(() => undefined);
    let moved = { time: -1, at: 0 };
    while (!video.ended && (video.currentTime !== moved.time || performance.now() < moved.at + STALL_MS)) {
        const time = video.currentTime;
        if (time !== moved.time) moved = { time, at: performance.now() };
        if (time < quiet.start && !video.seeking) listen();
        if (time >= quiet.start && time < quiet.end - 1 && !video.seeking) video.currentTime = Math.min(time + 15, quiet.end);
        await new Promise((resolve) => setTimeout(resolve, 40));
    }

    const { ended, currentTime: time, videoWidth: width, videoHeight: height } = video;
    return { ...seen, ended, time, width, height, error: video.error?.message };
}
