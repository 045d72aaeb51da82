/** What each browser does with the example pages, and what must come of it. */
import assert from 'node:assert/strict';
import { createHash } from 'node:crypto';

/**
 * A case names a page, a step of `driver.js` there, the relays of the page, and a check of the driver's
 * report. `lose` is done to the relay in use when the driver asks for it. `attributes` are further ones of
 * the element, and `content` is what it plays instead of the film.
 *
 * `node` has the film, and `relay(faults)` starts another one that has it too.
 */
export async function makeCases(bytes, node, relay, playlist) {
    const sha256 = createHash('sha256').update(bytes).digest('hex');
    const isVerified = (report) => {
        assert.equal(report.verified, true);
        assert.ok(!report.events.some(({ type }) => type === 'nsn-error'));
    };
    /** Whether the page began with the first relay, and ended with the second. */
    const changes = ({ events }, relays) => {
        const used = events.filter(({ type }) => type === 'nsn-relay').map(({ relay }) => relay);
        assert.deepEqual(
            [used[0], used.at(-1)],
            relays.map(({ url }) => url),
        );
    };
    const survives = (report, relays) => {
        assert.ok(report.buffered >= 5);
        assert.ok(report.stall < 1000, `stalled for ${report.stall} ms`);
        isVerified(report);
        changes(report, relays);
    };
    // The farther relay is used only when the nearer one fails.
    const pair = async (faults) => [await relay(faults), await relay({ ...faults, damage: false, far: 200 })];
    return [
        {
            name: 'the element plays, seeks and ends',
            page: 'element',
            step: 'play',
            relays: [node],
            check(report) {
                isVerified(report);
                assert.deepEqual([Math.round(report.duration), report.width], [60, 640]);
            },
        },
        {
            name: 'the element is a video for scripts',
            page: 'element',
            step: 'api',
            relays: [node],
            check({ cue, paused, loop, ready, size }) {
                assert.deepEqual([cue, paused, loop, ready, size], ['Hello', true, true, true, [640, 640]]);
            },
        },
        { name: 'another player gets verified bytes', page: 'player', step: 'play', relays: [node], check() {} },
        {
            name: 'a page downloads verified bytes',
            page: 'fetch',
            step: 'download',
            relays: [node],
            check: (report) => assert.equal(report.sha256, sha256),
        },
        {
            name: 'the dApp plays a film of its list',
            page: 'dapp',
            step: 'choose',
            relays: [node],
            check(report) {
                isVerified(report);
                assert.match(report.status, /verified in this page/);
            },
        },
        {
            name: 'a playlist changes its quality',
            page: 'element',
            step: 'widen',
            relays: [playlist.relay],
            attributes: 'hls="/hls.js"',
            content: playlist.id,
            check(report) {
                isVerified(report);
                if (!playlist.hasParts) return;
                assert.equal(report.cue, 'Hello');
                assert.match(report.poster, /\/[0-9a-f]{64}\/poster\.jpg$/);
                assert.deepEqual(report.languages, ['und', 'de']);
            },
        },
        {
            name: 'a wrong byte never reaches the player',
            page: 'element',
            step: 'bytes',
            relays: await pair({ damage: true }),
            check(report, relays) {
                isVerified(report);
                assert.equal(report.sha256, sha256);
                // The first relay is never named if its first group is the wrong one.
                assert.ok(relays[0].requests.some((path) => path.startsWith('/v1/shard/')));
                assert.equal(report.events.findLast(({ type }) => type === 'nsn-relay').relay, relays[1].url);
            },
        },
        {
            name: 'a killed relay does not interrupt the film',
            page: 'element',
            step: 'lose',
            relays: await pair({ rate: 3000 }),
            lose: (lost) => lost.kill(),
            check: survives,
        },
        {
            name: 'a silent relay does not interrupt the film',
            page: 'element',
            step: 'lose',
            relays: await pair({ rate: 3000 }),
            lose: (lost) => (lost.faults.silent = true),
            check: survives,
        },
        {
            name: 'without a worker the page says so',
            page: 'element',
            step: 'play',
            relays: [node],
            attributes: 'worker="/missing.js"',
            check(report) {
                assert.equal(report.verified, false);
                assert.ok(report.player.currentSrc.startsWith(node.url));
            },
        },
    ];
}
