import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { feed } from '../src/playback/feed.js';
import { once } from '../src/tasks.js';

const SECONDS = 120;
const SEGMENT_SECONDS = 4;

/** Each segment is one byte: the second at which it begins. This one is the init segment. */
const INIT = 255;

/** A buffer of sound as in WebKitGTK: after `abort()` it needs an init segment, and drops what is earlier than the next segment. */
class SoundBuffer extends EventTarget {
    starts = [];
    hasInit = false;
    earliest;

    constructor(source) {
        super();
        this.source = source;
    }

    get buffered() {
        const { starts } = this;
        return { length: starts.length, start: (at) => starts[at], end: (at) => starts[at] + SEGMENT_SECONDS };
    }

    set timestampOffset(offset) {
        assert.equal(offset, 0);
        this.source.readyState = 'open';
    }

    appendBuffer([start]) {
        this.source.readyState = 'open';
        if (start === INIT) this.hasInit = true;
        else if (this.hasInit && start >= (this.earliest ??= start)) this.starts.push(start);
        void Promise.resolve().then(() => this.dispatchEvent(new Event('updateend')));
    }

    abort() {
        assert.equal(this.source.readyState, 'open');
        this.hasInit = false;
        this.earliest = undefined;
    }
}

/** Feeds a film whose second segment never arrives, so that the first jump interrupts it. */
async function startFilm(t) {
    const video = Object.assign(new EventTarget(), { currentTime: 0, playbackRate: 1, buffered: { length: 0 } });
    const source = { readyState: 'open', addSourceBuffer: () => buffer, endOfStream: () => (source.readyState = 'ended') };
    const buffer = new SoundBuffer(source);

    async function* read({ start }, signal) {
        if (start === SEGMENT_SECONDS) await once(video, 'never', signal);
        yield Uint8Array.of(start);
    }
    const starts = Array.from({ length: SECONDS / SEGMENT_SECONDS }, (_, at) => at * SEGMENT_SECONDS);
    const segments = starts.map((start) => ({ start, end: start + SEGMENT_SECONDS, range: { start } }));
    const renditions = { loader: { read }, playlist: async () => ({ init: { start: INIT }, segments, duration: SECONDS }) };
    const rendition = { type: 'audio/mp4' };

    const playing = new AbortController();
    t.after(() => playing.abort());
    await feed({ video, source, renditions, signal: playing.signal, onOutage: assert.ifError }, [() => rendition]);
    await settle();

    const jump = (time) => {
        video.currentTime = time;
        video.dispatchEvent(new Event('seeking'));
        return settle();
    };
    return { source, buffer, jump };
}

/** Lets the feed do all that needs no pause. After a jump it waits for one timer. */
async function settle() {
    await sleep(0);
    await sleep(0);
}

for (const [time, state] of [[80, 'open'], [100, 'ended']]) {
    test(`a jump back after an interrupted segment is loaded into an ${state} source`, async (t) => {
        const { source, buffer, jump } = await startFilm(t);
        await jump(time);
        assert.deepEqual(buffer.starts.slice(0, 2), [0, time]);
        assert.equal(source.readyState, state);

        await jump(20);
        assert.ok(buffer.starts.includes(20), `the buffer has ${buffer.starts}`);
    });
}
