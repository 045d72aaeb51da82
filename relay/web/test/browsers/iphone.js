/**
 * An imitation of Safari on an iPhone, in Chromium. It has the interfaces, rules and costs of iOS 17.1 that matter to a
 * player, but Chromium's decoders, buffers and HLS player.
 *
 * All functions but `imitate` run in the browser, so each stands alone. In a page, `evictMedia(start, end)` drops these
 * seconds from all buffers, as the system does when it lacks memory, and `speedHalts` counts the halts for changes of speed.
 */
/* global clearInterval, clearTimeout, Document, DOMException, Element, MediaSource, Navigator, Response, setInterval, window */

/** The variants, by their names as browsers. iPhones before iOS 17.1 have no media source. */
export const IPHONES = {
    iphone: { hasMediaSource: true, hasHls: true },
    'iphone-hls': { hasMediaSource: false, hasHls: true },
    'iphone-files': { hasMediaSource: false, hasHls: false },
};

const USER_AGENT = 'Mozilla/5.0 (iPhone; CPU iPhone OS 17_1 like Mac OS X) AppleWebKit/605.1.15 (KHTML, like Gecko) Version/17.1 Mobile/15E148 Safari/604.1';

/** Removes what both pages and service workers lack. */
function removeNewerMethods() {
    delete AbortSignal.any;
    delete Promise.withResolvers;
    delete ReadableStream.prototype[Symbol.asyncIterator];
    delete ReadableStream.prototype.values;
    delete Response.prototype.bytes;
    delete URL.parse;
}

function removePageInterfaces() {
    delete window.MediaSource;
    delete window.requestIdleCallback;
    delete Navigator.prototype.connection;
    for (const { prototype } of [Element, Document]) {
        for (const name of Object.keys(prototype).filter((it) => /fullscreen/i.test(it))) delete prototype[name];
    }
}

/** Dispatches `videoload` at the window when a video loads a source. Its own events do not leave a shadow tree. */
function reportLoads() {
    const report = ({ target }) => window.dispatchEvent(Object.assign(new Event('videoload'), { video: target }));
    const listen = (target) => ['loadstart', 'play', 'loadedmetadata'].forEach((type) => target.addEventListener(type, report, true));
    listen(window);

    const { createElement } = Document.prototype;
    Document.prototype.createElement = function (...args) {
        const element = createElement.apply(this, args);
        if (element instanceof HTMLMediaElement) listen(element);
        return element;
    };
}

/** Halts the picture at each change of the speed, as Apple's WebKit does (its bug 163433), and names that vendor. */
function haltAtSpeedChanges() {
    const HALT_MILLISECONDS = 300;
    const native = Object.getOwnPropertyDescriptor(HTMLMediaElement.prototype, 'playbackRate');
    /** The speed with which each halted player goes on, and the timer for that. */
    const halts = new WeakMap();
    window.speedHalts = 0;

    Object.defineProperty(Navigator.prototype, 'vendor', { get: () => 'Apple Computer, Inc.' });
    Object.defineProperty(HTMLMediaElement.prototype, 'playbackRate', {
        get() {
            return halts.get(this)?.speed ?? native.get.call(this);
        },
        set(speed) {
            if (speed === this.playbackRate) return;

            const resume = () => {
                halts.delete(this);
                native.set.call(this, speed);
            };
            clearTimeout(halts.get(this)?.timer);
            halts.set(this, { speed, timer: setTimeout(resume, HALT_MILLISECONDS) });
            native.set.call(this, 0);
            window.speedHalts++;
        },
    });
}

