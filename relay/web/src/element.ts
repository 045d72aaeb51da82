/**
 * `<nsn-video src="ID" region="eu" controls>`: a `<video>` whose bytes are verified in the page.
 *
 * It has the attributes, properties, methods and events of `<video>`, and `<track>` children. The
 * addresses of tracks and of the poster may be content ids too. `src="ADDRESS/LIVE_KEY"` plays a channel.
 * `link` plays the present version of a link instead, and decrypts a private film.
 */

import { parseId } from './address.js';
import { WORKER } from './playback/control.js';
import { NsnError, type Code } from './error.js';
import { describe, isPlayable, type Film } from './film.js';
import { parseChannel, type Channel } from './head.js';
import { hasMediaSource, playHls, type Player } from './hls.js';
import { asLink, parseLink, resolveLink, type LinkAddress } from './link.js';
import { playLive } from './live-player.js';
import type { ErrorDetail, Message, RelayDetail } from './messages.js';
import { Reader } from './reader.js';
import { RelayPool, type Options, type Relay } from './relays.js';
import { bestRelay, findSource, type Source } from './source.js';
import { resumeWhenStuck } from './playback/stall.js';

/** Attributes that the player inside gets as they are. */
const VIDEO = (
    'aria-label autoplay controls controlslist crossorigin disablepictureinpicture disableremoteplayback loop ' +
    'muted playsinline preload title'
).split(' ');

/** Attributes that say what is played, and from where. */
const SOURCE = ['src', 'link', 'relays', 'rpc', 'region', 'worker', 'hls'];

/** Events of the player inside, which do not leave the shadow tree. */
const EVENTS = (
    'abort canplay canplaythrough durationchange emptied encrypted ended enterpictureinpicture error ' +
    'leavepictureinpicture loadeddata loadedmetadata loadstart pause play playing progress ratechange ' +
    'resize seeked seeking stalled suspend timeupdate volumechange waiting'
).split(' ');

/** How often a relay that is read from without the worker may fail. */
const MAX_FAILURES = 3;

/** What viewers read if a film does not arrive. */
const REASONS: Partial<Record<Code, string>> = {
    not_found: 'This film is not online.',
    upstream_failed: 'This film cannot be reached. It may not be online any more.',
    unreachable: 'No relay answers. Check your connection.',
    corrupt: 'The relays deliver damaged data.',
    busy: 'The relays are busy. Try again in a minute.',
    limited: 'The relays are busy. Try again in a minute.',
};

/** Whether the page verifies what it shows. */
export interface VerifiedDetail {
    readonly id: string;
    /** False without a service worker: then only the relay has verified the bytes. */
    readonly verified: boolean;
    /** Why there is no service worker. */
    readonly reason?: string | undefined;
}

declare global {
    interface HTMLElementTagNameMap {
        'nsn-video': NsnVideo;
    }
    interface HTMLElementEventMap {
        'nsn-verified': CustomEvent<VerifiedDetail>;
        'nsn-relay': CustomEvent<RelayDetail>;
        'nsn-error': CustomEvent<ErrorDetail>;
    }
}

function workers(): ServiceWorkerContainer | undefined {
    return (navigator as Partial<Navigator>).serviceWorker;
}

/** Node.js, where servers render pages, has no elements. */
const Base = (globalThis as Partial<typeof globalThis>).HTMLElement ?? (Object as unknown as typeof HTMLElement);

/* `forward` adds the members of `<video>`. */
/* eslint-disable @typescript-eslint/no-unsafe-declaration-merging */
export interface NsnVideo extends Omit<HTMLVideoElement, keyof HTMLElement | 'play'> {
    /** A content id, a link or a channel; `currentSrc` is the address that the player reads. */
    src: string;
}

export class NsnVideo extends Base {
    static get observedAttributes(): string[] {
        return [...VIDEO, ...SOURCE, 'audio', 'poster', 'width', 'height'];
    }

