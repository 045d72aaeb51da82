/** Takes the manual's pictures of a node's pages. scripts/pictures.sh runs it, with the folder for them as its argument. */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import { ffmpeg } from '../browsers/media.js';
import { folder, PROGRAM, start, startNode, stopAll, until } from '../nodes.js';
import { control } from '../pages/remote.js';
import { keyFile } from '../publish/network.js';
import { encode, FILMS } from './films.js';

/** @typedef {import('puppeteer-core').Page} Page */
/** @typedef {Awaited<ReturnType<typeof startNode>>} Node */

const VIEWPORT = { width: 1000, height: 900 };
const MARGIN_PIXELS = 16;
const JPEG_QUALITY = 85;
const MAX_BYTES = 100_000;
const HEALTH_TIMEOUT_SECONDS = 180;
const WORKER_TIMEOUT_SECONDS = 300;
/** Time for which Chromium's player still shows its spinner after loading. */
const SPINNER_MILLISECONDS = 2000;

/** The nodes beside the validator, each with the test account of its operator. */
const MEMBERS = [
    { account: 'Bob', role: '--super-node', region: 'na' },
    { account: 'Charlie', role: '--relay', region: 'eu' },
    { account: 'Dave', role: '--relay', region: 'na' },
];

/**
 * Binds a node to an account, and makes it a storage node if it is a super-node.
 *
 * @param {Node} node
 * @param {{ account: string, role: string }} member
 */
async function enrol(node, { account, role }) {
    const key = await keyFile(folder, account);
    await until('a block', async () => Number((await node.call('chain_getHeader')).number));

    await node.command('peer', 'bind', '--key-file', key);
    if (role === '--super-node') await node.command('storage', 'register', '--units=1', '--key-file', key);
}

/**
 * Starts all nodes, and returns the validator, which also takes uploads.
 *
 * @returns {Promise<Node>}
 */
async function startMembers() {
    const first = await startNode('Alice', '--super-node --relay --region eu', { settings: 'http.upload.room = "10GiB"' });

    const joining = MEMBERS.map(async (member) => {
        const node = await startNode(member.account, `${member.role} --region ${member.region}`, { join: first });
        await enrol(node, member);
    });
    await Promise.all([enrol(first, { account: 'Alice', role: '--super-node' }), ...joining]);
    return first;
}

/**
 * Saves a picture of the page, down to the end of an element.
 *
 * @param {Page} page
 * @param {string} name
 * @param {string} last The selector of that element.
 */
async function save(page, name, last = 'main') {
    await page.waitForFunction(() => [...document.images].every((image) => image.naturalWidth > 0 || !image.checkVisibility()));
    const bottom = await page.$eval(last, (element) => element.getBoundingClientRect().bottom + document.documentElement.scrollTop);

    const path = join(process.argv[2], name);
    const clip = { x: 0, y: 0, width: VIEWPORT.width, height: Math.ceil(bottom) + MARGIN_PIXELS };
    const quality = name.endsWith('.jpg') ? JPEG_QUALITY : undefined;
    // A capture beyond the viewport can hide the player's controls.
    const picture = await page.screenshot({ path, clip, quality, captureBeyondViewport: clip.height > VIEWPORT.height });
    assert.ok(picture.length < MAX_BYTES, `${path} is too large: ${picture.length} bytes`);
    console.log(path);
}

/**
 * @param {Page} page
 * @param {Node} node
 */
async function takeFilms(page, node) {
    await until('all films in the list', async () => {
        await page.goto(node.url);
        const text = await page.content();
        return FILMS.every(({ title }) => text.includes(title));
    });
    await save(page, 'films.jpg');
}

/**
 * @param {Page} page The list of films.
 */
