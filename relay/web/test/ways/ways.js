/**
 * The ways to publish, each used at its best.
 * @import { Film } from './requests.js'
 * @typedef {object} Wish What a publisher wants. A way does as much of it as it can.
 * @property {string} title
 * @property {string} [name] For the link of a public film.
 * @property {Film} [replaces] The film whose link is to move.
 * @property {boolean} [isRaw] The publisher has only the file of a phone, and has prepared nothing.
 * @property {boolean} [isPrivate]
 * @typedef {object} Way
 * @property {(wish: Wish) => Promise<Film | undefined>} publish
 * @property {(film: Film) => Promise<unknown>} remove
 */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { writeFile } from 'node:fs/promises';
import { publish } from '../../dist/publish.js';
import { wallet } from '../publish/network.js';
import { asFile, H264, HEVC, makeFilm, POSTER, SUBTITLES } from './films.js';
import { first, founder, invite, keyOf, signed } from './network.js';
import { contentAt, get, removeUpload, upload } from './requests.js';
import { until } from './waiting.js';

/** Rent so short that a film is due for renewal at once. */
export const FEW_WEEKS = 2;

const PREPARE = ['--convert', '--subtitles', `en=${SUBTITLES}`, '--poster', POSTER];

/** @type {(wish: Wish) => Promise<string>} */
const sourceOf = ({ isRaw }) => makeFilm(isRaw ? HEVC : H264);

/** Reads the last two lines of a publishing command. @type {(printed: string) => Film} */
export function parseFilm(printed) {
    const [link, id] = printed.split('\n').slice(-2);
    return { link, id };
}

/** A film file that was saved from another super-node, which then forgets it. @type {(wish: Wish) => Promise<string>} */
async function finishedFile(wish) {
    const path = await sourceOf(wish);
    if (wish.isRaw) return path;

    const { id } = parseFilm(await founder.nsnNode('content', 'publish', path, ...PREPARE));
    const { status, bytes } = await get(contentAt(founder, id));
    assert.equal(status, 200);
    await writeFile(path, bytes);
    await founder.nsnNode('content', 'remove', id);
    return path;
}

/** @type {(wish: Wish) => Promise<string[]>} */
const publishCommand = async (wish) => ['content', 'publish', await sourceOf(wish), ...PREPARE, '--title', wish.title, ...(wish.isPrivate ? ['--private'] : [])];

/** @type {(account: string) => Way['remove']} */
const retireWith = (account) => (film) => signed(account, first, 'content', 'retire', film.link);

/** @type {Way} */
const superNode = {
    async publish(wish) {
        const command = await publishCommand(wish);
        if (wish.replaces) await assert.rejects(first.nsnNode(...command, '--link', wish.name), { stderr: /key-file/ });
        return parseFilm(await first.nsnNode(...command));
    },
    remove: (film) => first.nsnNode('content', 'remove', film.link),
};

/** @type {Way} */
const withAccount = {
    async publish(wish) {
        const link = wish.name ? ['--link', wish.name] : [];
        return parseFilm(await signed('command', first, ...(await publishCommand(wish)), ...link, '--weeks', String(FEW_WEEKS)));
    },
    remove: retireWith('command'),
};

/** The upload worker leaves an upload without `register` alone. @type {(invitation: string, register: boolean) => Way} */
const withInvitation = (invitation, register) => ({
    async publish(wish) {
        const options = { register, title: wish.title, link: wish.replaces?.link, private: wish.isPrivate };
        if (!register || wish.isPrivate) return upload(invitation, await finishedFile(wish), { ...options, detectType: true });
        return upload(invitation, await sourceOf(wish), { ...options, subtitles: { en: await asFile(SUBTITLES) } });
    },
    remove: (film) => removeUpload(invitation, film),
});

/** @type {Way} */
const withWallet = {
    async publish(wish) {
        const options = { gateways: [first.url], title: wish.title, link: wish.name, private: wish.isPrivate, detectType: true };
        return publish(await asFile(await finishedFile(wish)), wallet('wallet'), { ...options, weeks: FEW_WEEKS });
    },
    remove: retireWith('wallet'),
};

/** @type {Way} */
const recording = {
    async publish({ title, name, isPrivate }) {
        const registration = ['--film', 'convert', '--register-title', title, '--register-link', name];
        const command = ['live', '--account-key-file', keyOf('streamer'), ...registration];
        const refuses = (...option) => assert.rejects(first.nsnNode('live', ...option), { stderr: /unexpected argument/ });
        if (isPrivate) return refuses('--private');
        await refuses('--subtitles', `en=${SUBTITLES}`);

        const sender = first.start(title, ...command);
        const exited = once(sender, 'exit');
        await until('the sender', async () => sender.exitCode !== null || (await sender.log()).includes('waiting for the encoder'));
        assert.equal(sender.exitCode, null, await sender.log());

        await first.run('ffmpeg', '-v', 'error', '-re', '-i', await makeFilm(), '-c', 'copy', '-f', 'flv', 'rtmp://127.0.0.1/live');
        sender.ref();
        sender.kill('SIGINT');
        assert.deepEqual(await exited, [0, null], await sender.log());
        return { link: `${first.url}/film/${wallet('streamer').address}/${name}`, id: (await sender.log()).match(/^[0-9a-f]{64}$/gm).at(-1) };
    },
    remove: retireWith('streamer'),
};

/** The ways by their headings in the manual. @type {() => Promise<Record<string, Way>>} */
export const openWays = async () => ({
    'super-node': superNode,
    account: withAccount,
    invitation: withInvitation(await invite('table'), false),
    'invitation with worker': withInvitation(await invite('table-worker'), true),
    wallet: withWallet,
    recording,
});
