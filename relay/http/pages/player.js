/**
 * Menus, keys and messages of the player. Without this script the film plays too, in its first quality.
 * `npm run check` in relay/web checks its types.
 */

/** Seconds that an arrow key skips. A film goes on where it was left, unless that is this near to an end. */
const SKIP = 5;
const MARGIN = 15;

const SPEEDS = [0.5, 0.75, 1, 1.25, 1.5, 2];

/** Milliseconds without the pointer after which a frame hides its menus. */
const IDLE = 2500;

/** Milliseconds for which the rest of the page waits for the film's first picture. */
const PICTURE_WAIT = 1000;

/** Milliseconds of waiting for data after which a smaller quality is chosen. */
const SLOW = 1200;

/** Milliseconds within which a player that has the rest of its film must advance. */
const STUCK = 2000;

/** Rate of the connection in bit/s, until it is measured or was too slow. */
const ASSUMED_RATE = 5e6;

/** Removes the listeners of a page when another one takes its place. */
let page = new AbortController();

/** Changes the relay of the film; unset without partners. @type {Promise<import('./failover.js').Failover | undefined> | undefined} */
let failover;

const isEmbedded = document.body.classList.contains('embed');

/**
 * Fills a menu of the page, and shows it if there is a choice.
 * @param {string} name
 * @param {string[]} labels
 * @param {number} chosen
 * @param {(index: number) => void} choose
 */
function menu(name, labels, chosen, choose) {
    const select = document.querySelector(`select[name=${name}]`);
    if (!(select instanceof HTMLSelectElement) || !select.parentElement) return undefined;
    select.replaceChildren(...labels.map((label) => new Option(label)));
    select.selectedIndex = chosen;
    select.onchange = () => choose(select.selectedIndex);
    select.parentElement.hidden = labels.length < 2;
    return select;
}

