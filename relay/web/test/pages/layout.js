/**
 * Each page of a node at the width of a phone and of a desktop, and the tutorial's frame: `scripts/web.sh layout`.
 * `NSN_NODE` is the path of nsn-node, and `NSN_SCREENSHOTS` names a folder for pictures of the pages.
 */
/* global getComputedStyle */
import assert from 'node:assert/strict';
import { readdir, readFile, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { pathToFileURL } from 'node:url';
import { makeParts, SAMPLE } from '../browsers/media.js';
import { ALICE, push, startSender } from '../live/network.js';
import { folder, run, startNode, stopAll, until } from '../nodes.js';
import { control } from './remote.js';

const ROOT = join(import.meta.dirname, '../../../..');
const SCREENS = { phone: { width: 360, height: 740 }, desktop: { width: 1280, height: 800 } };

/** Least widths in pixels. The search shares its row with the site's name. */
const MIN_WIDTHS = {
    'textarea, input:not([type=checkbox], [type=hidden], [type=range], [type=search])': 170,
    'input[type=search], input[type=range]': 100,
    select: 40,
};

/** A title with a word that is wider than a phone. */
const TITLE = 'Lecture_2026_introduction_to_distributed_systems_part_1, with questions';

const [node, parts, browser] = await Promise.all([
    startNode('node', '--super-node --relay --region eu', { settings: 'http.upload.room = "1GiB"' }),
    makeParts(folder),
    control('chromium', folder),
]);
const { page } = browser;
after(() => browser.close().finally(stopAll));

const sender = await startSender('sender', node, '--account', 'account.key', '--name', 'Film club', '--title', TITLE, '--qualities=sound');
push(sender, SAMPLE, 600, 1).catch(() => undefined);
const [id, privateLink, invitation] = await Promise.all([
    node.publish(...parts),
    node.publish(SAMPLE, '--private', '--title', TITLE, '--json').then((line) => JSON.parse(line).link),
    node.command('upload', 'invite', 'guests'),
    node.command('peer', 'bind', '--key-file', 'account.key'),
]);

const shows = (selector) => page.waitForSelector(selector, { visible: true, timeout: 90_000 });
const hasPicture = () => until('a picture', () => page.$eval('video', ({ readyState }) => readyState >= HTMLMediaElement.HAVE_METADATA));

async function fillForm() {
    await shows('#form');
    await (await page.$('#film')).uploadFile(SAMPLE);
    await page.waitForSelector('#advice[aria-busy=false]');
    await (await page.$('#subtitles')).uploadFile(join(folder, 'film.srt'));
    await shows('#language');
    for (const [field, text] of Object.entries({ title: TITLE, description: TITLE, language: 'en' })) {
        await page.$eval(`#${field}`, (it, text) => (it.value = text), text);
    }
}

/** Clicks an element, and waits for another one. */
const clickFor = (button, result) => () => page.click(button).then(() => shows(result));

/** The views in their order, named after their templates. One without an address goes on in the page of the one before. */
const VIEWS = {
    upload: { url: invitation, prepare: fillForm },
    'upload-done': { prepare: clickFor('#start', '#films li') },
    'watch-link': { prepare: async () => browser.goto(await page.$eval('#link', ({ href }) => href)).then(hasPicture) },
    'upload-refused': { url: '/upload#wrong', prepare: () => shows('#notice') },
    watch: { url: `/watch/${id}`, prepare: () => shows('[name=quality]') },
    'watch-share': { prepare: clickFor('[popovertarget=share]', '#share') },
    embed: { url: `/embed/${id}`, prepare: () => shows('[name=quality]') },
    private: { url: privateLink, prepare: hasPicture },
    'private-frame': { url: privateLink.replace('/private/', '/private/embed/'), prepare: () => shows('::-p-text(with questions)') },
    channel: { url: `/channel/${ALICE}`, prepare: () => shows('.timeline') },
    channel_frame: { url: `/embed/${ALICE}`, prepare: () => shows('.timeline') },
    list: { url: '/', prepare: () => shows('.shows') },
    'list-search': { url: `/?q=no${TITLE}` },
    network: { url: '/network' },
    missing: { url: '/watch/nothing' },
};

/** Runs in the page: what reaches beyond the screen, and the fields that are too narrow. */
function findFaults(minWidths) {
    const { clientWidth, scrollWidth } = document.documentElement;
    const faults = scrollWidth > clientWidth ? [`the page is ${scrollWidth} pixels wide`] : [];
    const visible = (selector) => [...document.querySelectorAll(selector)].filter((it) => it.checkVisibility());
    const name = (element) => element.cloneNode().outerHTML.slice(0, 80);
    const isClipped = ({ parentElement: parent }) => parent && (getComputedStyle(parent).overflowX === 'hidden' || isClipped(parent));

    // What has a fixed position does not widen the page.
    for (const element of visible('body *')) {
        const { left, right } = element.getBoundingClientRect();
        if ((left < -1 || right > clientWidth + 1) && !isClipped(element)) faults.push(`${name(element)} leaves the screen`);
    }
    for (const [selector, least] of Object.entries(minWidths)) {
        const narrow = visible(selector).filter(({ offsetWidth }) => offsetWidth < least);
        faults.push(...narrow.map((field) => `${name(field)} is ${field.offsetWidth} pixels wide`));
    }
    return faults;
}

test('each template of a page has a view', async () => {
    const files = await readdir(join(ROOT, 'relay/site/templates'));
    const pages = files.flatMap((file) => /^(?!layout)\w+(?=\.html$)/.exec(file) ?? []);
    assert.deepEqual(pages.filter((name) => !VIEWS[name]), []);
});

for (const [name, { url, prepare }] of Object.entries(VIEWS)) {
    test(`${name} fits both screens`, async () => {
        if (url) await browser.goto(new URL(url, node.url).href);
        await prepare?.();

        const faults = [];
        for (const [screen, { width, height }] of Object.entries(SCREENS)) {
            await browser.resize(width, height);
            faults.push(...(await browser.run(findFaults, MIN_WIDTHS)).map((fault) => `${screen}: ${fault}`));

            const pictures = process.env.NSN_SCREENSHOTS;
            if (pictures) await writeFile(join(pictures, `${screen}-${name}.png`), await browser.screenshot());
        }
        assert.deepEqual(faults, []);
    });
}

test("the tutorial's frame plays in a page that is opened from the disk", async () => {
    const [command] = /echo "<iframe.*>film\.html/.exec(await readFile(join(ROOT, 'docs/tutorial.md'), 'utf8'));
    await run('env', `id=${id}`, 'sh', '-c', command.replace(/http:\/\/[\d.:]+/, node.url));
    await page.goto(pathToFileURL(join(folder, 'film.html')).href);

    const frame = await (await page.$('iframe')).contentFrame();
    await frame.waitForSelector('[name=quality]', { visible: true });
    await frame.focus('video');
    await browser.press('k');
    await until('the film', () => frame.$eval('video', ({ currentTime }) => currentTime > 0));
});
