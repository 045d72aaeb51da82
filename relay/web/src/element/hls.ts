/** Plays HLS playlists with hls.js, which the site provides and which is loaded on demand. */

interface Hls {
    loadSource(url: string): void;
    attachMedia(video: HTMLVideoElement): void;
    once(event: 'hlsManifestLoaded', listener: (event: string, playlist: Playlist) => void): void;
    readonly audioTracks: readonly { readonly lang?: string }[];
    setAudioOption(option: { lang: string }): void;
    destroy(): void;
}

/** What the element uses of a running player. */
export type Player = Pick<Hls, 'audioTracks' | 'setAudioOption'>;

interface Playlist {
    /** Its address after redirects. */
    readonly url: string;
    readonly sessionData: Readonly<Record<string, { readonly VALUE?: string } | undefined>> | null;
}

interface Module {
    readonly default: { new (config: object): Hls; isSupported(): boolean };
}

/**
 * Plays the playlist at `url` with the module at `address`. `lang` is the language of the sound. Browsers
 * that play HLS themselves are trusted with it only if hls.js does not run there: Chromium, for one,
 * says that it can, and then fails.
 */
export async function playHls(
    address: string,
    video: HTMLVideoElement,
    { url, lang }: { readonly url: string; readonly lang: string | null },
    signal: AbortSignal,
): Promise<Player | undefined> {
    const { default: Hls } = (await import(new URL(address, location.href).href)) as Module;
    signal.throwIfAborted();
    if (!Hls.isSupported()) {
        video.src = url;
        return undefined;
    }
    // Playlists name the best quality first, with which hls.js would begin on any line.
    const hls = new Hls({ startLevel: -1, ...(lang !== null && { audioPreference: { lang } }) });
    const { href } = new URL(url, location.href);
    hls.once('hlsManifestLoaded', (_, { sessionData, url: base }) => {
        const poster = sessionData?.['com.apple.hls.poster']?.VALUE;
        if (poster !== undefined && !video.getAttribute('poster')) video.poster = new URL(poster, base).href;
    });
    signal.addEventListener('abort', hls.destroy.bind(hls));
    hls.loadSource(href);
    hls.attachMedia(video);
    return hls;
}
