/**
 * Browsers that a test uses with pointer and keys, as people do. They keep their rules about sound that starts by
 * itself. Puppeteer drives Chromium, the imitation of an iPhone and Firefox, and WebDriver drives WebKitGTK.
 */
import { Buffer } from 'node:buffer';
import { execFileSync, spawn } from 'node:child_process';
import puppeteer from 'puppeteer-core';
import { imitate, IPHONES } from '../browsers/iphone.js';
import { freePorts, until } from '../nodes.js';

const shell = (command) => execFileSync('sh', ['-c', command], { encoding: 'utf8' }).trim();

async function withPuppeteer(name, downloads) {
    const isChromium = name === 'chromium' || name in IPHONES;
    const browser = await puppeteer.launch({
        browser: isChromium ? 'chrome' : 'firefox',
        executablePath: shell(`command -v ${isChromium ? 'chromium' : 'firefox-esr'}`),
        args: isChromium ? ['--no-sandbox', '--disable-gpu', '--js-flags=--expose-gc'] : [],
        ...(isChromium ? { downloadBehavior: { policy: 'allow', downloadPath: downloads } } : {}),
        extraPrefsFirefox: {
            'browser.download.folderList': 2,
            'browser.download.dir': downloads,
            'browser.download.alwaysOpenPanel': false,
            'pdfjs.disabled': true,
            'media.autoplay.default': 1,
        },
    });
    const page = await browser.newPage();
    if (name in IPHONES) await imitate(page, name);

    return {
        page,
        goto: (url) => page.goto(url, { waitUntil: 'domcontentloaded' }),
        run: (script, ...values) => page.evaluate(script, ...values),
        click: (selector) => page.click(selector),
        press: (key) => page.keyboard.press(key),
        // The page's method also sets the orientation, for which Firefox 140 has no command.
        resize: (width, height) =>
            isChromium ? page.setViewport({ width, height }) : page.mainFrame().browsingContext.setViewport({ viewport: { width, height } }),
        screenshot: () => page.screenshot({ fullPage: true }),
        close: () => browser.close(),
    };
}

const KEYS = { Tab: '\ue004', Enter: '\ue007', ArrowDown: '\ue015', ArrowRight: '\ue014' };

async function withWebDriver() {
    const [port] = await freePorts(1);
    // GStreamer waits for ever without a sound card.
    const env = { ...process.env, GST_PLUGIN_FEATURE_RANK: 'fakeaudiosink:1000' };
    const command = ['-s', 'KILL', '600', 'xvfb-run', '-a', '-s', '-screen 0 1400x1000x24', 'WebKitWebDriver', `--port=${port}`];
    const driver = spawn('timeout', command, { detached: true, env, stdio: 'ignore' });
    let base = `http://127.0.0.1:${port}/session`;
    const call = async (path, body) => {
        const request = { method: body ? 'POST' : 'GET', body: JSON.stringify(body), signal: AbortSignal.timeout(20_000) };
        const { value } = await (await fetch(base + path, request)).json();
        if (value?.error) throw new Error(`${path}: ${value.error}: ${value.message}`);
        return value;
    };
    const options = { binary: shell('ls /usr/lib/*/webkit2gtk-4.*/MiniBrowser | head -n 1'), args: ['--automation'] };
    const capabilities = { alwaysMatch: { 'webkitgtk:browserOptions': options } };
    base += `/${(await until('WebKit', () => call('', { capabilities }))).sessionId}`;
    return {
        goto: (url) => call('/url', { url }),
        run(script, ...args) {
            const text = typeof script === 'string' ? script : `return (${script})(...arguments)`;
            return call('/execute/sync', { script: text, args });
        },
        async click(value) {
            const [element] = Object.values(await call('/element', { using: 'css selector', value }));
            await call(`/element/${element}/click`, {});
        },
        press(key) {
            const actions = ['keyDown', 'keyUp'].map((type) => ({ type, value: KEYS[key] ?? key }));
            return call('/actions', { actions: [{ type: 'key', id: 'keys', actions }] });
        },
        resize: (width, height) => call('/window/rect', { width, height }),
        screenshot: async () => Buffer.from(await call('/screenshot'), 'base64'),
        close: () => process.kill(-driver.pid, 'SIGKILL'),
    };
}

/** Starts a browser, which saves files in the folder `downloads` unless it is WebKit. */
export const control = (name, downloads) => (name === 'webkit' ? withWebDriver() : withPuppeteer(name, downloads));
