import assert from 'node:assert/strict';
import { test } from 'node:test';
import { LOOK, pacer } from '../src/playback/live.js';
import { chooseQuality, RateMeter, shouldAbandon } from '../src/playback/quality.js';
import { resumeWhenStuck } from '../src/playback/stall.js';

/** How often a film of 60 s is paused within ten seconds in which it advances at `speed`. */
function pauses(t, { speed = 0, range = [0, 60], isLive = false, ...state }) {
    t.mock.timers.enable({ apis: ['setTimeout'] });
    const buffered = { length: 1, start: () => range[0], end: () => range[1] };
    const play = async () => video.dispatchEvent(new Event('play'));
    const video = Object.assign(new EventTarget(), { currentTime: 5, duration: 60, buffered, play, pause: t.mock.fn() }, state);
    resumeWhenStuck(video, () => isLive);
    play();
    for (let second = 0; second < 10; second++) {
        video.currentTime += speed;
        t.mock.timers.tick(1000);
    }
    return video.pause.mock.callCount();
}

test('a stuck film is resumed once', (t) => assert.equal(pauses(t, {}), 1));

for (const state of [{ speed: 0.1 }, { range: [0, 6] }, { range: [30, 60] }, { paused: true }, { seeking: true }, { isLive: true }]) {
    test(`a player is left alone with ${JSON.stringify(state)}`, (t) => assert.equal(pauses(t, state), 0));
}

/** Plays a stream for two minutes, from `behind` seconds before its end. Returns the lag then, or that it was opened anew. */
function follow(behind, speedAt = () => 1) {
    let now = 0;
    const buffered = { length: 1, end: () => behind + now / 1000 };
    const video = { currentTime: 0, playbackRate: 1, buffered, played: { length: 1 }, currentSrc: '' };
    for (const pace = pacer(video, now); now < 120_000; now += LOOK) {
        if (!pace(now)) return 'opened anew';
        video.currentTime += (speedAt(now / 1000) * video.playbackRate * LOOK) / 1000;
    }
    return Math.ceil(buffered.end() - video.currentTime);
}

test('a stream with rare keyframes is caught up with', () => assert.equal(follow(20), 1));

test('a stream is opened anew only after a long wait', () => {
    const waiting = (seconds) => (second) => (second > 10 && second < 10 + seconds ? 0 : 1);
    assert.deepEqual([follow(0.5, waiting(3)), follow(0.5, waiting(9))], [1, 'opened anew']);
});

test('peaks of a quality count while the buffer is short', () => {
    const qualities = [4, 2, 1].map((average) => ({ average, peak: 1.5 * average }));
    const chosen = (rate, buffered) => chooseQuality(qualities, rate, buffered).average;
    assert.deepEqual([chosen(0, 0), chosen(5, 0), chosen(5, 10), chosen(8, 0)], [1, 2, 4, 4]);
});

test('a segment is given up only if that prevents a stall', () => {
    assert.ok(shouldAbandon({ missing: 6, instead: 1 }, 1, 5));
    assert.ok(!shouldAbandon({ missing: 6, instead: 1 }, 1, 20));
    assert.ok(!shouldAbandon({ missing: 0.5, instead: 1 }, 1, 0));
});

test('the recent rate forgets a fast beginning', () => {
    const meter = new RateMeter(0);
    meter.add(1e6, 100);
    assert.equal(meter.recent(100), undefined);
    for (let now = 200; now <= 1000; now += 100) meter.add(1000, now);
    assert.equal(meter.recent(1000), 80_000);
});
