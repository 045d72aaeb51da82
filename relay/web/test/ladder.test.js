/** The quality of a live stream on simulated lines. Times are seconds, and rates multiples of the first quality's. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Cursor } from '../src/playback/cursor.js';
import { Ladder, Trial } from '../src/playback/ladder.js';
import { Pacer } from '../src/playback/pacer.js';

const STEP = 0.01;
const PART = 0.5;
const ROUND_TRIP = 0.05;

/** Bytes that the first quality has in a second, and that a trial loads at most. */
const FULL = 250_000;
const TRIAL_LENGTH = 2 * FULL;

/** Data that a browser holds back from its output. */
const DECODER = 0.1;

const FORMATS = [[720, 1], [480, 0.6], [360, 0.3], [0, 0.05]].map(([side, rate]) => ({ side, bitRate: 8 * FULL * rate }));
const SOUND = 3;

/** @type {() => Ladder} */
function newLadder() {
    const ladder = new Ladder();
    ladder.describe(FORMATS);
    return ladder;
}

/** A player whose stream shares a line with its trials. */
class Viewer {
    ladder = newLadder();
    cursor = new Cursor();
    pacer = new Pacer();
    response = { quality: 0, number: 0, sent: 0, waited: 0, opensAt: 0 };
    tried = 0;
    time = -1.5;
    standing = 0;
    /** @type {{ at: number, quality: number }[]} */
    changes = [];

    /** @param {(number: number) => boolean} isKey @param {(number: number) => number} weight The length of a part, beside the mean. */
    constructor(isKey, weight) {
        Object.assign(this, { isKey, weight });
    }

    /** @type {(length: number, now: number) => void} */
    carry(length, now) {
        const { ladder, response } = this;
        const isSending = now >= Math.max(response.opensAt, (response.number + 1) * PART);
        if (!ladder.trial && ladder.isTrialDue(now)) {
            ladder.trial = new Trial(ROUND_TRIP, now);
            this.tried = 0;
            return;
        }

        const share = isSending && ladder.trial ? length / 2 : length;
        if (isSending) this.receive(share, now);
        ladder.trial?.add(share, now);
        this.tried += share;
        if (ladder.trial && (ladder.trial.isDone || this.tried > TRIAL_LENGTH)) ladder.endTrial(ladder.trial.rate, now);

        const { quality, from = 0 } = this.cursor.plan(ladder);
        if (quality !== response.quality) this.response = { quality, number: from, sent: 0, waited: 0, opensAt: now + 3 * ROUND_TRIP };
    }

    /** @type {(length: number, now: number) => void} */
    receive(length, now) {
        const { ladder, cursor, response } = this;
        const { quality, number } = response;
        response.waited += STEP;
        if (length === 0) return;

        ladder.arrive(quality, { length, seconds: response.waited }, cursor.end - this.time, now);
        Object.assign(response, { sent: response.sent + length, waited: 0 });
        const partLength = (this.weight(number) * PART * FORMATS[quality].bitRate) / 8;
        if (response.sent < partLength) return;

        const part = { number, quality, isKey: this.isKey(number), end: (number + 1) * PART };
        response.first ??= part;
        Object.assign(response, { sent: 0, number: number + 1 });
        if (!cursor.confirm(part, ladder)) response.quality = undefined;
        else if (number >= (cursor.next ?? 0)) this.append(part, partLength, now);
    }

    /** @type {(part: Parameters<Cursor['advance']>[0], length: number, now: number) => void} */
    append(part, length, now) {
        if (part.quality !== this.cursor.quality) {
            assert.ok(this.response.first.isKey, `a change without a keyframe at ${now} s`);
            this.changes.push({ at: now, quality: part.quality });
            this.pacer.change(now);
        }
        this.cursor.advance(part);
        this.ladder.notePart(part.quality, { length, seconds: PART });
        this.pacer.arrive({ end: part.end, transfer: 0 }, now);
    }

    /** @type {(now: number) => void} */
    play(now) {
        const { time, pacer } = this;
        const isWaiting = time >= this.cursor.end - DECODER;
        this.time = pacer.steer({ time, isWaiting }, now) ?? time + (isWaiting ? 0 : pacer.speed * STEP);
        if (isWaiting) this.standing += STEP;
    }
}