/** @param {string} text Why the film does not play; empty if it does. */
function say(text) {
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
async function autoplay(video) {
    try {
        await video.play();
    } catch (error) {
        if (!(error instanceof DOMException) || error.name !== 'NotAllowedError') return;
        video.muted = true;
        await video.play().catch(() => undefined);
    }
}

/** @param {HTMLVideoElement} video */
function addMessages(video) {
    const unplayed = [...document.querySelectorAll('[data-codec]')]
        .filter((codec) => !video.canPlayType(`video/mp4; codecs="${codec.getAttribute('data-codec')}"`))
        .map((codec) => codec.textContent.replace('not all browsers play', 'this browser does not play'))
        .join(' ');
    say(unplayed);
    // Browsers report a missing film and an unknown format alike.
    const explain = async () => {
        if (await (await failover)?.recover()) return;
        const answer = await fetch(video.src, { headers: { range: 'bytes=0-0' }, cache: 'no-store' }).catch(() => undefined);
        if (!answer || video.error?.code === MediaError.MEDIA_ERR_NETWORK) say('The connection was lost. Reload the page to go on.');
        else if (!answer.ok) say(`The film does not arrive: ${(await answer.text()).trim().slice(0, 100)}.`);
        else if (/AUDIO_RENDERER|AudioError/.test(video.error?.message ?? '')) say('This device gives no sound.');
        else say(unplayed || 'This browser does not play the format of this film, or the file is damaged.');
    };
    // The error of a stream has no address to ask.
    const onError = () => (video.src.startsWith('blob:') ? say('This browser cannot decode the film.') : void explain());
    video.addEventListener('error', onError);
    video.addEventListener('emptied', () => say(''));
    if (video.error) onError();
}

/** @param {HTMLVideoElement} video */
function addSubtitles(video) {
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
    // The browser has a menu too.
    video.textTracks.addEventListener('change', () => select && (select.selectedIndex = showing()));
}

/** @param {HTMLVideoElement} video */
function addKeys(video) {
    const toggle = () => (video.paused ? video.play().catch(() => undefined) : video.pause());
    /** @type {Record<string, () => unknown>} */
    const letters = {
        k: toggle,
        m: () => (video.muted = !video.muted),
        f: () => (document.fullscreenElement ? document.exitFullscreen() : video.requestFullscreen()),
    };
    /** @type {Record<string, () => unknown>} */
    const others = { ' ': toggle, ArrowLeft: () => (video.currentTime -= SKIP), ArrowRight: () => (video.currentTime += SKIP) };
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

/**
 * Begins at the time in the address, or where the film was left.
 * @param {HTMLVideoElement} video
 */
function addPosition(video) {
    const key = `nsn.position.${location.pathname.slice(-64)}`;
    const time = Number(new URLSearchParams(location.search).get('t') ?? remember(key));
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
 * Pauses and starts a film that stands still although it has its data, once for each position. WebKitGTK 2.50 needs
 * that at times after a seek or a short wait.
 * @param {HTMLVideoElement} video
 */
function resumeWhenStuck(video) {
    let [before, resumedAt] = [NaN, NaN];
    const timer = setInterval(() => {
        const { buffered, currentTime, duration, paused, seeking } = video;
        const last = buffered.length - 1;
        const hasRest = last >= 0 && buffered.start(last) <= currentTime && buffered.end(last) >= duration - 0.1;
        const time = paused || seeking || !hasRest ? NaN : currentTime;
        const isStuck = time === before && time !== resumedAt;
        before = time;
        if (!isStuck) return;
        resumedAt = time;
        video.pause();
        video.play().catch(() => undefined);
    }, STUCK);
    page.signal.addEventListener('abort', () => clearInterval(timer));
}

/**
 * Calls `onSlow` when a film that should play has waited for data too long.
 * @param {HTMLVideoElement} video
 * @param {() => void} onSlow
 */
function watchSpeed(video, onSlow) {
    let waited = 0;
    const timer = setInterval(() => {
        // A change of the relay and a jump are no signs of a slow one.
        const isExcused = failover && (video.seeking || video.readyState === video.HAVE_NOTHING);
        const isWaiting = !video.paused && video.readyState < video.HAVE_FUTURE_DATA && !isExcused;
        // Short waits add up, and are forgotten at a tenth of that speed.
        waited = Math.max(0, waited + (isWaiting ? 100 : -10));
        if (waited < SLOW) return;
        clearInterval(timer);
        onSlow();
    }, 100);
    page.signal.addEventListener('abort', () => clearInterval(timer));
}

/**
 * Adds the choice of quality and language. A film begins with the file of its first quality, which gives the first
 * picture sooner than a script can. It changes to the playlist if the viewer chooses a quality, or the file arrives
 * too slowly. Until then each language is a file of its own.
 * @param {HTMLVideoElement} video
 */
async function addSources(video) {
    const { playlist } = video.dataset;
    const sounds = document.querySelector('select[name=audio]');
    const sound = () => (sounds instanceof HTMLSelectElement ? sounds.value : '');
    /** Plays the playlist anew; set once it plays. @type {(() => unknown) | undefined} */
    let reopen;
    /** @type {(source: string, time: number, paused: boolean) => void} */
    const playFile = (source, time, paused) => {
        video.src = source;
        video.addEventListener('loadedmetadata', () => (video.currentTime = time), { once: true });
        if (!paused) video.play().catch(() => undefined);
    };
    sounds?.addEventListener('change', () => {
        if (reopen) return reopen();
        const source = video.src.replace(/([0-9a-f]{64})(\.\w+|\/audio\.[\w.-]+)$/, `$1/audio.${sound()}.mp4`);
        playFile(source, video.currentTime, video.paused);
    });
    if (!playlist) return failover && firstPicture(video).then(() => trySpeed(video));
    const isOlder = video.preload === 'none';
    if (!isOlder) await firstPicture(video);
    const stream = await import('./stream.js').then((it) => it.readStream(video, playlist, say)).catch(() => undefined);
    if (!stream) return;
    let quality = -1;
    /** The state in which the player has left the file. */
    let left = { source: video.src, time: 0, paused: true };
    /** @param {number} rate */
    const open = (rate) => {
        if (!reopen) left = { source: video.src, time: video.currentTime, paused: video.paused };
        // Fragments may be a little later than the file.
        if (!reopen) for (const track of video.querySelectorAll('track')) track.src = track.src.replace(/(\/subtitles\.[^.]+)\.vtt$/, '$1.hls.vtt');
        reopen = () => open(ASSUMED_RATE);
        stream.open(quality, sound(), rate).catch(() => say('The film does not arrive. Reload the page to go on.'));
    };
    const qualities = menu('quality', stream.qualities.length > 1 ? ['Automatic', ...stream.qualities] : [], 0, (index) => {
        quality = index - 1;
        open(ASSUMED_RATE);
    });
    // Chromium decodes some AAC in a file, but not in fragments.
    video.addEventListener('error', () => {
        if (!reopen || !video.src.startsWith('blob:')) return;
        reopen = undefined;
        if (qualities) Object.assign(qualities, { selectedIndex: 0, disabled: true });
        for (const track of video.querySelectorAll('track')) track.src = track.src.replace(/\.hls\.vtt$/, '.vtt');
        playFile(left.source, video.currentTime || left.time, left.paused);
    });
    // The browser may play another quality than the first.
    if (isOlder || video.error) open(ASSUMED_RATE);
    else void trySpeed(video).then(() => reopen ?? open(0));
}

/**
 * Resolves when a film arrives too slowly, also from a second relay if there is one.
 * @param {HTMLVideoElement} video
 */
async function trySpeed(video) {
    const untilSlow = () => new Promise((resolve) => watchSpeed(video, () => resolve(undefined)));
    await untilSlow();
    if (!(await (await failover)?.leave())) return;
    await new Promise((resolve) => video.addEventListener('loadedmetadata', resolve, { once: true }));
    await untilSlow();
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
    for (const type of ['play', 'pause', 'pointermove', 'pointerdown']) addEventListener(type, wake, { capture: true });
}

function addCopyButtons() {
    for (const field of document.querySelectorAll('details input')) {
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

/**
 * Resolves when the film has its first picture, or should have. What else the page loads would delay it.
 * @param {HTMLVideoElement | null} video
 */
const firstPicture = (video) =>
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
    if (video.dataset.live) return (await import('./live.js')).follow(video, page.signal);
    if (document.querySelector('meta[name=partners]')) {
        const { signal } = page;
        failover = import('./failover.js').then(({ Failover }) => new Failover(video, signal, say), () => undefined);
    }
    addMessages(video);
    addKeys(video);
    resumeWhenStuck(video);
    if (isEmbedded) {
        if (new URLSearchParams(location.search).get('autoplay') === '1') void autoplay(video);
        hideMenusWhenIdle(video);
    } else {
        const labels = SPEEDS.map((speed) => `${speed}×`);
        menu('speed', labels, SPEEDS.indexOf(1), (at) => (video.defaultPlaybackRate = video.playbackRate = SPEEDS[at] ?? 1));
        video.tabIndex = 0;
        video.focus({ preventScroll: true, focusVisible: false });
    }
    void addSources(video);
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
if (/[?&]via=1$/.test(location.search)) history.replaceState(null, '', location.href.replace(/[?&]via=1(?=#|$)/, ''));

/** Path of the page that the document shows. */
let shown = location.pathname;
addEventListener('popstate', () => location.pathname !== shown && location.reload());
addEventListener('click', (event) => {
    const link = event.target instanceof Element && event.target.closest('.films a');
    if (!(link instanceof HTMLAnchorElement) || event.ctrlKey || event.metaKey || event.shiftKey || event.altKey) return;
    event.preventDefault();
    void openFilm(link.href);
});
await addPlayer(false);

export {};