    /** The player inside. */
    readonly video = document.createElement('video');
    /** Name by which the worker's messages find this element among those of all pages. */
    private readonly player = Math.random().toString(36).slice(2);
    private readonly sheet = new CSSStyleSheet();
    /** Counts changes of the source, since what was begun before a change must not go on. */
    private turn = 0;
    private source: Source | undefined;
    /** Whether the page verifies what it shows; `undefined` until that is known. */
    verified: boolean | undefined;
    /** The relay that delivers. */
    private relay: string | undefined;
    private hls: Player | undefined;
    /** What belongs to the film, if hls.js does not play it, and the end of the request for that. */
    private film: Film | undefined;
    private described: Promise<void> | undefined;
    /** Ends the channel that plays. */
    private live: AbortController | undefined;
    /** The content that `link` has led to, and what ends the work on that link. */
    private linkedId: string | undefined;
    private linked = new AbortController();
    /** Says why the film does not play. */
    private readonly message = document.createElement('p');
    /** Time at which the element was taken out of its page, which ends all its work. */
    private leftAt: number | undefined;

    constructor() {
        super();
        const root = this.attachShadow({ mode: 'open', delegatesFocus: true });
        // Unlike a <style>, this needs no permission in a content security policy.
        root.adoptedStyleSheets = [this.sheet];
        this.message.setAttribute('role', 'alert');
        this.message.setAttribute('part', 'message');
        root.append(this.video, this.message);
        this.setSize();
        resumeWhenStuck(this.video, () => this.live !== undefined);
        for (const name of EVENTS) {
            this.video.addEventListener(name, () => {
                if (name === 'loadedmetadata') void this.checkPictures();
                // A relay delivers again.
                if (name === 'timeupdate' && this.video.videoWidth > 0 && !this.video.error) this.message.textContent = '';
                if (name === 'error') void this.onError();
                else this.dispatchEvent(new Event(name));
            });
        }
        const attributeFilter = ['src', 'kind', 'srclang', 'label', 'default'];
        new MutationObserver(() => {
            this.copyTracks();
        }).observe(this, { attributeFilter, childList: true, subtree: true });
    }

    private readonly onMessage = ({ data }: MessageEvent<Message | undefined>): void => {
        if (data?.player === this.player) this.receive(data);
    };

    connectedCallback(): void {
        if (this.leftAt !== undefined) void this.open(++this.turn, this.leftAt);
    }

    disconnectedCallback(): void {
        // An element that is only moved plays on.
        queueMicrotask(() => {
            if (this.isConnected || this.leftAt !== undefined) return;
            this.turn++;
            this.leftAt = this.video.currentTime;
            this.close();
            this.unload();
        });
    }

    attributeChangedCallback(name: string, _: string | null, value: string | null): void {
        if (VIDEO.includes(name)) {
            if (value === null) this.video.removeAttribute(name);
            else this.video.setAttribute(name, value);
            if (name === 'muted') this.video.muted = value !== null;
        } else if (name === 'audio') {
            if (value !== null) this.hls?.setAudioOption({ lang: value });
            this.setSound();
        } else if (name === 'poster') {
            this.setPoster();
        } else if (!SOURCE.includes(name)) {
            this.setSize();
        } else {
            // Attributes that are set together arrive one by one.
            const turn = ++this.turn;
            queueMicrotask(() => {
                if (turn === this.turn) void this.open(turn);
            });
        }
    }

    /** The languages from which the attribute `audio` chooses; known with `loadedmetadata`. */
    get languages(): string[] {
        return (this.hls?.audioTracks ?? this.film?.sounds ?? []).flatMap(({ lang }) => lang ?? []);
    }

    /** Like that of `<video>`. The playlist of an older film fails at first, and its file plays instead. */
    async play(): Promise<void> {
        try {
            await this.video.play();
        } catch (error) {
            await this.described;
            if (this.film?.file === undefined) throw error;
            await this.video.play();
        }
    }

    private linkAddress(): LinkAddress | undefined {
        const link = this.getAttribute('link');
        return link ? parseLink(link) : asLink(this.src);
    }

    private options(): Options {
        const text = (name: string): string | undefined => this.getAttribute(name) ?? undefined;
        // A page that names its node may fill `src` with the text of a user, who must not choose the relay.
        const site = text('rpc') && !text('link') ? undefined : this.linkAddress()?.site;
        const relays = (text('relays') ?? site)?.split(/\s+/).filter(Boolean);
        return { relays, rpc: text('rpc'), region: text('region') };
    }

