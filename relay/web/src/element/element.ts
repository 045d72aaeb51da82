/**
 * `<nsn-video src="ID" region="eu" controls>`: a `<video>` whose bytes are verified in the page.
 *
 * It has the attributes, properties, methods and events of `<video>`, and `<track>` children. The
 * addresses of tracks and of the poster may be content ids too. `src="ADDRESS/LIVE_KEY"` plays a channel.
 * `link` plays the present version of a link instead, and decrypts a private film.
 */

import { parseId } from '../address.js';
import { NsnError } from '../error.js';
import { asLink, parseLink } from '../link.js';
import type { ErrorDetail, RelayDetail } from '../messages.js';
import { WORKER } from '../playback/control.js';
import { NO_PACE } from '../playback/live.js';
import { setSource } from '../playback/media-source.js';
import { resumeWhenStuck } from '../playback/stall.js';
import { Bar, BAR_STYLE } from './bar.js';
import { Notices, type VerifiedDetail } from './notices.js';
import { Session, type Host, type Request } from './session.js';

/** Attributes that the player inside gets as they are. */
const VIDEO = (
    'aria-label autoplay controls controlslist crossorigin disablepictureinpicture disableremoteplayback loop ' +
    'muted playsinline preload title'
).split(' ');

/** Attributes that say what is played, and from where. */
const SOURCE = ['src', 'link', 'relays', 'rpc', 'region', 'worker', 'hls', 'start'];

/** Events of the player inside, which do not leave the shadow tree. */
const EVENTS = (
    'abort canplay canplaythrough durationchange emptied encrypted ended enterpictureinpicture error ' +
    'leavepictureinpicture loadeddata loadedmetadata loadstart pause play playing progress ratechange ' +
    'resize seeked seeking stalled suspend timeupdate volumechange waiting'
).split(' ');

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

/** Node.js, where servers render pages, has no elements. */
const Base = (globalThis as Partial<typeof globalThis>).HTMLElement ?? (Object as unknown as typeof HTMLElement);

/* `forward` adds the members of `<video>`. */
/* eslint-disable @typescript-eslint/no-unsafe-declaration-merging */
export interface NsnVideo extends Omit<HTMLVideoElement, keyof HTMLElement | 'play' | 'load'> {
    /** A content id, a link or a channel; `currentSrc` is the address that the player reads. */
    src: string;
}

export class NsnVideo extends Base {
    static get observedAttributes(): string[] {
        return [...VIDEO, ...SOURCE, 'audio', 'quality', 'poster', 'width', 'height'];
    }

    /** The player inside. */
    readonly video = document.createElement('video');
    private readonly sheet = new CSSStyleSheet();
    private readonly notices = new Notices(this);
    private readonly bar = new Bar(this.video, () => this.session?.live);
    private session: Session | undefined;
    /** Ends the session, and all that would keep the element in memory. */
    private running = new AbortController();
    /** Resolves with whether the player has made another attempt after its last error. */
    private recovery: Promise<boolean> | undefined;
    /** Time at which the element was taken out of its page, which ends all its work. */
    private leftAt: number | undefined;

    constructor() {
        super();
        const { video } = this;
        const root = this.attachShadow({ mode: 'open', delegatesFocus: true });
        // Unlike a <style>, this needs no permission in a content security policy.
        root.adoptedStyleSheets = [this.sheet];
        root.append(video, this.notices.message, this.bar.button, this.bar.row);
        this.setSize();

        resumeWhenStuck(video, () => this.session?.live !== undefined);
        for (const name of EVENTS) {
            video.addEventListener(name, () => {
                this.updateMessage(name);
                if (name === 'error') void this.onError();
                else this.dispatchEvent(new Event(name));
            });
        }

        const attributeFilter = ['src', 'kind', 'srclang', 'label', 'default'];
        new MutationObserver(() => {
            this.copyTracks();
        }).observe(this, { attributeFilter, childList: true, subtree: true });
    }

    connectedCallback(): void {
        if (this.leftAt !== undefined) this.restart(this.leftAt);
    }

    disconnectedCallback(): void {
        // An element that is only moved plays on.
        queueMicrotask(() => {
            if (this.isConnected || this.leftAt !== undefined) return;
            this.leftAt = this.video.currentTime;
            this.close();
        });
    }

    attributeChangedCallback(name: string, _: string | null, value: string | null): void {
        if (VIDEO.includes(name)) {
            if (value === null) this.video.removeAttribute(name);
            else this.video.setAttribute(name, value);
            if (name === 'muted') this.video.muted = value !== null;
        } else if (name === 'audio') {
            if (value !== null) this.session?.hls?.setAudioOption({ lang: value });
            this.session?.film?.choose({ language: value ?? '' });
        } else if (name === 'quality') {
            this.session?.live?.choose(value ?? '');
        } else if (name === 'poster') {
            this.setPoster();
        } else if (SOURCE.includes(name)) {
            this.restart(0);
        } else {
            this.setSize();
        }
    }

    /** Whether the page verifies what it shows; `undefined` until that is known. */
    get verified(): boolean | undefined {
        return this.notices.verified;
    }

    /** Replaces that value until the element reports the next one. It does not turn verification on or off. */
    set verified(value: boolean | undefined) {
        this.notices.verified = value;
    }

