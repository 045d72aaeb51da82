/**
 * Menus, keys and messages of the player. Without this script the film plays too, in its first quality.
 * `npm run check` in relay/web checks its types.
 */

/** @import { FilmPlayer } from '../playback/film.js' */

/** Seconds that an arrow key skips. A film goes on where it was left, unless that is this near to an end. */
const SKIP = 5;
const MARGIN = 15;

const SPEEDS = [0.5, 0.75, 1, 1.25, 1.5, 2];

/** Milliseconds without the pointer after which a frame hides its menus. */
const IDLE = 2500;

/** Milliseconds for which the rest of the page waits for the film's first picture. */
const PICTURE_WAIT = 1000;

/** Removes the listeners of a page when another one takes its place. */
let page = new AbortController();

const isEmbedded = document.body.classList.contains('embed');
const isAutoplay = new URLSearchParams(location.search).get('autoplay') === '1';

/**
 * Fills a menu of the page, and shows it if there is a choice.
 * @param {string} name
 * @param {string[]} labels
 * @param {number} chosen
 * @param {(index: number) => void} choose
 */
export function menu(name, labels, chosen, choose) {
    const select = document.querySelector(`select[name=${name}]`);
    if (!(select instanceof HTMLSelectElement) || !select.parentElement) return undefined;
    select.replaceChildren(...labels.map((label) => new Option(label)));
    select.selectedIndex = chosen;
    select.onchange = () => choose(select.selectedIndex);
    select.parentElement.hidden = labels.length < 2;
    return select;
}

/** @param {string} text Why the film does not play; empty if it does. */
export function say(text) {
    const notice = document.querySelector('.notice');
    if (!(notice instanceof HTMLElement)) return;
    notice.hidden = text === '';
    notice.firstElementChild?.replaceChildren(text);
}

/**
 * Reads or writes what the browser remembers, where it allows that.
 * @param {string} key
 * @param {string} [value] Empty to forget it.
 */
function remember(key, value) {
    try {
        if (value === '') localStorage.removeItem(key);
        else if (value !== undefined) localStorage.setItem(key, value);
        return localStorage.getItem(key);
    } catch {
        return null;
    }
}

/**
 * Starts a film without a click. It is muted if the browser allows no sound yet.
 * @param {HTMLVideoElement} video
 */
export async function autoplay(video) {
    try {
        await video.play();
    } catch (error) {
        if (!(error instanceof DOMException) || error.name !== 'NotAllowedError') return;
        video.muted = true;
        await video.play().catch(() => undefined);
    }
}

/** @param {HTMLVideoElement} video @param {Promise<FilmPlayer | undefined>} player */
function addMessages(video, player) {
    const unplayed = [...document.querySelectorAll('[data-codec]')]
        .filter((codec) => !video.canPlayType(`video/mp4; codecs="${codec.getAttribute('data-codec')}"`))
        .map((codec) => codec.textContent.replace('not all browsers play', 'this browser does not play'))
        .join(' ');
    say(unplayed);
    // Browsers report a missing film and an unknown format alike.
    const explain = async () => {
        if ((await (await player)?.recover()) || !video.error) return;
        const answer = await fetch(video.src, { headers: { range: 'bytes=0-0' }, cache: 'no-store' }).catch(() => undefined);
        if (!answer || video.error?.code === MediaError.MEDIA_ERR_NETWORK) say('The connection was lost. Reload the page to go on.');
        else if (!answer.ok) say(`The film does not arrive: ${(await answer.text()).trim().slice(0, 100)}.`);
        else if (/AUDIO_RENDERER|AudioError/.test(video.error?.message ?? '')) say('This device gives no sound.');
        else say(unplayed || 'This browser does not play the format of this film, or the file is damaged.');
    };
    video.addEventListener('error', explain);
    video.addEventListener('emptied', () => say(''));
    if (video.error) void explain();
}

/** @param {HTMLVideoElement} video */
export function addSubtitles(video) {
    const tracks = [...video.querySelectorAll('track')];
    const showing = () => tracks.findIndex(({ track }) => track.mode === 'showing') + 1;
    /** @param {number} chosen */
    const show = (chosen) => tracks.forEach(({ track }, at) => (track.mode = at + 1 === chosen ? 'showing' : 'disabled'));
    const before = tracks.findIndex(({ label }) => label === remember('nsn.subtitles'));
    if (before >= 0) show(before + 1);
    const select = menu('subtitles', [isEmbedded ? 'No subtitles' : 'Off', ...tracks.map(({ label }) => label)], showing(), (chosen) => {
        show(chosen);
        remember('nsn.subtitles', tracks[chosen - 1]?.label ?? '');
    });
    document.querySelector('select[name=audio]')?.addEventListener('change', ({ target }) => {
        const [language] = /** @type {HTMLSelectElement} */ (target).value.split('-');
        const current = tracks[showing() - 1];
        // Forced subtitles follow the sound, unless the viewer has chosen others.
        if (current && !('forced' in current.dataset)) return;
        show(tracks.findIndex(({ dataset, srclang }) => 'forced' in dataset && srclang.split('-')[0] === language) + 1);
    });
    // The browser has a menu too.
    video.textTracks.addEventListener('change', () => select && (select.selectedIndex = showing()));
}

