import assert from 'node:assert/strict';
import { test } from 'node:test';
import { load } from './relay.js';

const { resumeWhenStuck } = await load('stuck.ts');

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
