/**
 * `<nsn-video src="ID" region="eu" controls>`: a `<video>` whose bytes are verified in the page.
 *
 * It has the attributes, properties, methods and events of `<video>`, and `<track>` children. The
 * addresses of tracks and of the poster may be content ids too.
 */

import { parseId } from './address.js';
import { WORKER } from './control.js';
import { NsnError } from './error.js';
import { playHls, type Player } from './hls.js';
import type { ErrorDetail, Message, RelayDetail } from './messages.js';
import { RelayPool, type Options } from './relays.js';
import { findSource, type Source } from './source.js';

/** Attributes that the player inside gets as they are. */
const VIDEO = (
    'autoplay controls controlslist crossorigin disablepictureinpicture disableremoteplayback loop ' +
    'muted playsinline preload'
).split(' ');

/** Attributes that say what is played, and from where. */
const SOURCE = ['src', 'relays', 'rpc', 'region', 'worker', 'hls'];

/** Events of the player inside, which do not leave the shadow tree. */
const EVENTS = (
    'abort canplay canplaythrough durationchange emptied encrypted ended enterpictureinpicture error ' +
    'leavepictureinpicture loadeddata loadedmetadata loadstart pause play playing progress ratechange ' +
    'resize seeked seeking stalled suspend timeupdate volumechange waiting'
).split(' ');

/** How often a relay that is read from without the worker may fail. */
const MAX_FAILURES = 3;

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

/** Node.js, where servers render pages, has no elements. */
const Base = (globalThis as Partial<typeof globalThis>).HTMLElement ?? (Object as unknown as typeof HTMLElement);

/* `forward` adds the members of `<video>`. */
/* eslint-disable @typescript-eslint/no-unsafe-declaration-merging */
export interface NsnVideo extends Omit<HTMLVideoElement, keyof HTMLElement> {
    /** The content id; `currentSrc` is the address that the player reads. */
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

    constructor() {
        super();
        const root = this.attachShadow({ mode: 'open' });
        // Unlike a <style>, this needs no permission in a content security policy.
        root.adoptedStyleSheets = [this.sheet];
        root.append(this.video);
        this.setSize();
        for (const name of EVENTS) {
            this.video.addEventListener(name, () => {
                if (name !== 'error' || !this.changeRelay()) this.dispatchEvent(new Event(name));
            });
        }
        const attributeFilter = ['src', 'kind', 'srclang', 'label', 'default'];
        new MutationObserver(() => {
            this.copyTracks();
        }).observe(this, { attributeFilter, childList: true, subtree: true });
        const workers = (navigator as Partial<Navigator>).serviceWorker;
        workers?.addEventListener('message', ({ data }: MessageEvent<Message | undefined>) => {
            if (data?.player === this.player) this.receive(data);
        });
    }

    attributeChangedCallback(name: string, _: string | null, value: string | null): void {
        if (VIDEO.includes(name)) {
            if (value === null) this.video.removeAttribute(name);
            else this.video.setAttribute(name, value);
            if (name === 'muted') this.video.muted = value !== null;
        } else if (name === 'audio') {
            if (value !== null) this.hls?.setAudioOption({ lang: value });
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
        return this.hls?.audioTracks.flatMap(({ lang }) => lang ?? []) ?? [];
    }

    private options(): Options {
        const text = (name: string): string | undefined => this.getAttribute(name) ?? undefined;
        const relays = text('relays')?.split(/\s+/).filter(Boolean);
        return { relays, rpc: text('rpc'), region: text('region') };
    }

    /** Plays the content that the attributes name, from `time` in seconds. */
    private async open(turn: number, time = 0): Promise<void> {
        this.hls?.destroy();
        this.source = this.hls = this.verified = this.relay = undefined;
        const id = parseId(this.src);
        try {
            if (id === undefined) {
                this.video.removeAttribute('src');
                this.video.load();
                if (this.src === '') return;
                throw new NsnError('bad_request', 'src is not a content id');
            }
            const worker = this.getAttribute('worker') ?? WORKER;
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
            await this.start(source.address(id), turn);
            if (time > 0) this.video.currentTime = time;
        } catch (error) {
            if (turn !== this.turn) return;
            const { code, message: reason } = NsnError.from(error);
            this.notify('nsn-error', { id: id ?? this.src, code, reason });
            this.dispatchEvent(new Event('error'));
        }
    }

    private async start(url: string, turn: number): Promise<void> {
        const hls = this.getAttribute('hls');
        const playlist = `${url}.m3u8`;
        // Older relays answer with the film file, of which the first quality plays as it is.
        const head = hls !== null && this.source?.plain ? fetch(playlist, { method: 'HEAD' }) : undefined;
        const type = (await head?.catch(() => undefined))?.headers.get('content-type');
        if (turn !== this.turn) return;
        if (hls === null || type?.endsWith('/mp4')) {
            this.video.src = url;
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
        this.notify(type, detail);
    }

    /** The address of a content id; other addresses stay as they are. */
    private address(text: string | null): string {
        const id = parseId(text ?? '');
        return (id === undefined ? text : this.source?.address(id)) ?? '';
    }

    private setPoster(): void {
        this.video.poster = this.address(this.getAttribute('poster'));
    }

    private copyTracks(): void {
        if (!this.source) return;
        const tracks = Array.from(this.querySelectorAll('track'), (track) => {
            const copy = track.cloneNode() as HTMLTrackElement;
            copy.src = this.address(track.getAttribute('src'));
            return copy;
        });
        this.video.replaceChildren(...tracks);
    }

    /** Applies `width` and `height`, which rules of the page override as with `<video>`. */
    private setSize(): void {
        const size = ['width', 'height'].map((name) => {
            const pixels = parseInt(this.getAttribute(name) ?? '', 10);
            return pixels >= 0 ? `${name}:${String(pixels)}px;` : '';
        });
        this.sheet.replaceSync(
            `:host{display:inline-block;${size.join('')}}:host([hidden]){display:none}` +
                'video{display:block;width:100%;height:100%}',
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