    /** Ends all that would keep the element in memory. */
    private close(): void {
        workers()?.removeEventListener('message', this.onMessage);
        this.hls?.destroy();
        this.live?.abort();
        this.linked.abort();
        this.linkedId = this.live = this.source = this.hls = this.film = this.described = this.verified = this.relay = undefined;
        this.message.textContent = '';
    }

    private unload(): void {
        this.video.removeAttribute('src');
        this.video.load();
    }

    /** Plays the content that the attributes name, from `time` in seconds. */
    private async open(turn: number, time = 0): Promise<void> {
        this.close();
        this.leftAt = undefined;
        workers()?.addEventListener('message', this.onMessage);
        const link = this.linkAddress();
        const channel = link ? undefined : parseChannel(this.src);
        const worker = this.getAttribute('worker') ?? WORKER;
        const { signal } = (this.linked = new AbortController());
        try {
            const id = link ? await resolveLink(link.name, this.options(), signal) : (channel?.address ?? parseId(this.src));
            if (turn !== this.turn) return;
            if (id === undefined) {
                this.unload();
                if (this.src === '') return;
                throw new NsnError('bad_request', 'src is not a content id, a link or a channel');
            }
            if (link) this.linkedId = id;
            if (link?.key !== undefined) {
                await this.playPrivate(id, link.key, worker, time);
                return;
            }
            const source = await findSource(this.options(), worker, this.player);
            if (turn !== this.turn) return;
            this.source = source;
            if (source.plain) {
                const { relay, reason } = source.plain;
                this.setVerified({ id, verified: false, reason });
                this.notify('nsn-relay', { id, relay: relay.url });
                // Without it, the browser loads no tracks from another site.
                this.video.crossOrigin ??= 'anonymous';
            }
            this.setPoster();
            this.copyTracks();
            const film = channel ? await this.playChannel(channel, source) : id;
            if (turn !== this.turn) return;
            await this.start(source.address(film), turn);
            if (time > 0 && !channel) this.video.currentTime = time;
        } catch (error) {
            if (turn !== this.turn) return;
            this.fail(error);
            this.dispatchEvent(new Event('error'));
        }
    }

    /** Plays a private film, which this page verifies and decrypts. */
    private async playPrivate(id: string, key: string, worker: string, time: number): Promise<void> {
        const { signal } = this.linked;
        const coded = (error: unknown): NsnError => (error instanceof NsnError ? error : new NsnError('bad_request', NsnError.from(error).message));
        const manifest = await new Reader(this.options()).manifest(id, false, signal);

        try {
            const { addressOf, decrypt, subtitlesOf } = await import('./nsn-private.js');
            const film = await decrypt(manifest.total, (...range) => new Reader(this.options()).read(manifest, ...range), key, signal);
            this.video.src = await addressOf(film, worker, signal, (error) => {
                this.fail(coded(error));
            });
            if (time > 0) this.video.currentTime = time;
            this.setVerified({ id, verified: true });
            this.film = { type: film.type, hasPictures: film.type.startsWith('video/'), subtitles: await subtitlesOf(film, signal), sounds: [] };
            this.copyTracks();
        } catch (error) {
            throw coded(error);
        }
    }

    /** Plays the streams of a channel. Returns the film of one that has ended. */
    private async playChannel(channel: Channel, source: Source): Promise<string> {
        const [{ address: id, key }, { signal }] = [channel, (this.live = new AbortController())];
        if (key === undefined && !source.plain) this.setVerified({ id, verified: false, reason: 'src has no live key' });
        if (!this.hasAttribute('poster')) void this.showPicture(id, source, signal).catch(() => undefined);
        const address = (relay: Relay): string => {
            this.message.textContent = '';
            return key === undefined || source.plain ? `${relay.url}/v1/live/${id}.mp4` : source.address(`${id}/${key}`);
        };
        const onWait = (error: NsnError | undefined): void => {
            if (error) this.fail(error);
            else this.message.textContent = 'This channel is not live now.';
        };
        const film = await playLive(channel, this.options(), { video: this.video, address, onWait }, signal);
        [this.live, this.message.textContent] = [undefined, ''];
        return film;
    }

