/** The verdict on a recording holds for the addresses of its stream: `scripts/live.sh denied`. */
import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { run, startNode, stopAll, until } from '../nodes.js';
import { channelAt, keepFollowing, push, startSender, statusAt, statusCode } from './network.js';

after(stopAll);

test('a denied recording does not play under its live addresses, and the next stream does', async () => {
    await run('ffmpeg', ...'-nostdin -v error -f lavfi -i testsrc2=s=160x90:r=15 -t 8 -preset ultrafast -g 15 show.mp4'.split(' '));
    const node = await startNode('node', '--super-node');
    const relay = await startNode('relay', '--relay', { join: node });
    const sender = await startSender('sender', node, '--account', 'account.key');
    keepFollowing(relay);
    await push(sender, 'show.mp4', 8, 2);
    const { stream } = await until('the stream at the relay', () => statusAt(relay));
    sender.kill('SIGINT');
    await sender.ended;
    const film = await until('the film', async () => (await statusAt(relay)).film);

    const statuses = (at) => {
        const files = ['init.mp4', '14-14.mp4', 'live.m3u8'].map((name) => `/${stream}/${name}`);
        return Promise.all([...files, '/head'].map((path) => statusCode(channelAt(at) + path)));
    };
    for (const at of [relay, node]) {
        assert.deepEqual(await statuses(at), [200, 200, 200, 200], at.name);
        await at.command('relay', 'deny', film);
        await until(`the refusal at ${at.name}`, async () => !(await statuses(at)).includes(200), 20);
        assert.ok(!(await statuses(at)).includes(200), `${at.name} has taken the stream again`);
    }

    await relay.stop();
    await relay.start();
    const next = await startSender('next', node, '--account', 'account.key');
    const pushing = push(next, 'show.mp4', 8, 1);
    await until('the next stream', async () => (await statusAt(relay)).stream > stream);
    await pushing;
});
