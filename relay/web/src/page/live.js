/** The controls and messages of a channel's page. */

import { LiveLoader } from '../loaders/live.js';
import { LiveControls } from '../playback/live-controls.js';
import { LivePlayer } from '../playback/live.js';
import { setSource } from '../playback/media-source.js';
import { childOf, every, once } from '../tasks.js';
import { autoplay, menu, parseTime, say } from './player.js';
import { approach, locate, relays } from './relays.js';

/** Milliseconds between two requests for the stream's state, and for an answer. */
const POLL = 5000;

/** Class of the player while it shows the film of a stream. */
const RECORDING = 'recording';

const LIVE = 'Live now';
const ENDED = 'The stream has ended. ';
const NO_ANSWER = 'The node does not answer';

/**
 * @typedef {{ is_ended: boolean, film: string | null, is_paused?: boolean, viewers: number, title?: string | null, chat?: string | null }} Stream
 * @import { NsnError } from '../error.js'
 */

/**
 * Shows the state of the channel.
 * @param {string} text
 * @param {string | null} [film] Id of the film of a stream that has ended.
 */
function showState(text, film) {
    const status = document.querySelector('[role=status]');
    const target = document.body.classList.contains('embed') ? '_blank' : '';
    const link = film ? Object.assign(document.createElement('a'), { href: `../watch/${film}`, text: 'Watch its film', target }) : undefined;
    // Screen readers announce each change.
    if (status?.textContent !== text + (link?.text ?? '')) status?.replaceChildren(text, link ?? '');
    status?.classList.toggle('live', text === LIVE);
}

/** Shows the title of a running show, its viewers, and the link to its chat. @param {Stream | null | undefined} stream */
function describeShow(stream) {
    const title = Object.assign(document.createElement('bdi'), { textContent: stream?.title ?? '' });
    document.querySelector('#title')?.replaceChildren(stream?.title ? ': ' : '', title);

    const chat = stream?.chat?.startsWith('https://') ? stream.chat : '';
    Object.assign(document.querySelector('#chat') ?? {}, { href: chat, hidden: !chat });

    const viewers = stream?.viewers ? `${stream.viewers.toLocaleString('en')} watching` : '';
    document.querySelector('#viewers')?.replaceChildren(viewers);
    if (stream) showState(stream.is_paused ? 'The stream is paused' : LIVE);
}

/** Shows a button while the stream plays without sound. @param {HTMLVideoElement} video */
function addUnmuteButton(video) {
    const button = document.querySelector('#unmute');
    button?.addEventListener('click', () => (video.muted = false));
    for (const type of ['volumechange', 'playing', 'emptied']) {
        video.addEventListener(type, () => button?.toggleAttribute('hidden', !video.muted || video.paused));
    }
}

/** @type {() => import('../playback/live-controls.js').Fields} */
const findFields = () => ({
    slider: /** @type {HTMLInputElement} */ (document.querySelector('.timeline input')),
    menu: /** @type {HTMLSelectElement} */ (document.querySelector('select[name=quality]')),
    button: /** @type {HTMLButtonElement} */ (document.querySelector('#to-live')),
});

/** The state of the channel's stream; unset without one. @type {(video: HTMLVideoElement) => Promise<Stream | undefined>} */
async function askState(video) {
    const answer = await fetch(locate(`${video.dataset.live}.json`), { signal: AbortSignal.timeout(POLL) }).catch(() => undefined);
    return answer?.json().catch(() => undefined);
}

/** Shows the state of the stream that the player has. @type {(player: LivePlayer) => Promise<void>} */
async function refresh({ video, signal }) {
    if (video.classList.contains(RECORDING)) return;

    const stream = await askState(video);
    if (!stream || signal.aborted || video.networkState === video.NETWORK_EMPTY) return;

    describeShow(stream.is_ended ? null : stream);
    if (stream.is_ended) showState(ENDED, stream.film);
}

/** Shows why nothing plays. @type {(player: LivePlayer, error?: NsnError) => void} */
function showIdle({ video, loader: { head } }, error) {
    if (video.networkState !== video.NETWORK_EMPTY) setSource(video);
    if (error?.code === 'bad_request') {
        showState(LIVE);
        return say(`${error.message.replace(/^t/, 'T')}. Try another browser, or a player such as VLC.`);
    }

    say('');
    describeShow(null);
    if (error?.isWithheld) showState('This channel is not shown here');
    else if (error && error.code !== 'not_found') showState(NO_ANSWER);
    else showState(head?.isEnded ? ENDED : 'Not live now', head?.film);
}

/** Goes on in the film of a stream, until that ends, or the next stream begins before it was played. @type {(player: LivePlayer, film: string, time: number) => Promise<void>} */
async function playRest({ video, signal, isPlaying }, film, time) {
    const playing = childOf(signal);
    describeShow(null);
    showState(ENDED, film);
    video.classList.add(RECORDING);
    every(POLL, playing.signal, async () => video.played.length === 0 && (await askState(video))?.is_ended === false && playing.abort());

    try {
        await (await import('./sources.js')).playRecording(video, { film, time, isPlaying }, playing.signal);
        await once(video, 'ended', playing.signal);
    } catch {
        // The page has the link to the film.
    }

    playing.abort();
    menu('quality', [], 0, () => undefined);
    video.classList.remove(RECORDING);
}

/**
 * Follows the channel until `signal`.
 * @param {HTMLVideoElement} video
 * @param {AbortSignal} signal
 */
export async function follow(video, signal) {
    const address = video.dataset.live?.split('/').at(-1) ?? '';
    const loader = new LiveLoader(relays, { address }, { onOutage: (error) => error?.code !== 'not_found' && showState(error ? NO_ANSWER : LIVE) });
    const controls = new LiveControls(findFields(), () => (video.classList.contains(RECORDING) ? undefined : player));
    let notice = '';
    /** @type {import('../playback/live.js').View['onPace']} */
    const onPace = (pace) => {
        controls.show(pace);
        if (pace.notice !== notice) say((notice = pace.notice));
    };
    /** @type {LivePlayer} */
    const player = new LivePlayer(video, loader, { start: () => autoplay(video), onPace, onIdle: (error) => showIdle(player, error) }, signal);
    const start = parseTime(new URLSearchParams(location.search).get('t') || 'live');
    if (Number.isFinite(start) && start >= 0) player.startAt = start;

    addUnmuteButton(video);
    video.addEventListener('loadeddata', () => say(notice));
    video.addEventListener('loadstart', () => refresh(player));
    every(POLL, signal, () => video.networkState !== video.NETWORK_EMPTY && refresh(player));

    // The page's own sources are for browsers without scripts.
    setSource(video);
    video.preload = 'auto';
    void approach();
    for (let ending; (ending = await player.follow().catch(() => undefined)); ) {
        if (ending.time !== undefined) await playRest(player, ending.film, ending.time);
        if (!signal.aborted) showIdle(player);
    }
}
