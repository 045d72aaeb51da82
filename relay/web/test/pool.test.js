/** The choice of a relay, in simulated time. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Pool } from '../src/relays/pool.js';

/** A pool with these round-trip times, its relays by name, and `use`, which chooses one as a request does. */
function poolOf(times) {
    const pool = new Pool();
    const relays = pool.add(Object.keys(times)).map((relay) => [relay.url, Object.assign(relay, { rtt: times[relay.url] })]);
    const use = (now = 0, without = []) => (pool.current = pool.choose(new Set(without), now))?.url;
    return { pool, use, ...Object.fromEntries(relays) };
}

test('the nearest relay that is not busy comes first', () => {
    assert.equal(poolOf({ far: 80, near: 10, silent: Infinity }).use(), 'near');
    assert.equal(poolOf({ first: Infinity, second: Infinity }).use(), 'first');

    const { use, near, far } = poolOf({ near: 10, far: 80 });
    near.isBusy = true;
    assert.deepEqual([use(), use(0, [far]), use()], ['far', 'near', 'near']);
});

test('only a much nearer relay replaces a working one', () => {
    for (const [own, other, expected] of [[200, 101, 'own'], [200, 100, 'other'], [40, 1, 'own'], [Infinity, 1, 'own']]) {
        const { pool, use } = poolOf({ own, other });
        [pool.current] = pool.relays;
        assert.equal(use(), expected, `${own} and ${other} ms`);
    }
});

test('a relay that has failed is avoided for a minute', () => {
    const { pool, use, near } = poolOf({ near: 10, far: 80 });
    pool.recordFailure(near, 0);
    assert.equal(use(), 'far');

    pool.recordDelivery(near, 1000);
    assert.deepEqual([use(59_000), use(60_000)], ['far', 'near']);
});

test('a relay that has failed comes before one that does not answer', () => {
    const { pool, use, own } = poolOf({ dead: Infinity, own: 10 });
    pool.recordFailure(own, 0);
    assert.equal(use(500), 'own');
});

test('relays that have all failed take turns', () => {
    const { pool, use } = poolOf({ near: 10, far: 80 });
    for (const [round, expected] of ['near', 'far', 'near', 'far'].entries()) {
        assert.equal(use(5000 * round), expected);
        pool.recordFailure(pool.current, 5000 * round);
    }
});

test('a slow line ends at the near relay, and a slow relay is left', () => {
    for (const [rateOfFar, expected] of [[120, 'near'], [300, 'far']]) {
        const { pool, use, near, far } = poolOf({ near: 10, far: 80 });
        const used = [];
        for (let now = 0; now < 60_000; now += 1000) {
            used.push(use(now));
            pool.recordRate(pool.current, { received: 1000 * (pool.current === far ? rateOfFar : 100), waited: 1000 }, now);
        }
        assert.deepEqual([used[0], used[1], ...new Set(used.slice(2))], [near.url, far.url, expected]);
    }
});

test('backoff and timeout grow during an outage, and end with it', () => {
    const { pool, use, only } = poolOf({ only: 10 });
    const attempts = [];
    for (let now = 0; now < 15_000; now += 100) {
        if (!use(now)) continue;
        attempts.push(now);
        // Pictures and sound.
        pool.recordFailure(only, now);
        pool.recordFailure(only, now);
    }
    assert.deepEqual([attempts, pool.timeout()], [[0, 500, 1500, 3500, 7500, 11_500], 16_000]);

    use(20_000);
    pool.recordDelivery(only, 20_000);
    assert.deepEqual([only.failures, pool.timeout()], [0, 6000]);
});

test('a relay can ask for a longer backoff, up to a limit', () => {
    const { pool, use, only } = poolOf({ only: 10 });
    pool.recordFailure(only, 0, 3_600_000);
    assert.deepEqual([use(9999), use(10_000)], [undefined, 'only']);
});