async function takePlayer(page) {
    // The link covers its whole card, and Puppeteer refuses to click a covered title.
    const link = `::-p-xpath(//li/a[contains(., "${FILMS.at(-1).title}")])`;
    await Promise.all([page.waitForNavigation(), page.click(link)]);
    await page.waitForFunction(() => document.querySelector('video')?.duration > 0);

    await page.$eval('video', (video) => {
        video.pause();
        video.currentTime = video.duration / 3;
    });
    await page.waitForFunction(() => document.querySelector('video').readyState === HTMLMediaElement.HAVE_ENOUGH_DATA);
    await page.waitForNetworkIdle({ idleTime: SPINNER_MILLISECONDS });

    // The picture ends above the channel's other films.
    await save(page, 'watch.jpg', 'main ::-p-text(Full screen)');
}

/**
 * @param {Page} page
 * @param {Node} node
 * @param {string} file
 */
async function takeUpload(page, node, file) {
    const invitation = await node.command('upload', 'invite', 'lectures', '--quota', '5GiB');
    await page.goto(`${node.url}/upload#${invitation.trim().split('#')[1]}`);
    await page.waitForSelector('::-p-text(You can upload)');

    await (await page.$('#film')).uploadFile(file);
    await page.type('#description', 'The first light of the day, seen from the summit.');
    await page.$eval('#description', (field) => field.blur());
    await page.waitForNetworkIdle();
    await save(page, 'upload.png');
}

/**
 * @param {Page} page
 * @param {Node} node
 */
async function takeNetwork(page, node) {
    const isHealthy = async () => {
        const { nodes } = await node.call('network_v1_status');
        const audited = nodes.filter(({ state, audits }) => state === 'up' && audits.passed > 0);
        if (audited.length < MEMBERS.length + 1) return false;

        await page.goto(`${node.url}/network`);
        return (await page.content()).includes('none at risk');
    };
    await until('a healthy network', isHealthy, HEALTH_TIMEOUT_SECONDS);
    await save(page, 'network.png');
}

/**
 * Uploads a film beside an upload worker, and takes the picture when it has its copies.
 *
 * @param {Page} page
 * @param {Node} node
 * @param {string} file
 */
async function takeUploadWorker(page, node, file) {
    const options = ['--convert', '--copies=2', '--folder=worker', '--key-file', await keyFile(folder, 'Ferdie'), '--rpc', node.rpc];
    start('worker', PROGRAM, ['upload', 'work', ...options]);

    const invitation = await node.command('upload', 'invite', 'club', '--quota', '5GiB');
    await page.goto(`${node.url}/upload#${invitation.trim().split('#')[1]}`);
    await until('the upload worker', async () => {
        await page.reload();
        await page.waitForSelector('#form', { visible: true });
        return page.$('#if-registered:not([hidden])');
    });

    // A short excerpt has an id of its own, and is converted quickly.
    const excerpt = file.replace(/mp4$/, 'mkv');
    await ffmpeg(folder, '-i', file, '-t', '4', '-c', 'copy', excerpt);
    await (await page.$('#film')).uploadFile(excerpt);
    await page.waitForSelector('#advice[aria-busy=false]');
    await page.click('#start');

    await until('the copies', () => page.$('#publication[data-state=done]'), WORKER_TIMEOUT_SECONDS);
    await save(page, 'upload-worker.png', '#start');
}

const browser = await control('chromium', folder);
try {
    const files = await Promise.all(FILMS.map(encode));
    const node = await startMembers();
    const publisher = await keyFile(folder, 'Eve');
    await node.command('channel', 'set', '--name', 'Film club', '--key-file', publisher);
    for (const [index, { title }] of FILMS.entries()) {
        await node.command('content', 'publish', files[index], '--title', title, '--register', publisher, '--copies=2');
    }

    const { page } = browser;
    await page.setViewport(VIEWPORT);
    await page.emulateMediaFeatures([{ name: 'prefers-color-scheme', value: 'light' }]);

    await takeFilms(page, node);
    await takePlayer(page);
    await takeUpload(page, node, files.at(-1));
    await takeNetwork(page, node);
    await takeUploadWorker(page, node, files[0]);
} finally {
    await browser.close();
    stopAll();
}
