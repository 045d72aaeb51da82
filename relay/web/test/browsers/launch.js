/**
 * Starts browsers. `NSN_BROWSERS` names them, separated by commas: `chromium` (the default), `firefox`,
 * `webkit`, `iphone` (see `iphone.js`), or `installed` for the real ones on this machine.
 */
import { spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { mkdtemp } from 'node:fs/promises';
import { join } from 'node:path';
import { control } from '../pages/remote.js';
import { IPHONES } from './iphone.js';

const CHROMIUM = (
    '--headless --disable-gpu --disable-quic --no-first-run --disable-background-networking ' +
    '--disable-component-update --disable-sync --autoplay-policy=no-user-gesture-required'
).split(' ');

/** For each browser a shell command that succeeds if it is installed, and one that opens a page in a new profile. */
const BROWSERS = {
    chromium: {
        find: 'command -v chromium',
        // Chromium does not start as root with its sandbox.
        open: (url, profile) => [
            'chromium',
            ...CHROMIUM,
            ...(process.getuid?.() === 0 ? ['--no-sandbox'] : []),
            `--user-data-dir=${profile}`,
            url,
        ],
    },
    firefox: {
        find: 'command -v firefox-esr',
        open: (url, profile) => ['firefox-esr', '--headless', '--no-remote', '--profile', profile, url],
    },
    webkit: {
        // Debian puts it beside the library, in a folder that depends on the processor.
        find: 'ls /usr/lib/*/webkit2gtk-4.*/MiniBrowser && command -v xvfb-run',
        open: (url) => ['sh', '-c', 'exec xvfb-run -a /usr/lib/*/webkit2gtk-4.*/MiniBrowser --private "$0"', url],
    },
};

/** WebKit plays sound with GStreamer, which waits for ever without a sound card. */
const environment = { ...process.env, GST_PLUGIN_FEATURE_RANK: 'fakeaudiosink:1000' };

/** Names of the browsers to test. */
export function browsers() {
    const names = process.env.NSN_BROWSERS ?? 'chromium';
    if (names !== 'installed') return names.split(',');
    return Object.keys(BROWSERS).filter((name) => spawnSync('sh', ['-c', BROWSERS[name].find]).status === 0);
}

/** Opens a page in a browser, with its profile in `folder`. Returns what ends it. */
export async function open(name, url, folder) {
    if (name in IPHONES) {
        const browser = await control(name, folder);
        await browser.goto(url);
        return browser.close;
    }

    const profile = await mkdtemp(join(folder, `${name}.`));
    // A group of its own, since browsers start further processes. `timeout` ends it if this process is killed.
    const command = ['-s', 'KILL', '240', ...BROWSERS[name].open(url, profile)];
    const browser = spawn('timeout', command, { detached: true, env: environment, stdio: 'ignore' });
    await once(browser, 'spawn');
    return () => process.kill(-browser.pid, 'SIGKILL');
}
