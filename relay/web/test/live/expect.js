/** What tests expect of the viewer of a stream that shows the clock. */
import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import { until } from '../nodes.js';
import { withClock } from './players.js';

/** @typedef {Awaited<ReturnType<typeof import('../pages/watching.js').startViewer>>} Viewer */

/** Seconds of delay that count as live on a busy machine. The benchmarks measure it. */
const NEAR = 5;

/** Seconds by which the picture is late. There is none during a jump. @param {Viewer['browser']} browser */
export async function delayOf(browser) {
    const read = () => until('a picture', () => withClock(browser).delay().then((delay) => Number.isFinite(delay) && delay));
    // WebKitGTK may draw the picture of the reading before.
    await read();
    await sleep(200);
    return read();
}

/** Asserts that it plays near live at once, and not after catching up. @type {(viewer: Viewer, what: string) => ReturnType<Viewer['look']>} */
export async function playsLive({ browser, plays }, what) {
    // The first progress may be the jump to live.
    await plays(what);
    const now = await plays(what, 1);
    const delay = await delayOf(browser);
    assert.ok(delay < NEAR, `${what} is ${delay} s late`);
    assert.deepEqual([now.toLive, now.errors], ['', []]);
    return now;
}

/** Waits until it plays pictures of this height; 0 for sound alone. @type {(viewer: Viewer, height: number) => ReturnType<Viewer['look']>} */
export async function playsHeight({ state }, height) {
    const isRight = (now) => now.height === height && now.time > 0 && !now.seeking && /^\s*Sound only/.test(now.notice ?? '') === (height === 0);
    const { time } = await state(`the height ${height}`, isRight);
    return state(`progress at the height ${height}`, (now) => isRight(now) && now.time > time + 0.5);
}
