import assert from 'node:assert/strict';
import { test } from 'node:test';
import { StallDetector } from '../src/playback/failover.js';
import { parseFilm, parseMedia } from '../src/playback/playlist.js';
import { chooseQuality, Probe, RateMeter, shouldAbandon } from '../src/playback/quality.js';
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

/** The times within a minute, in ms, at which a player with these states leaves its relay. */
function changes(sampleAt) {
    const detector = new StallDetector(0);
    const times = Array.from({ length: 600 }, (_, at) => 100 * at);
    return times.filter((now) => detector.shouldLeave({ isStalled: false, needsData: false, loaded: 0, ...sampleAt(now) }, 2500, now));
}

test('a relay is left when no data comes, but not while it comes slowly', () => {
    assert.equal(changes((now) => ({ needsData: now > 10_000 }))[0], 12_500);
    assert.deepEqual(changes((now) => ({ needsData: true, loaded: Math.floor(now / 2000) })), []);
});

test('frequent stalls lead to one change of the relay, and rare ones to none', () => {
    assert.equal(changes((now) => ({ isStalled: now % 2000 < 500 })).length, 1);
    assert.deepEqual(changes((now) => ({ isStalled: now % 10_000 < 500 })), []);
});

test('a playlist cannot lead out of its film', () => {
    for (const name of ['https://other.example/a', '//other.example/a', '../a', '..', 'a/../../b', '%2e%2e']) {
        const film = parseFilm({ path: 'ID/film.m3u8', type: '', text: `#EXT-X-MEDIA:TYPE=SUBTITLES,URI="${name}"\n#EXT-X-STREAM-INF:BANDWIDTH=1\n${name}\n` });
        const { init } = parseMedia({ path: 'ID/quality.1.m3u8', text: `#EXT-X-MAP:URI="${name}",BYTERANGE="1@0"\n` });
        for (const { path } of [film.subtitles[0], film.qualities[0], init]) assert.equal(path, 'ID/invalid', name);
    }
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

test('a probe counts neither the round trip nor an incomplete group', () => {
    const probe = new Probe(0);
    assert.equal(probe.rate(500), undefined);
    for (const now of [600, 710, 820]) probe.add(13_750, now);
    assert.equal(Math.round(probe.rate(900) / 1e4), 100);
});
