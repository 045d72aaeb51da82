/** What the element does for one value of its attributes: it finds the film or stream, and gives a player the right loader. */

import { parseId } from '../address.js';
import { NsnError } from '../error.js';
import { resolveLink, type LinkAddress } from '../link.js';
import { parseChannel, type Channel } from '../loaders/head.js';
import { LiveLoader } from '../loaders/live.js';
import type { Loader } from '../loaders/plain.js';
import { VerifyingLiveLoader } from '../loaders/verifying-live.js';
import { VerifyingLoader } from '../loaders/verifying.js';
import type { Message, RelayDetail } from '../messages.js';
import { KEEP_ALIVE, KEEP_ALIVE_MS } from '../playback/control.js';
import { FilmPlayer } from '../playback/film.js';
import { LivePlayer, type Ending, type View } from '../playback/live.js';
import { hasMediaSource } from '../playback/media-source.js';
import type { Observer } from '../relays/attempts.js';
import { bestRelay, relaysOf, type Options } from '../relays/directory.js';
import { every } from '../tasks.js';
import type { Bar } from './bar.js';
import { playHls, type Player } from './hls.js';
import type { Notices } from './notices.js';
import { findSource, type Source } from './source.js';

/** What the attributes ask for. */
export interface Request {
    readonly src: string;
    readonly link: LinkAddress | undefined;
    readonly options: Options;
    readonly worker: string;
    /** Address of hls.js. */
    readonly hls: string | null;
    /** Seconds of film to begin at. */
    readonly time: number;
    /** Seconds of a running stream to begin at; unset for live. */
    readonly start: number | undefined;
}

/** What a session needs of the element. */
export interface Host {
    readonly video: HTMLVideoElement;
    readonly notices: Notices;
    readonly bar: Bar;
    readonly quality: () => string | null;
    readonly language: () => string | null;
    /** Called when the session has another poster, and other subtitles. */
    readonly onPoster: () => void;
    readonly onTracks: () => void;
}

const workers = (): ServiceWorkerContainer | undefined => (navigator as Partial<Navigator>).serviceWorker;

export class Session {
    source: Source | undefined;
    /** The player in use; at most one is set. */
    film: FilmPlayer | undefined;
    live: LivePlayer | undefined;
    hls: Player | undefined;
    /** What belongs to the film or channel. */
    poster: string | undefined;
    subtitles: readonly { readonly lang: string; readonly label: string; readonly url: string }[] = [];

    /** How the stream has ended whose film plays. */
    private ending: Ending | undefined;
    /** The id that errors name. */
    private id: string;
    /** Name by which the worker's messages find this session among those of all pages. */
    private readonly name = Math.random().toString(36).slice(2);

    constructor(
        private readonly host: Host,
        private readonly request: Request,
        private readonly signal: AbortSignal,
    ) {
        this.id = parseId(request.src) ?? request.src;
        workers()?.addEventListener('message', this.onMessage, { signal });
        every(KEEP_ALIVE_MS, signal, () => {
            const usesWorker = this.source && !this.source.plain && !this.live?.hasFed;
            if (usesWorker && !host.video.paused) workers()?.controller?.postMessage(KEEP_ALIVE);
        });
    }

    async open(): Promise<void> {
        const { host, signal } = this;
        const { src, link, options, worker } = this.request;
        const channel = link ? undefined : parseChannel(src);
        const id = link ? await resolveLink(link.name, options, signal) : (channel?.address ?? parseId(src));
        if (id === undefined) throw new NsnError('bad_request', 'src is not a content id, a link or a channel');
        if (link) this.id = id;
        if (link?.key !== undefined) return this.playPrivate(id, link.key);

        const source = await findSource(options, worker, this.name);
        signal.throwIfAborted();
        this.source = source;
        if (source.plain) {
            host.notices.setVerified({ id, verified: false, reason: source.plain.reason });
            host.notices.setRelay({ id, relay: source.plain.relay });
            // Without it, the browser loads no tracks from another site.
            host.video.crossOrigin ??= 'anonymous';
        }
        host.onPoster();
        host.onTracks();

        if (channel) this.ending = await this.playChannel(channel, source);
        const { film, time = 0 } = this.ending ?? { film: id, time: this.request.time };
        // Only the element's own player takes over both the time and the pause of a viewer who is behind.
        if (this.ending?.time !== undefined) return this.playPublic(film, source, time);
        if (!(await this.playWithHls(film, source, time))) await this.playPublic(film, source, time);
    }

    /** Tells the page and the viewer why nothing plays, or with no error that it goes on. */
    readonly report = (error: NsnError | undefined): void => {
        if (this.signal.aborted) return;
        if (error) this.host.notices.fail(this.id, error);
        else this.host.notices.say('');
    };

    private observer(id: string): Observer {
        return {
            onOutage: this.report,
            onRelay: (relay, error) => {
                this.onDelivery({ id, relay, code: error?.code, reason: error?.message });
            },
        };
    }

    /** A relay is named with its first verified bytes, unless the element has said that it does not verify. */
    private onDelivery(detail: RelayDetail): void {
        const { notices } = this.host;
        if (this.signal.aborted) return;
        if (notices.verified === undefined) notices.setVerified({ id: detail.id, verified: true });
        notices.setRelay(detail);
    }