    /** The languages from which the attribute `audio` chooses; known with `loadedmetadata`. */
    get languages(): string[] {
        const sounds = this.session?.film?.film?.sounds ?? [];
        return (this.session?.hls?.audioTracks ?? (sounds.length > 1 ? sounds : [])).flatMap(({ lang }) => lang ?? []);
    }

    /** The qualities of a live stream from which the attribute `quality` chooses, the best first; known with `loadedmetadata`. */
    get qualities(): string[] {
        return this.session?.live?.show?.ladder.names ?? [];
    }

    /** Like that of `<video>`. It goes on waiting if the element replaces a source that fails. */
    async play(): Promise<void> {
        const { session, video } = this;
        try {
            await video.play();
        } catch (error) {
            await this.recovery;
            const isReplaced = error instanceof DOMException && ['AbortError', 'NotSupportedError'].includes(error.name);
            if (!isReplaced || video.paused || video.error || (session && session !== this.session)) throw error;
            await video.play();
        }
    }

    /** Like that of `<video>`, which cannot load a media source a second time. */
    load(): void {
        if (this.video.src.startsWith('blob:')) this.restart(0);
        else this.video.load();
    }

    private request(time: number): Request {
        const text = (name: string): string | undefined => this.getAttribute(name) ?? undefined;
        const given = text('link');
        const link = given ? parseLink(given) : asLink(this.src);

        // A page that names its node may fill `src` with the text of a user, who must not choose the relay.
        const site = text('rpc') && !given ? undefined : link?.site;
        const relays = (text('relays') ?? site)?.split(/\s+/).filter(Boolean);
        const options = { relays, rpc: text('rpc'), region: text('region') };
        const start = /^\d+(\.\d+)?$/.test(text('start') ?? '') ? Number(text('start')) : undefined;
        return { src: this.src, link, options, worker: text('worker') ?? WORKER, hls: this.getAttribute('hls'), time, start };
    }

    private close(): void {
        this.running.abort();
        this.session = undefined;
        this.notices.reset();
        this.bar.show(NO_PACE);
        if (this.video.networkState !== this.video.NETWORK_EMPTY) setSource(this.video);
    }

    /** Plays what the attributes name, from `time` in seconds. */
    private restart(time: number): void {
        this.close();
        this.leftAt = undefined;
        this.running = new AbortController();

        // Attributes that are set together arrive one by one.
        const { signal } = this.running;
        queueMicrotask(() => {
            if (!signal.aborted) void this.open(this.request(time), signal);
        });
    }

    private async open(request: Request, signal: AbortSignal): Promise<void> {
        if (request.src === '' && !request.link) return;
        const host: Host = {
            video: this.video,
            notices: this.notices,
            bar: this.bar,
            quality: () => this.getAttribute('quality'),
            language: () => this.getAttribute('audio'),
            onPoster: this.setPoster.bind(this),
            onTracks: this.copyTracks.bind(this),
        };

        const session = (this.session = new Session(host, request, signal));
        try {
            await session.open();
        } catch (error) {
            if (signal.aborted) return;
            session.report(NsnError.from(error));
            this.dispatchEvent(new Event('error'));
        }
    }

    /** Changes the message after an event of the player. */
    private updateMessage(event: string): void {
        const { session, video, notices } = this;
        if (session?.live) {
            if (event === 'loadeddata') notices.say(session.live.pace.notice);
        } else if (event === 'loadedmetadata' && video.videoWidth === 0 && session?.film?.film?.hasPictures) {
            // Browsers that do not know the codec of the pictures play the sound without an error.
            notices.say('This browser plays only the sound of this film.');
        } else if (['progress', 'playing', 'resize'].includes(event) && video.videoWidth > 0 && !video.error) {
            // A relay delivers again.
            notices.say('');
        }
    }

    private async onError(): Promise<void> {
        const { session, video } = this;
        // A stream is opened again.
        if (!session || session.live) return;
        this.recovery = this.notices.hasFailed && session.film?.mode === 'file' ? undefined : session.film?.recover();
        if ((await this.recovery) || session !== this.session || !video.error) return;

        const isFormat = video.error.code !== MediaError.MEDIA_ERR_NETWORK;
        const reason = 'this browser does not play its format, or the file is damaged';
        session.report(isFormat ? new NsnError('bad_request', reason) : new NsnError('unreachable', video.error.message));
        this.dispatchEvent(new Event('error'));
    }

    /** The address of a content id; other addresses stay as they are. */
    private address(text: string | null): string {
        const id = parseId(text ?? '');
        return (id === undefined ? text : this.session?.source?.address(id)) ?? '';
    }

    private setPoster(): void {
        this.video.poster = this.address(this.getAttribute('poster') ?? this.session?.poster ?? null);
    }

    private copyTracks(): void {
        const { session } = this;
        if (!session?.source && !session?.film) return;

        const tracks = Array.from(this.querySelectorAll('track'), (track) => {
            const copy = track.cloneNode() as HTMLTrackElement;
            copy.src = this.address(track.getAttribute('src'));
            return copy;
        });
        const own = session.subtitles.map(({ lang, label, url }) =>
            Object.assign(document.createElement('track'), { srclang: lang, label, src: url }),
        );
        this.video.replaceChildren(...tracks, ...own);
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
                'p{position:absolute;inset:0 0 auto;margin:0;padding:1em;background:#000;color:#fff;text-align:center}' +
                BAR_STYLE,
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
