/** The reserve and the speed of a live player, in simulated time. Times are seconds. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { startOf } from '../src/loaders/live.js';
import { MAX_RESERVE, MIN_RESERVE, Pacer } from '../src/playback/pacer.js';

const STEP = 0.02;
const PART = 0.56;

/** Data that a browser holds back from its output. */
const DECODER = 0.1;

/** Plays a stream over a line that carries `rateAt(now)` times its rate. The player begins `behind` its end. */
function watch({ seconds = 300, rateAt = () => 5, isSending = () => true, behind = 1 }) {
    const pacer = new Pacer();
    const seen = { stalls: 0, jumps: 0, speeds: new Set(), unevenTime: 0, wasSlow: false, pacer };
    const stream = { made: 0, sent: 0, end: 0, transfer: 0 };
    let time = -behind;
    let wasWaiting = false;
    pacer.arrive(stream, 0);

    for (let now = STEP; now < seconds; now += STEP) {
        if (isSending(now)) stream.made += STEP;
        if (stream.made >= stream.end + PART) stream.sent += rateAt(now) * STEP;
        if (stream.sent > 0) stream.transfer += STEP;
        if (stream.sent >= PART) {
            stream.end += PART;
            pacer.arrive(stream, now);
            Object.assign(stream, { sent: 0, transfer: 0 });
        }

        const isWaiting = time >= stream.end - DECODER;
        const jump = pacer.steer({ time, isWaiting }, now);
        time = jump ?? time + (isWaiting ? 0 : pacer.speed * STEP);
        assert.ok(time < stream.end && pacer.reserve >= MIN_RESERVE && pacer.reserve <= MAX_RESERVE);

        seen.stalls += isWaiting && !wasWaiting;
        seen.jumps += jump !== undefined;
        seen.unevenTime += pacer.speed === 1 ? 0 : STEP;
        seen.wasSlow ||= pacer.isLineSlow;
        seen.speeds.add(pacer.speed);
        wasWaiting = isWaiting;
    }
    return { ...seen, delay: stream.made - time };
}

const gap = (start, length, period = Infinity) => (now) => (now >= start && (now - start) % period < length ? 0 : 5);

test('a steady stream plays a second behind, at its own speed', () => {
    const { stalls, jumps, delay, unevenTime } = watch({});
    assert.deepEqual([stalls, jumps], [0, 0]);
    assert.ok(delay < 1.1 && unevenTime < 10, `${delay} s behind, ${unevenTime} s at another speed`);
});

test('a start at an old keyframe jumps once', () => {
    const { stalls, jumps, delay } = watch({ behind: 8, seconds: 5 });
    assert.deepEqual([stalls, jumps, delay < 1.1], [0, 1, true]);
});

test('regular gaps stall once, wherever they meet the parts', () => {
    for (let start = 10; start < 10 + PART; start += STEP) {
        const { stalls, jumps, wasSlow, delay } = watch({ rateAt: gap(start, 2.5, 15), seconds: 900 });
        assert.deepEqual([stalls, jumps, wasSlow, delay < 4.5], [1, 0, false, true], `from ${start}`);
    }
});

test('the reserve shrinks over minutes', () => {
    const delayAfter = (seconds) => watch({ rateAt: gap(10, 3), seconds }).delay;
    assert.ok(delayAfter(60) > 3 && delayAfter(600) < 1.2);
});

test('a long outage and a pause of the sender leave no long delay', () => {
    for (const trouble of [{ rateAt: gap(10, 20) }, { isSending: gap(10, 2) }, { isSending: gap(10, 20) }]) {
        const { delay, wasSlow } = watch({ ...trouble, seconds: 70 });
        assert.ok(delay < 1.3 && !wasSlow, `${delay} s behind`);
    }
});

test('a slow line is named within 15 s, and only while it is slow', () => {
    assert.ok(watch({ rateAt: () => 0.7, seconds: 15 }).pacer.isLineSlow);
    assert.ok(watch({ rateAt: () => 0.7, seconds: 60 }).pacer.isTooLate);
    assert.ok(!watch({ rateAt: (now) => (now < 20 ? 0.7 : 5), seconds: 25 }).pacer.isLineSlow);
    assert.ok(!watch({ rateAt: () => 1.2 }).wasSlow);
});

test('after any line, the speed stays within 6 % and the player returns to live', () => {
    for (let seed = 1; seed <= 30; seed++) {
        let state = seed;
        const random = () => (state = (state * 48_271) % 2_147_483_647) / 2_147_483_647;
        const rates = Array.from({ length: 60 }, () => (random() < 0.3 ? 0 : 4 * random()));
        const { speeds, delay } = watch({ rateAt: (now) => rates[Math.floor(now / 2)] ?? 5, seconds: 900 });
        assert.ok([...speeds].every((speed) => Math.abs(speed - 1) <= 0.06) && delay < 1.2, `seed ${seed}: ${delay} s behind`);
    }
});

test('a player begins at a key part with a second after it, unless that is far back', () => {
    const start = (keys) => startOf({ first: 100, parts: [...keys].map((key) => ({ millis: 500, isKey: key === 'K' })) });
    assert.deepEqual(['K.K.', 'K.K.K', 'K.......K', 'K........', '..'].map(start), [102, 102, 108, 100, undefined]);
});
