/** The upload worker beside a real node: `npm run test:worker`. Needs `NSN_NODE`, ffmpeg and bubblewrap. */
import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { cp, mkdir, mkdtemp, readdir, readFile, rm, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { statusOf } from '../../src/page/publication.js';
import { folder, stopAll, until } from '../nodes.js';
import { keyFile, wallet } from '../publish/network.js';
import { run } from '../uploads/clients.js';
import { Lab } from './lab.js';

const lab = new Lab();
before(() => lab.start());
after(stopAll);

/** A film whose codecs no browser plays. */
async function makeFilm(name, { size = '854x480', seconds = 2 } = {}) {
    const sources = `-f lavfi -i testsrc2=size=${size} -f lavfi -i sine -t ${seconds}`;
    await run('ffmpeg', ...`${sources} -c:v mpeg4 -c:a ac3 -metadata title=${name}`.split(' '), join(folder, name));
    return join(folder, name);
}

/** Options for a worker whose ffmpeg runs `script` in place of a conversion, or of each run with `option`. */
async function withFfmpeg(script, option = '-progress') {
    const programs = await mkdtemp(join(folder, 'bin.'));
    await writeFile(join(programs, 'ffmpeg'), `#!/bin/bash\n[[ $* = *${option}* ]] || exec /usr/bin/ffmpeg "$@"\n${script}`, { mode: 0o755 });
    return { wrapper: ['bwrap', '--die-with-parent', '--dev-bind', '/', '/', '--bind', programs, '/usr/local/bin'] };
}

const played = async (film) => (await (await lab.get(`v1/link/${film.path}`)).json()).content_id;
const download = async (id) => Buffer.from(await (await lab.get(`v1/content/${id}`)).arrayBuffer());

test('an upload is converted, registered and retired', async (context) => {
    const worker = await lab.startWorker(context, ['--convert']);
    const uploader = await lab.invite('first');
    const film = await uploader.upload(await makeFilm('harbour.mkv'));
    assert.equal(film.link, `${lab.url}/film/${lab.account}/${film.name}`);
    assert.equal(await played(film), film.id);

    const { content_id: id, copies, message } = await uploader.finished(film);
    assert.deepEqual({ copies, message }, { copies: 1, message: '' });
    assert.equal((await lab.chainLink(film.name)).content_id, id);
    assert.deepEqual([await played(film), await played({ path: `-/${film.name}` })], [id, id]);
    assert.equal((await lab.text(`v1/content/${id}/film.m3u8`)).match(/STREAM-INF.*avc1.*mp4a/g).length, 2);
    await until('the film once in the feed', async () => (await lab.text('feed.xml')).split('<entry>').length === 2);

    assert.equal((await uploader.remove(film)).headers.get('nsn-notice'), null);
    for (const path of [`film/${film.path}`, `v1/content/${film.id}`, `v1/content/${id}`]) {
        assert.equal((await lab.get(path)).status, 404, path);
    }
    assert.doesNotMatch(await lab.text(''), /harbour/);

    await worker.event('retired');
    assert.equal((await lab.registration(id)).state, 'retired');
    assert.equal(await lab.chainLink(film.name), undefined);
    assert.deepEqual(await readdir(join(folder, 'worker')), []);
    assert.deepEqual(await worker.kill('SIGTERM'), [0, null]);
});

test('a worker that is killed at each step pays nothing twice', async (context) => {
    let options = ['--convert', '--weeks=1'];
    let worker = await lab.startWorker(context, options);
    const restart = async () => {
        await worker.kill();
        worker = await lab.startWorker(context, options);
    };

    const callsBefore = await lab.calls();
    const filmsBefore = (await lab.registrations()).length;
    const calls = async () => (await lab.calls()) - callsBefore;
    /** Kills the worker while its call is in the pool, and again before that is final. */
    const killDuringCall = async (number) => {
        await until(`call ${number}`, async () => (await calls()) >= number);
        await restart();
        await until('an empty pool', async () => (await lab.node.call('author_pendingExtrinsics')).length === 0);
        await restart();
    };

    const uploader = await lab.invite('killed');
    const film = await uploader.upload(await makeFilm('killed.mkv', { seconds: 10 }));
    await worker.event('packing');
    await restart();
    await until('progress', async () => (await uploader.status()).activity?.percent > 0);
    await restart();
    await killDuringCall(1);
    await worker.event('copying');
    await restart();
    await killDuringCall(2);
    const { content_id: id } = await uploader.finished(film);
    assert.equal(await calls(), 2);

    await uploader.request('PUT', `/links/${film.name}?title=Renamed`);
    await killDuringCall(3);
    await uploader.finished(film);
    assert.equal((await lab.chainLink(film.name)).title, 'Renamed');

    const { ends } = await lab.registration(id);
    options = ['--weeks=21'];
    await restart();
    await killDuringCall(4);
    // The first registration ends after the started week and one more.
    assert.equal((await lab.registration(id)).ends, (ends / 2) * 22);

    await uploader.remove(film);
    await killDuringCall(5);
    await until('the confirmation', async () => (await uploader.status()).invitation.retirements.length === 0);
    assert.equal((await lab.registration(id)).state, 'retired');
    assert.equal(await calls(), 5);
    assert.equal((await lab.registrations()).length, filmsBefore + 1);
});

test('a film that is removed during its registration is retired', async (context) => {
    const worker = await lab.startWorker(context, []);
    const uploader = await lab.invite('hasty');
    const calls = await lab.calls();
    const film = await uploader.upload(await makeFilm('hasty.mkv'));
    await until('the payment', async () => (await lab.calls()) > calls);
    await uploader.remove(film);

    const { content_id: id } = await worker.event('retired');
    assert.equal((await lab.registration(id)).state, 'retired');
});

test('only an option registers an upload that has not asked for it', async (context) => {
    const worker = await lab.startWorker(context, []);
    const uploader = await lab.invite('earlier');
    const other = await lab.invite('other');
    const file = await makeFilm('same.mkv');
    const film = await uploader.upload(file, '');
    const same = await other.upload(file);
    const { content_id: otherId } = await other.finished(same);
    assert.equal(await uploader.publication(film), null);
    assert.equal(await lab.chainLink(film.name), undefined);

    await worker.kill();
    const next = await lab.startWorker(context, ['--all-uploads']);
    assert.equal((await uploader.finished(film)).content_id, await played(film));

    await lab.command('content', 'remove', film.link);
    await next.event('retired');
    assert.equal((await lab.get(`film/${film.path}`)).status, 404);
    assert.equal((await lab.registration(otherId)).state, 'active');
    assert.ok((await readFile(file)).equals(await download(await played(same))));
});

test('subtitles are added without the film', async (context) => {
    await lab.startWorker(context, ['--convert']);
    const uploader = await lab.invite('subtitles');
    const film = await uploader.upload(await makeFilm('talk.mkv'));
    const first = await uploader.finished(film);

    await uploader.request('PUT', `/links/${film.name}/subtitles.de`, '1\n00:00:00,000 --> 00:00:01,000\nHallo\n');
    assert.equal(await played(film), first.content_id);
    const second = await uploader.finished(film);
    assert.match(await lab.text(`v1/content/${await played(film)}/subtitles.de.vtt`), /Hallo/);

    await lab.command('upload', 'revoke', 'subtitles', '--remove');
    await until('the end of the invitation', async () => !(await lab.command('upload', 'list')).includes('subtitles:'));
    for (const { content_id: id } of [first, second]) assert.equal((await lab.registration(id)).state, 'retired');
    assert.deepEqual(await readdir(join(folder, 'node/uploads/attachments')), []);
});

test('a takedown removes the original too, and a new poster does not bring the film back', async (context) => {
    const worker = await lab.startWorker(context, ['--convert']);
    const uploader = await lab.invite('barred');
    const film = await uploader.upload(await makeFilm('barred.mkv', { seconds: 1 }));
    await uploader.finished(film);

    await lab.command('content', 'take-down', film.link, '--key-file', await keyFile(folder, 'Alice'));
    await until('the removal', async () => !(await lab.list('content', 'list')).some((it) => it.content_id === film.id));
    assert.equal((await lab.get(`v1/content/${film.id}`)).status, 451);
    await uploader.request('PUT', `/links/${film.name}/poster.jpg`, Buffer.from([0xff, 0xd8]));
    assert.match((await worker.event('failed')).message, /withdrawn/);
    assert.equal((await lab.get(`film/${film.path}`)).status, 451);
});

async function makeNoise() {
    await writeFile(join(folder, 'noise.mp4'), Buffer.concat([Buffer.from('\0\0\0\x0cftypisom'), randomBytes(5000)]));
    return join(folder, 'noise.mp4');
}

for (const { fault, options, make, reason } of [
    { fault: 'is damaged', options: [], make: makeNoise, reason: /neither pictures nor sound/ },
    { fault: 'takes too long', options: ['--max-time=200ms'], make: () => makeFilm('long.mkv', { seconds: 30 }), reason: /limit of 200ms/ },
    { fault: 'needs too much memory', options: ['--max-memory=256MiB'], make: () => makeFilm('large.mkv', { size: '3840x2160' }), reason: /more memory than the limit of 256/ },
]) {
    test(`a file that ${fault} keeps its original`, async (context) => {
        await lab.startWorker(context, ['--convert', ...options]);
        const uploader = await lab.invite('faults');
        const file = await make();
        const film = await uploader.upload(file);

        assert.match((await uploader.finished(film)).message, reason);
        assert.ok((await readFile(file)).equals(await download(await played(film))));
    });
}

test('a failed conversion is a warning, and is tried again on request', async (context) => {
    const broken = await lab.startWorker(context, ['--convert'], await withFfmpeg('exit 1'));
    const uploader = await lab.invite('retried');
    const film = await uploader.upload(await makeFilm('retried.mkv'));
    const failed = await uploader.finished(film);
    assert.equal(statusOf({ publication: failed }, {}).state, 'unconverted');

    const calls = await lab.calls();
    assert.equal(await lab.command('upload', 'retry', 'retried'), 'the upload worker will try 1 film again');
    assert.equal((await uploader.finished(film)).content_id, failed.content_id);
    assert.equal(await lab.calls(), calls, 'the same result costs nothing');

    await broken.kill();
    await lab.startWorker(context, ['--convert']);
    await lab.command('upload', 'retry', 'retried');
    assert.equal(statusOf({ publication: await uploader.finished(film) }, {}).state, 'done');
    assert.match(await lab.text(`v1/content/${await played(film)}/film.m3u8`), /avc1/);
    assert.deepEqual(await lab.list('upload', 'retry', 'retried'), [{ films: 0 }]);
});

test('what ffmpeg lacks is not blamed on a film', async (context) => {
    const { wrapper } = await withFfmpeg('exit 1', 'libx264');
    await assert.rejects(run(...wrapper, process.env.NSN_NODE, ...lab.workerArgs(), '--convert'), { code: 64, stderr: /ffmpeg with x264/ });

    const lacking = await lab.startWorker(context, ['--convert'], await withFfmpeg('exit 1', 'zscale'));
    const uploader = await lab.invite('hdr');
    const calls = await lab.calls();
    const file = join(folder, 'hdr.mp4');
    await run('ffmpeg', ...'-f lavfi -i testsrc2=d=1 -color_primaries bt2020 -color_trc arib-std-b67 -colorspace bt2020nc'.split(' '), file);
    const film = await uploader.upload(file);
    assert.match((await lacking.event('delayed')).message, /the filter zscale/);
    assert.equal(await lab.calls(), calls);

    await lacking.kill();
    await lab.startWorker(context, ['--convert']);
    assert.match((await uploader.finished(film)).message, /^Its HDR colours/);
});

test('subtitles within a file stay beside attached ones, and the same bytes cost nothing', async (context) => {
    await lab.startWorker(context, ['--convert']);
    const uploader = await lab.invite('same');
    const text = '1\n00:00:00,000 --> 00:00:01,000\nHello\n';
    await writeFile(join(folder, 'inner.srt'), text);
    const file = join(folder, 'inner.mp4');
    await run('ffmpeg', '-i', join(folder, 'inner.srt'), ...'-f lavfi -i testsrc2=d=2 -c:s mov_text -metadata:s:s language=ger'.split(' '), file);

    const film = await uploader.uploadWithSubtitles(file, text);
    const { revision, content_id: id } = await uploader.finished(film);
    assert.deepEqual((await lab.text(`v1/content/${id}/film.m3u8`)).match(/subtitles\.\w+/g).sort(), ['subtitles.de', 'subtitles.en']);

    const calls = await lab.calls();
    assert.ok((await uploader.request('PUT', `/links/${film.name}/subtitles.en`, text)).ok);
    await uploader.uploadWithSubtitles(file, text, film.name);
    assert.equal((await uploader.finished(film)).revision, revision);
    assert.equal(await lab.calls(), calls);
});

test('an invitation has a limit of paid changes, which the operator can lift', async () => {
    // The test reports in the place of a worker, which would take minutes for so many films.
    await lab.node.call('upload_v1_tasks', { account: wallet('Eve').address, converts: false, takes_all: false });
    const uploader = await lab.invite('restless');
    const film = await uploader.upload(await makeFilm('restless.mkv'));
    const change = (number) => uploader.request('PUT', `/links/${film.name}/poster.jpg`, Buffer.from([0xff, 0xd8, number]));

    const statuses = [];
    for (let number = 0; number < 22; number++) {
        const report = { event: 'done', content_id: randomBytes(32).toString('hex'), copies: 1, message: '' };
        await lab.node.call('upload_v1_report', film.name, (await uploader.publication(film)).revision, report);
        statuses.push((await change(number)).status);
    }
    assert.equal(statuses.indexOf(403), 21);

    const further = await uploader.upload(await makeFilm('further.mkv'));
    assert.match((await uploader.publication(further)).message, /limit of changed and removed films/);
    assert.deepEqual(await lab.list('upload', 'retry', 'restless'), [{ films: 1 }]);
    assert.ok((await change(22)).ok);
});

test('ffmpeg reaches neither the key, nor other films, nor the node', async (context) => {
    const attempts = {
        film: 'cat original',
        key: `cat ${lab.key}`,
        shards: `ls ${folder}/node`,
        jobs: `ls ${folder}/worker`,
        network: `: </dev/tcp/127.0.0.1/${lab.node.ports.rpc}`,
        processes: `kill -0 ${lab.node.child.pid}`,
        writing: 'touch original || touch /file',
        limits: 'ulimit -d unlimited',
    };
    const lines = Object.entries(attempts).map(([name, attempt]) => `(${attempt}) &>/dev/null && reached+=(${name})`);
    await lab.startWorker(context, ['--convert'], await withFfmpeg(`${lines.join('\n')}\necho "reached \${reached[*]}" >&2; exit 1`));
    const uploader = await lab.invite('sandbox');

    const { message } = await uploader.finished(await uploader.upload(await makeFilm('sandbox.mkv')));
    assert.match(message, /: reached film\.$/);
});

test('a removal does not wait for a conversion, and ends its own', async (context) => {
    const worker = await lab.startWorker(context, ['--convert'], await withFfmpeg('sleep 600'));
    const uploader = await lab.invite('busy');
    const first = await uploader.upload(await makeNoise());
    await uploader.finished(first);
    const endless = await uploader.upload(await makeFilm('endless.mkv'));
    await until('the conversion', async () => (await uploader.status()).activity?.link === endless.name);

    await uploader.remove(first);
    await worker.event('retired');
    await uploader.remove(endless);
    await worker.event('cancelled');
});

test('a film waits until the account has money', async (context) => {
    const worker = await lab.startWorker(context, [], { key: await keyFile(folder, 'Poor') });
    const uploader = await lab.invite('poor');
    const film = await uploader.upload(await makeFilm('poor.mkv'));
    assert.match((await worker.event('delayed')).message, /send UNIT to/);
    await until('a message', async () => (await uploader.publication(film)).message.includes('operator'));
    const doctor = () => lab.command('doctor').catch(({ stdout }) => stdout);
    assert.match(await doctor(), /The upload worker has 0 UNIT/);

    await lab.command('account', 'send', wallet('Poor').address, '20', '--key-file', await keyFile(folder, 'Alice'));
    assert.equal((await uploader.finished(film)).message, '');
    assert.doesNotMatch(await doctor(), /The upload worker has/);
});

test('a worker does not start without a sandbox, or twice', async (context) => {
    const empty = join(folder, 'empty');
    await mkdir(empty);
    const command = [process.env.NSN_NODE, ...lab.workerArgs()];
    await assert.rejects(run('env', `PATH=${empty}`, ...command), { code: 64, stderr: /install the package bubblewrap/ });

    const withoutNamespaces = '--unshare-user --disable-userns --dev-bind / /'.split(' ');
    await assert.rejects(run('bwrap', ...withoutNamespaces, ...command), { code: 64, stderr: /needs user namespaces/ });

    await lab.startWorker(context, []);
    await assert.rejects(run(...command), { code: 1, stderr: /another upload worker/ });
});

test('a restored backup neither pays again nor undoes a later version', async (context) => {
    const uploads = join(folder, 'node/uploads');
    const backUp = (name) => cp(uploads, join(folder, name), { recursive: true });
    const restore = (name) => lab.restartAfter(() => cp(join(folder, name), uploads, { recursive: true }));

    await (await lab.startWorker(context, [])).kill();
    const uploader = await lab.invite('restored');
    const film = await uploader.upload(await makeFilm('draft.mkv'));
    await backUp('waiting');
    const worker = await lab.startWorker(context, []);
    await uploader.finished(film);
    await backUp('done');
    await uploader.upload(await makeFilm('final.mkv'), `link=${film.name}`);
    const { content_id: id } = await uploader.finished(film);
    const calls = await lab.calls();

    await restore('waiting');
    assert.equal((await uploader.finished(film)).content_id, id);
    assert.equal(await lab.calls(), calls);

    await restore('done');
    assert.equal(await played(film), id);
    await uploader.remove(film);
    await worker.event('retired');
    assert.equal((await lab.registration(id)).state, 'retired');
});

test('a worker beside an emptied node retires nothing, and still renews', async (context) => {
    const worker = await lab.startWorker(context, ['--weeks=1']);
    const uploader = await lab.invite('lost');
    const film = await uploader.upload(await makeFilm('lost.mkv'));
    const { content_id: id } = await uploader.finished(film);
    const states = async () => Object.fromEntries((await lab.registrations()).map((it) => [it.content_id, it.state]));
    const statesBefore = await states();
    const calls = await lab.calls();

    await lab.restartAfter(() => rm(join(folder, 'node/uploads'), { recursive: true }));
    const newcomer = await lab.invite('new');
    await until('the worker', async () => (await newcomer.status()).worker?.is_running);
    await sleep(5000);
    assert.equal(await lab.calls(), calls);

    await worker.kill();
    await rm(join(folder, 'worker'), { recursive: true });
    await (await lab.startWorker(context, [])).event('renewed');
    assert.deepEqual(await states(), statesBefore);
    assert.equal(await played(film), id);
});