/** Lets a file fail unless a request for its first two bytes gets 206. @param {boolean} hasHls */
function restrictSources(hasHls) {
    const { canPlayType } = HTMLMediaElement.prototype;
    HTMLMediaElement.prototype.canPlayType = function (type) {
        return !hasHls && /mpegurl/i.test(type) ? '' : canPlayType.call(this, type);
    };

    /** @type {(url: string) => Promise<boolean>} */
    async function isRefused(url) {
        if (new URL(url).pathname.endsWith('.m3u8')) return !hasHls;

        // Chromium reports a failure of the network by itself.
        const response = await fetch(url, { headers: { range: 'bytes=0-1' }, cache: 'no-store' }).catch(() => undefined);
        void response?.body?.cancel();
        return response !== undefined && response.status !== 206;
    }

    window.addEventListener('videoload', async ({ video }) => {
        const url = video.currentSrc;
        const isDeferred = video.preload === 'none' && video.paused && !video.autoplay;
        if (!url.startsWith('http') || isDeferred || !(await isRefused(url))) return;

        const holder = [video, ...video.children].find(({ src }) => src === url);
        if (!holder || video.error || video.currentSrc !== url) return;

        const { paused } = video;
        holder.src = 'data:,refused';
        video.load();
        if (!paused) video.play().catch(() => undefined);
    });
}