/** Jumps in a film, or moves the slider of a stream. @type {(video: HTMLVideoElement, seconds: number) => void} */
function skip(video, seconds) {
    const slider = document.querySelector('.timeline:not([hidden]) input');
    if (slider instanceof HTMLInputElement) {
        slider.valueAsNumber += seconds;
        slider.dispatchEvent(new Event('change'));
    } else {
        video.currentTime += seconds;
    }
}

/** @param {HTMLVideoElement} video */
function addKeys(video) {
    const toggle = () => (video.paused ? video.play().catch(() => undefined) : video.pause());
    /** @type {Record<string, () => unknown>} */
    const letters = {
        k: toggle,
        m: () => (video.muted = !video.muted),
        f: toggleFullscreen,
    };
    /** @type {Record<string, () => unknown>} */
    const others = { ' ': toggle, ArrowLeft: () => skip(video, -SKIP), ArrowRight: () => skip(video, SKIP) };
    /** @param {KeyboardEvent} event */
    const onKey = (event) => {
        const { target, key } = event;
        if (event.ctrlKey || event.metaKey || event.altKey) return;
        if (target instanceof HTMLInputElement || target instanceof HTMLSelectElement) return;
        // Within the browser's controls, these keys press a button or move a slider.
        const isOnFilm = target === document.body || (target === video && !isInControls);
        if (key === 'Tab') isInControls = target === video;
        const action = letters[key] ?? (isOnFilm ? others[key] : undefined);
        if (!action) return;
        event.preventDefault();
        event.stopPropagation();
        action();
    };
    let isInControls = false;
    addEventListener('keydown', onKey, { capture: true, signal: page.signal });
}

/** The seconds in `90`, `1m30s` or `1:30`. @param {string} text */
export function parseTime(text) {
    const parts = /^(?:(\d+)h)?(?:(\d+)m)?(?:([\d.]+)s?)?$/.exec(text)?.slice(1) ?? text.split(':');
    return parts.reduce((sum, part = '0') => 60 * sum + Number(part), 0);
}

/**
 * Begins at the time in the address, or where the film was left.
 * @param {HTMLVideoElement} video
 */
function addPosition(video) {
    const key = `nsn.position.${location.pathname.slice(-64)}`;
    const time = parseTime(new URLSearchParams(location.search).get('t') ?? remember(key) ?? '');
    const jump = () => (video.currentTime = time);
    if (time > 0 && video.readyState >= video.HAVE_CURRENT_DATA) jump();
    // WebKitGTK never ends a jump in a stream that has no picture yet.
    else if (time > 0) video.addEventListener('loadeddata', jump, { once: true });
    const save = () => {
        const { currentTime, duration, readyState } = video;
        if (readyState > 0) remember(key, currentTime > MARGIN && currentTime < duration - MARGIN ? currentTime.toFixed() : '');
    };
    video.addEventListener('pause', save);
    document.addEventListener('visibilitychange', save, { signal: page.signal });
    page.signal.addEventListener('abort', save);
}

/**
 * Loads the player of films, unless the browser needs no help: with one file at one relay.
 * @param {HTMLVideoElement} video
 * @returns {Promise<FilmPlayer | undefined>}
 */
async function loadPlayer(video) {
    const { src: file, paused, dataset } = video;
    const { signal } = page;
    if (!dataset.playlist && !document.querySelector('select[name=audio], meta[name=partners]')) return undefined;

    // A start must load nothing of the file while the playlist is read.
    if (dataset.playlist) {
        video.removeAttribute('src');
        video.load();
        if (!paused) video.play().catch(() => undefined);
    }
    try {
        return (await import('./sources.js')).playFilm(video, file, signal);
    } catch {
        video.src ||= file;
        return undefined;
    }
}

/** Fills the screen with the page in the layout of a frame. The browser's own button leaves the menus out. */
function toggleFullscreen() {
    if (!document.fullscreenEnabled) return undefined;
    return document.fullscreenElement ? document.exitFullscreen() : document.documentElement.requestFullscreen();
}

function addFullscreenButton() {
    const button = document.querySelector('#fullscreen');
    button?.toggleAttribute('hidden', !document.fullscreenEnabled);
    button?.addEventListener('click', toggleFullscreen);
    document.onfullscreenchange = () => {
        const isFull = document.fullscreenElement === document.documentElement;
        document.body.classList.toggle('embed', isFull);
        document.body.classList.toggle('watch', !isFull);
        button?.replaceChildren(isFull ? 'Exit' : 'Full screen');
    };
}

/** @param {HTMLVideoElement} video */
function hideMenusWhenIdle(video) {
    const { classList } = document.body;
    let timer = 0;
    const wake = () => {
        classList.toggle('playing', !video.paused);
        classList.remove('idle');
        clearTimeout(timer);
        timer = setTimeout(() => classList.add('idle'), IDLE);
    };
    for (const type of ['play', 'pause', 'pointermove', 'pointerdown']) addEventListener(type, wake, { capture: true, signal: page.signal });
}