    /** Shows the picture that a relay names for a channel. */
    private async showPicture(address: string, source: Source, signal: AbortSignal): Promise<void> {
        const answer = await fetch(`${(await bestRelay(this.options())).url}/channel/${address}.json`, { signal });
        const id = parseId(String(((await answer.json()) as { picture?: unknown }).picture));
        if (id !== undefined) this.video.poster = source.address(id);
    }

    /** Tells the page and the viewer why the film does not play, unless that was done. */
    private fail(error: unknown): void {
        const { code, message: reason } = NsnError.from(error);
        if (this.message.textContent) return;
        this.message.textContent = REASONS[code] ?? `This cannot be played: ${reason}.`;
        this.notify('nsn-error', { id: this.linkedId ?? parseId(this.src) ?? this.src, code, reason });
    }

    private async onError(): Promise<void> {
        const { turn, video } = this;
        // A stream is opened again.
        if (this.live) return;
        await this.described;
        // An older film has gone on with its file.
        if (turn !== this.turn || !video.error || (!this.message.textContent && this.changeRelay())) return;
        const isFormat = video.error.code !== MediaError.MEDIA_ERR_NETWORK;
        const reason = 'this browser does not play its format, or the file is damaged';
        this.fail(isFormat ? new NsnError('bad_request', reason) : new NsnError('unreachable', video.error.message));
        this.dispatchEvent(new Event('error'));
    }

    /** Browsers that do not know the codec of the pictures play the sound without an error. */
    private async checkPictures(): Promise<void> {
        await this.described;
        const { videoWidth, readyState } = this.video;
        if (readyState > 0 && videoWidth === 0 && this.film?.hasPictures) {
            this.message.textContent = 'This browser plays only the sound of this film.';
        }
    }

    /** Adds subtitles, poster and languages while the film begins. */
    private async addFilm(url: string, turn: number): Promise<void> {
        try {
            const film = await describe(url);
            if (turn !== this.turn) return;
            if (!isPlayable(film.type)) throw new NsnError('bad_request', 'this content is no film');
            this.film = film;
            this.setPoster();
            if (film.subtitles.length > 0) this.copyTracks();
            if (film.file !== undefined) this.replaceFile(film.file);
            this.setSound();
        } catch (error) {
            // The worker reports its own errors, and another relay may have what one lacks.
            const { code } = NsnError.from(error);
            const isFinal = code === 'bad_request' || (code === 'not_found' && this.source?.plain);
            if (turn === this.turn && isFinal && (code === 'bad_request' || !this.changeRelay())) this.fail(error);
        }
    }

    private setSound(): void {
        const sound = this.film?.sounds.find(({ lang }) => lang === this.getAttribute('audio'));
        if (sound && sound.url !== this.video.src) this.replaceFile(sound.url);
    }

    /** Goes on with another file of the same film. */
    private replaceFile(url: string): void {
        const { currentTime, paused } = this.video;
        this.video.src = url;
        const jump = (): number => (this.video.currentTime = currentTime);
        if (currentTime > 0) this.video.addEventListener('loadedmetadata', jump, { once: true });
        if (!paused) this.video.play().catch(() => undefined);
    }

    private async start(url: string, turn: number): Promise<void> {
        // The system's own HLS player, as on iPhones, would not ask the worker.
        const hls = hasMediaSource() ? this.getAttribute('hls') : null;
        const playlist = `${url}.m3u8`;
        // Older relays answer with the film file, of which the first quality plays as it is.
        const head = hls !== null && this.source?.plain ? fetch(playlist, { method: 'HEAD' }) : undefined;
        const type = (await head?.catch(() => undefined))?.headers.get('content-type');
        if (turn !== this.turn) return;
        if (hls === null || type?.endsWith('/mp4')) {
            this.video.src = url;
            this.described = this.addFilm(url, turn);
            return;
        }
        const player = await playHls(hls, this.video, playlist, this.getAttribute('audio'));
        if (turn === this.turn) this.hls = player;
        else player?.destroy();
    }

    /** Goes on at another relay after an error, if no worker does that. */
    private changeRelay(): boolean {
        const relay = this.source?.plain?.relay;
        if (!relay || relay.failures >= MAX_FAILURES) return false;
        const error = new NsnError('unreachable', this.video.error?.message ?? '');
        RelayPool.of(this.options()).failed(relay, error);
        const { currentTime, paused } = this.video;
        void this.open(++this.turn, currentTime).then(() => (paused ? undefined : this.video.play()));
        return true;
    }