function addManagedMediaSource() {
    /** Seconds in the buffer below which `streaming` begins, and at which it ends. */
    const LOW_SECONDS = 10;
    const HIGH_SECONDS = 30;
    const TOLERANCE_SECONDS = 0.1;
    const MONITOR_MILLISECONDS = 50;

    /** @typedef {{ start: number, end: number }} Range */
    /** @type {(ranges: TimeRanges) => Range[]} */
    const toList = (ranges) => Array.from(ranges, (_, at) => ({ start: ranges.start(at), end: ranges.end(at) }));

    /** @type {(ranges: Range[], holes: Range[]) => TimeRanges} */
    function subtract(ranges, holes) {
        for (const hole of holes) {
            const sides = ranges.flatMap(({ start, end }) => [{ start, end: Math.min(end, hole.start) }, { start: Math.max(start, hole.end), end }]);
            ranges = sides.filter(({ start, end }) => start < end);
        }
        return { length: ranges.length, start: (at) => ranges[at].start, end: (at) => ranges[at].end };
    }

    /** @type {(target: EventTarget, type: string, fields?: object) => void} */
    function emit(target, type, fields) {
        const event = Object.assign(new Event(type), fields);
        target.dispatchEvent(event);
        if (Object.hasOwn(target, `on${type}`)) target[`on${type}`]?.(event);
    }

    /**
     * Gives a buffer `bufferedchange` and `evict`. An eviction is a removal without `updating` and its events, so calls
     * of the player wait for its end.
     * @type {(buffer: SourceBuffer, onWrite: () => void) => SourceBuffer}
     */
    function manage(buffer, onWrite) {
        const native = Object.getPrototypeOf(buffer);
        /** @type {{ calls: (() => void)[], resolve: () => void } | undefined} */
        let eviction;
        let reported = [];

        buffer.reportChange = () => {
            const now = toList(buffer.buffered);
            const change = { addedRanges: subtract(now, reported), removedRanges: subtract(reported, now) };
            reported = now;
            if (change.addedRanges.length + change.removedRanges.length > 0) emit(buffer, 'bufferedchange', change);
        };

        buffer.addEventListener('updatestart', (event) => eviction && event.stopImmediatePropagation());
        buffer.addEventListener('update', (event) => (eviction ? event.stopImmediatePropagation() : buffer.reportChange()));
        buffer.addEventListener('updateend', (event) => {
            if (!eviction) return;

            event.stopImmediatePropagation();
            const { calls, resolve } = eviction;
            eviction = undefined;
            calls.forEach((call) => call());
            resolve();
        });

        Object.defineProperty(buffer, 'updating', { get: () => (eviction ? eviction.calls.length > 0 : Reflect.get(native, 'updating', buffer)) });
        for (const name of ['appendBuffer', 'remove', 'changeType']) {
            buffer[name] = (...args) => {
                onWrite();
                if (eviction) eviction.calls.push(() => native[name].apply(buffer, args));
                else native[name].apply(buffer, args);
            };
        }

        buffer.evict = async (start, end) => {
            while (buffer.updating) await new Promise((resolve) => setTimeout(resolve, MONITOR_MILLISECONDS));
            native.remove.call(buffer, start, end);
            await new Promise((resolve) => (eviction = { calls: [], resolve }));
        };
        return buffer;
    }

    const sourcesByUrl = new Map();
    const attached = new Set();

    class ManagedMediaSource extends MediaSource {
        streaming = false;
        #isAllowed = false;
        /** Whether it counts as ended although an eviction has opened Chromium's source again. */
        #isEnded = false;

        constructor() {
            super();
            this.addEventListener('sourceopen', (event) => this.readyState !== 'open' && event.stopImmediatePropagation());
        }

        get readyState() {
            if (!this.#isAllowed || super.readyState === 'closed') return 'closed';
            return this.#isEnded ? 'ended' : super.readyState;
        }

        /** @param {string} type */
        addSourceBuffer(type) {
            if (this.readyState !== 'open') throw new DOMException('The source is not open.', 'InvalidStateError');
            return manage(super.addSourceBuffer(type), () => (this.#isEnded = false));
        }

        /** @param {HTMLVideoElement} video */
        attach(video) {
            if (attached.has(this)) return;

            attached.add(this);
            const timer = setInterval(() => this.#monitor(video), MONITOR_MILLISECONDS);
            this.addEventListener('sourceclose', () => {
                clearInterval(timer);
                attached.delete(this);
                this.#setStreaming(false);
            });
        }

        /** @param {HTMLVideoElement} video */
        #monitor(video) {
            if (super.readyState === 'closed') return;

            if (!this.#isAllowed) {
                const hasAirPlaySource = !video.hasAttribute('src') && video.querySelector('source[src]:not([src^="blob:"])');
                this.#isAllowed = video.disableRemotePlayback || Boolean(hasAirPlaySource);
                if (!this.#isAllowed) return;
                emit(this, 'sourceopen');
            }

            const limit = this.readyState === 'ended' ? this.duration : Infinity;
            const wanted = Math.min(limit, video.currentTime + (this.streaming ? HIGH_SECONDS : LOW_SECONDS));
            const covers = ({ start, end }) => start <= video.currentTime + TOLERANCE_SECONDS && end >= wanted - TOLERANCE_SECONDS;
            this.#setStreaming(!toList(video.buffered).some(covers));
        }

        /** @param {boolean} streaming */
        #setStreaming(streaming) {
            if (streaming === this.streaming) return;

            this.streaming = streaming;
            emit(this, streaming ? 'startstreaming' : 'endstreaming');
        }

        /** @type {(start: number, end: number) => Promise<void>} */
        async evict(start, end) {
            const buffers = Array.from(this.sourceBuffers);
            this.#isEnded = this.readyState === 'ended';
            await Promise.all(buffers.map((buffer) => buffer.evict(start, end)));

            // Without its last seconds, this would shorten the film.
            if (this.#isEnded && end < this.duration) super.endOfStream();
            buffers.forEach((buffer) => buffer.reportChange());
        }
    }

    const { createObjectURL } = URL;
    URL.createObjectURL = (object) => {
        const url = createObjectURL(object);
        if (object instanceof ManagedMediaSource) sourcesByUrl.set(url, new WeakRef(object));
        return url;
    };
    window.addEventListener('videoload', ({ video }) => sourcesByUrl.get(video.currentSrc)?.deref()?.attach(video));

    window.ManagedMediaSource = ManagedMediaSource;
    window.evictMedia = (start, end) => Promise.all([...attached].map((source) => source.evict(start, end)));
}

/**
 * Applies a variant to a page of Chromium, its frames and the service workers.
 * @type {(page: import('puppeteer-core').Page, name: keyof IPHONES) => Promise<void>}
 */
export async function imitate(page, name) {
    const { hasMediaSource, hasHls } = IPHONES[name];
    await page.setUserAgent({ userAgent: USER_AGENT, platform: 'iPhone' });

    await page.evaluateOnNewDocument(reportLoads);
    await page.evaluateOnNewDocument(haltAtSpeedChanges);
    await page.evaluateOnNewDocument(restrictSources, hasHls);
    if (hasMediaSource) await page.evaluateOnNewDocument(addManagedMediaSource);
    await page.evaluateOnNewDocument(removePageInterfaces);
    await page.evaluateOnNewDocument(removeNewerMethods);

    page.browser().on('targetcreated', (target) => {
        // A worker whose script is missing ends at once.
        target.worker().then((worker) => worker?.evaluate(removeNewerMethods)).catch(() => undefined);
    });
}