function addCopyButtons() {
    for (const field of document.querySelectorAll('#share [readonly]')) {
        const button = field.closest('p')?.querySelector('button');
        if (!(field instanceof HTMLInputElement) || !button) continue;
        field.addEventListener('focus', () => field.select());
        // Only pages with HTTPS have a clipboard.
        button.hidden = !isSecureContext;
        button.addEventListener('click', async () => {
            await navigator.clipboard.writeText(field.value);
            button.textContent = 'Copied';
        });
        button.addEventListener('blur', () => (button.textContent = 'Copy'));
    }
}

/** Offers to share a film from its present time on. @param {HTMLVideoElement} video */
function addShareTime(video) {
    const [link, box] = /** @type {NodeListOf<HTMLInputElement>} */ (document.querySelectorAll('#share input'));
    if (!link || !box) return;

    let seconds = 0;
    box.onchange = () => (link.value = link.defaultValue + (box.checked ? `?t=${seconds}` : ''));
    document.querySelector('#share')?.addEventListener('beforetoggle', () => {
        seconds = Math.floor(video.currentTime);
        box.checked = false;
        box.parentElement?.toggleAttribute('hidden', seconds === 0);
        box.nextElementSibling?.replaceChildren(new Date(1000 * seconds).toISOString().slice(11, 19).replace(/^(00:)?0?/, ''));
        link.value = link.defaultValue;
    });
}

/**
 * Resolves when the film has its first picture, or should have. What else the page loads would delay it.
 * @param {HTMLVideoElement | null} video
 */
export const firstPicture = (video) =>
    new Promise((resolve) => {
        if (!video || video.readyState >= video.HAVE_CURRENT_DATA) return resolve(undefined);
        video.addEventListener('loadeddata', resolve);
        setTimeout(resolve, PICTURE_WAIT);
    });

/** @param {boolean} isChosen Whether the viewer has clicked on this film. */
async function addPlayer(isChosen) {
    addCopyButtons();
    const video = document.querySelector('video');
    const others = document.querySelector('.watch .films');
    void firstPicture(video).then(() => others?.classList.add('shown'));
    if (!video) return;

    hideMenusWhenIdle(video);
    addKeys(video);
    if (video.dataset.live) {
        if (!isEmbedded) addFullscreenButton();
        // A stream starts by itself, which another site has to ask for if it wants sound.
        video.muted = isEmbedded && !isAutoplay;
        return (await import('./live.js')).follow(video, page.signal);
    }

    void firstPicture(video).then(async () => (await import('../playback/stall.js')).resumeWhenStuck(video, () => false));
    // private.js gives it its source and its messages.
    if (video.dataset.private) return addPosition(video);

    addMessages(video, loadPlayer(video));
    if (isEmbedded) {
        if (isAutoplay) void autoplay(video);
    } else {
        const labels = SPEEDS.map((speed) => `${speed}×`);
        menu('speed', labels, SPEEDS.indexOf(1), (at) => (video.defaultPlaybackRate = video.playbackRate = SPEEDS[at] ?? 1));
        addFullscreenButton();
        addShareTime(video);
        video.tabIndex = 0;
        video.focus({ preventScroll: true, focusVisible: false });
    }
    addSubtitles(video);
    addPosition(video);
    // A browser that refuses shows its button.
    if (isChosen) video.play().catch(() => undefined);
}

/**
 * Shows a watch page in this document. After loading another one, Firefox and Safari would want a second click
 * before they play sound.
 * @param {string} address
 */
async function openFilm(address) {
    // A partner's page has its own scripts and partners.
    const html = await fetch(address, { redirect: 'error' }).then((answer) => answer.text(), () => '');
    const { title, body } = new DOMParser().parseFromString(html, 'text/html');
    if (!body.classList.contains('watch')) return location.assign(address);
    page.abort();
    page = new AbortController();
    const before = document.querySelector('video');
    before?.removeAttribute('src');
    before?.replaceChildren();
    before?.load();
    history.pushState(null, '', address);
    shown = location.pathname;
    document.title = title;
    document.body.className = body.className;
    document.body.innerHTML = body.innerHTML;
    scrollTo(0, 0);
    await addPlayer(true);
}

// An address that is copied from the browser should be redirected like the original one.
if (/[?&]via=1$/.test(location.search)) history.replaceState(null, '', location.href.replace(/[?&]via=1(#$)?(?=#|$)/, ''));

/** Path of the page that the document shows. */
let shown = location.pathname;
addEventListener('popstate', () => location.pathname !== shown && location.reload());
addEventListener('click', (event) => {
    const link = event.target instanceof Element && event.target.closest('.films li > a');
    if (!(link instanceof HTMLAnchorElement) || event.ctrlKey || event.metaKey || event.shiftKey || event.altKey) return;
    event.preventDefault();
    void openFilm(link.href);
});
void addPlayer(false);