    private readonly onMessage = ({ data }: MessageEvent<Message | undefined>): void => {
        if (data?.player !== this.name) return;
        const { type, detail } = data;
        if (type === 'nsn-relay') this.onDelivery(detail);
        // The failure of a poster or of subtitles gets no message.
        else if (detail.id === this.id) this.report(new NsnError(detail.code, detail.reason));
        else this.host.notices.notify(type, detail);
    };

    private filmPlayer(loader: Loader, time: number): FilmPlayer {
        const { host, signal } = this;
        const onMode = (): void => void this.addParts(player).catch(() => undefined);
        const player = new FilmPlayer(host.video, loader, { onOutage: this.report, onMode }, signal);
        player.language = host.language() ?? '';
        // After a stream, the player has a time that is not the film's.
        if (time > 0 || host.video.readyState > 0) player.resumeAt = time;
        if (this.ending?.time !== undefined) player.takeOver(time, this.ending.isPlaying);
        return (this.film = player);
    }

    /** Adds the poster and the subtitles of a film while it begins. */
    private async addParts(player: FilmPlayer): Promise<void> {
        const poster = player.film?.poster;
        this.poster = poster && (await player.loader.address(poster));
        this.host.onPoster();

        this.subtitles = await player.subtitles();
        if (this.subtitles.length > 0 && !this.signal.aborted) this.host.onTracks();
    }

    private async playPublic(id: string, source: Source, time: number): Promise<void> {
        const player = this.filmPlayer(source.loader(this.observer(id)), time);
        try {
            const { type } = await player.describe(id);
            if (!/^(video|audio)\/|mpegurl/i.test(type)) throw new NsnError('bad_request', 'this content is no film');
        } catch (error) {
            // The worker reports its own errors. The file is tried all the same, so that `error` and `play()` fail as in a `<video>`.
            const failure = NsnError.from(error);
            if (source.plain || failure.code === 'bad_request') this.report(failure);
        }
        await player.start();
    }

    /** Plays a private film, which this page verifies and decrypts. */
    private async playPrivate(id: string, key: string): Promise<void> {
        const { signal } = this;
        const { options, worker, time } = this.request;
        const verifying = new VerifyingLoader(relaysOf(options), this.observer(id));
        const { size, read } = verifying.content(await verifying.manifest(id, false, signal));
        const onError = (error: unknown): void => {
            this.report(NsnError.from(error, 'bad_request'));
        };

        try {
            const { decrypt, DecryptingLoader } = await import('../nsn-private.js');
            const player = this.filmPlayer(new DecryptingLoader(await decrypt(size, read, key, signal), { worker, signal, onError }), time);
            await player.describe(id);
            signal.throwIfAborted();
            this.host.onTracks();
            await player.start();
        } catch (error) {
            throw NsnError.from(error, 'bad_request');
        }
    }

    /** Plays a film with the site's hls.js. Resolves with false if that is not wanted or not possible. */
    private async playWithHls(id: string, source: Source, time: number): Promise<boolean> {
        const { host, signal } = this;
        const { hls } = this.request;
        // The system's own HLS player, as on older iPhones, would not ask the worker.
        if (hls === null || !hasMediaSource) return false;

        // Older relays answer with the film file, of which the first quality plays as it is.
        const playlist = `${source.address(id)}.m3u8`;
        const head = source.plain && (await fetch(playlist, { method: 'HEAD', signal }).catch(() => undefined));
        if (head?.headers.get('content-type')?.endsWith('/mp4')) return false;

        this.hls = await playHls(hls, host.video, { url: playlist, lang: host.language() }, signal);
        if (time > 0) host.video.currentTime = time;
        return true;
    }

    /** Plays the streams of a channel. Returns the film of one that has ended. */
    private async playChannel({ address: id, key }: Channel, source: Source): Promise<Ending> {
        const { signal } = this;
        const { video, notices, bar } = this.host;
        const relays = relaysOf(this.request.options);
        const observer = this.observer(id);
        // Only pages with HTTPS can check a signature.
        const canVerify = key !== undefined && isSecureContext;
        const loader = canVerify ? new VerifyingLiveLoader(relays, { address: id, key }, observer) : new LiveLoader(relays, { address: id }, observer);
        if (key === undefined && !source.plain) notices.setVerified({ id, verified: false, reason: 'src has no live key' });
        if (!video.getAttribute('poster')) this.showPicture(id, source).catch(() => undefined);

        const view: View = {
            verified: canVerify && !source.plain ? source.address(`${id}/${key}`) : undefined,
            onPace: (pace) => {
                bar.show(pace);
                if (!notices.hasFailed) notices.say(pace.notice);
            },
            onIdle: (error) => {
                if (error) this.report(error);
                else notices.say('This channel is not live now.');
            },
            onDirect: () => {
                if (notices.verified !== false) notices.setVerified({ id, verified: false, reason: 'this browser has no media source' });
            },
        };

        this.live = new LivePlayer(video, loader, view, signal);
        this.live.startAt = this.request.start;
        this.live.choose(this.host.quality() ?? '');
        const ending = await this.live.follow();
        signal.throwIfAborted();
        this.live = undefined;
        if (ending.time === undefined) video.playbackRate = 1;
        notices.say('');
        return ending;
    }

    /** Shows the picture that a relay names for a channel. */
    private async showPicture(address: string, source: Source): Promise<void> {
        const answer = await fetch(`${(await bestRelay(this.request.options)).url}/channel/${address}.json`, { signal: this.signal });
        const id = parseId(String(((await answer.json()) as { picture?: unknown }).picture));
        this.poster = id && source.address(id);
        this.host.onPoster();
    }
}