    private notify(type: string, detail: VerifiedDetail | RelayDetail | ErrorDetail): void {
        this.dispatchEvent(new CustomEvent(type, { detail }));
    }

    private setVerified(detail: VerifiedDetail): void {
        this.verified = detail.verified;
        this.notify('nsn-verified', detail);
    }

    /** Passes a message of the worker on. Each request names its relay with the first verified bytes. */
    private receive({ type, detail }: Message): void {
        if (type === 'nsn-relay') {
            if (this.verified === undefined) this.setVerified({ id: detail.id, verified: true });
            if (detail.relay === this.relay) return;
            this.relay = detail.relay;
        }
        if (type === 'nsn-relay') this.notify(type, detail);
        // Not that of a poster or of subtitles.
        else if (detail.id === (this.linkedId ?? parseId(this.src))) this.fail(new NsnError(detail.code, detail.reason));
        else this.notify(type, detail);
    }

    /** The address of a content id; other addresses stay as they are. */
    private address(text: string | null): string {
        const id = parseId(text ?? '');
        return (id === undefined ? text : this.source?.address(id)) ?? '';
    }

    private setPoster(): void {
        this.video.poster = this.address(this.getAttribute('poster') ?? this.film?.poster ?? null);
    }

    private copyTracks(): void {
        if (!this.source && !this.film) return;
        const tracks = Array.from(this.querySelectorAll('track'), (track) => {
            const copy = track.cloneNode() as HTMLTrackElement;
            copy.src = this.address(track.getAttribute('src'));
            return copy;
        });
        const own = this.film?.subtitles.map(({ lang, label, url }) =>
            Object.assign(document.createElement('track'), { srclang: lang, label, src: url }),
        );
        this.video.replaceChildren(...tracks, ...(own ?? []));
    }

    /** Applies `width` and `height`, which rules of the page override as with `<video>`. */
    private setSize(): void {
        const size = ['width', 'height'].map((name) => {
            const pixels = parseInt(this.getAttribute(name) ?? '', 10);
            return pixels >= 0 ? `${name}:${String(pixels)}px;` : '';
        });
        this.sheet.replaceSync(
            `:host{display:inline-block;position:relative;${size.join('')}}:host([hidden]){display:none}` +
                'video{display:block;width:100%;height:100%}p:empty{display:none}' +
                'p{position:absolute;inset:0 0 auto;margin:0;padding:1em;background:#000;color:#fff;text-align:center}',
        );
    }
}
/* eslint-enable */

/** Gives the element the properties and methods of `<video>`. */
function forward(): void {
    const define = (name: string, property: PropertyDescriptor): void => {
        Object.defineProperty(NsnVideo.prototype, name, { configurable: true, ...property });
    };
    for (const name of ['src', 'poster', 'width', 'height']) {
        define(name, {
            get(this: NsnVideo): string | number {
                const value = this.getAttribute(name) ?? '';
                return name === 'width' || name === 'height' ? Number(value) : value;
            },
            set(this: NsnVideo, value: unknown) {
                this.setAttribute(name, String(value));
            },
        });
    }
    for (const source of [HTMLMediaElement.prototype, HTMLVideoElement.prototype]) {
        for (const [name, { value }] of Object.entries(Object.getOwnPropertyDescriptors(source))) {
            if (name in NsnVideo.prototype) continue;
            if (typeof value === 'function') {
                const method = value as (this: HTMLVideoElement, ...values: unknown[]) => unknown;
                define(name, {
                    value(this: NsnVideo, ...values: unknown[]): unknown {
                        return Reflect.apply(method, this.video, values);
                    },
                });
            } else {
                define(name, {
                    get(this: NsnVideo): unknown {
                        return Reflect.get(this.video, name);
                    },
                    set(this: NsnVideo, to: unknown) {
                        Reflect.set(this.video, name, to);
                    },
                });
            }
        }
    }
}

if (Base === (globalThis as Partial<typeof globalThis>).HTMLElement && !customElements.get('nsn-video')) {
    forward();
    customElements.define('nsn-video', NsnVideo);
}