/** Plays over a line with the rate `rateAt(now, viewer)`. */
function watch({ rateAt, seconds = 200, isKey = (number) => number % 4 === 0, weight = () => 1 }) {
    const viewer = new Viewer(isKey, weight);
    for (let now = 0; now < seconds; now += STEP) {
        viewer.carry(FULL * STEP * rateAt(now, viewer), now);
        viewer.play(now);
    }
    return { ...viewer, qualities: viewer.changes.map(({ quality }) => quality), delay: seconds - viewer.time };
}

const KEYFRAMES = {
    'each second': (number) => number % 2 === 0,
    'every 2 s': (number) => number % 4 === 0,
    'every 4 s': (number) => number % 8 === 0,
    'at uneven times': (number) => [0, 2, 7, 10].includes(number % 14),
};

for (const [name, isKey] of Object.entries(KEYFRAMES)) {
    test(`half the rate stands under 3 s, and the best quality returns within 30 s, with keyframes ${name}`, () => {
        for (let fall = 20; fall < 28; fall += 0.7) {
            const { standing, changes, qualities } = watch({ isKey, rateAt: (now) => (now > fall && now < 150 ? 0.5 : 2) });
            assert.ok(standing < 3, `it stands for ${standing} s after a fall at ${fall} s`);
            assert.deepEqual([Math.max(...qualities), qualities.at(-1)], [2, 0]);
            assert.ok(changes.at(-1).at < 180);
        }
    });
}

test('a steady line keeps the best quality that it carries, under 2.5 s behind', () => {
    for (const [rate, expected] of [[1.1, []], [0.8, [1]], [0.5, [2]], [0.32, [2]], [0.27, [2, SOUND]], [0.2, [SOUND]]]) {
        const { qualities, delay } = watch({ rateAt: () => rate });
        assert.deepEqual(qualities, expected);
        assert.ok(delay < 2.5, `${delay} s at ${rate}`);
    }
});

test('gaps and large key parts are no slow line', () => {
    assert.deepEqual(watch({ rateAt: (now) => (now % 15.03 > 12.5 ? 0 : 3) }).qualities, []);
    assert.deepEqual(watch({ rateAt: () => 1.3, weight: (number) => (number % 4 === 0 ? 2.5 : 0.5) }).qualities, []);
});

test('a line that only carries bursts is tried less often', () => {
    const raised = new Set();
    const { standing } = watch({ rateAt: (_, { ladder }) => (raised.add(ladder.raisedAt) && ladder.trial ? 5 : 0.5) });
    const rises = [...raised].filter(Number.isFinite);
    assert.ok(standing < 3, `it stands for ${standing} s`);
    assert.ok(rises.length > 1 && rises.slice(1).every((at, index) => at > rises[index] + 20), String(rises));
});

test('a line that the stream keeps busy gets no trial', () => {
    let trials = 0;
    const rateAt = (_, { ladder }) => {
        trials += ladder.trial ? 1 : 0;
        return 0.4;
    };
    assert.deepEqual([watch({ rateAt }).qualities, trials], [[2], 0]);
});

test('a trial lasts through slow start', () => {
    const trial = new Trial(0.2, 0);
    for (let round = 1; !trial.isDone; round++) trial.add(Math.min(14_000 * 2 ** round, 250_000), 0.25 * round);
    assert.equal(trial.rate, 8e6);
});

test('a long buffer outlasts a slow line', () => {
    for (const [buffered, wanted] of [[20, 0], [5, 2]]) {
        const ladder = newLadder();
        for (let now = 0; now < 2; now += STEP) ladder.arrive(0, { length: (FULL * STEP) / 2, seconds: STEP }, buffered, now);
        assert.equal(ladder.wanted, wanted);
    }
});

test('a missing quality gives way to one that the line carries, and is looked for again', () => {
    const ladder = Object.assign(newLadder(), { choice: '360' });
    assert.deepEqual([ladder.wanted, ladder.isTrialDue(0)], [2, false]);

    ladder.update(2, { isMissing: true });
    assert.deepEqual([ladder.wanted, ladder.isTrialDue(0)], [0, true]);
    ladder.limit = 2;
    assert.equal(ladder.wanted, SOUND);
    ladder.update(SOUND, { isPlayable: false });
    assert.equal(ladder.wanted, 1);
});
