/**
 * Leaves a relay by what the player shows: a slow one, and one that fails while the browser loads a file from it.
 * @import { Relays } from '../relays/relays.js'
 * @import { FilmPlayer } from './film.js'
 *
 * @typedef {object} Sample The state of a player.
 * @property {boolean} isStalled Whether it has run out of data in the middle of the film.
 * @property {boolean} needsData Whether it waits for a file, also at the start or after a jump.
 * @property {number} loaded A number that changes when data arrives.
 */
import { NsnError } from '../error.js';
import { every } from '../tasks.js';
import { spans } from './media-source.js';

/** Milliseconds between two looks at the player. */
const LOOK = 100;

/** Milliseconds of short stalls after which a second relay is tried. They are forgotten at this share of the clock's speed. */
const SLOW = 1200;
const FORGETTING = 0.1;

/** Changes without progress after which an error counts as the film's own, and the seconds of film that are progress. */
const MAX_CHANGES = 3;
const PROGRESS = 2;

/** Milliseconds in which a relay says that it withholds a film. */
const SHORT_TIMEOUT = 700;

/** Decides when a relay is left. It has no clock and no I/O; times are milliseconds. */
export class StallDetector {
    stalled = 0;
    /** Slowness counts once, since the viewer's line may be the cause. */
    wasSlow = false;
    loaded = NaN;

    /** @param {number} now */
    constructor(now) {
        this.sampledAt = now;
        /** When the player has last got data, or has not needed any. */
        this.activeAt = now;
    }

    /** @type {(sample: Sample, timeout: number, now: number) => boolean} */
    shouldLeave({ isStalled, needsData, loaded }, timeout, now) {
        this.stalled = Math.max(0, this.stalled + (now - this.sampledAt) * (isStalled ? 1 : -FORGETTING));
        this.sampledAt = now;
        if (!needsData || loaded !== this.loaded) this.activeAt = now;
        this.loaded = loaded;

        const isSlow = this.stalled >= SLOW && !this.wasSlow;
        this.wasSlow ||= isSlow;
        return isSlow || now >= this.activeAt + timeout;
    }
}

export class Failover {
    /** Changes of the relay since the film has last made progress, and its time then. */
    changes = 0;
    time = 0;
    /** Whether no relay has answered. The player then goes on trying. */
    isLost = false;
    /** @type {Promise<boolean> | undefined} */
    leaving;
    progressEvents = 0;
    detector = new StallDetector(performance.now());

    /** @param {FilmPlayer} player @param {Relays} relays */
    constructor(player, relays) {
        const { video, signal } = player;
        this.player = player;
        this.relays = relays;

        relays.addEventListener('change', () => this.follow(), { signal });
        video.addEventListener('progress', () => this.progressEvents++, { signal });
        video.addEventListener('playing', () => this.setLost(false), { signal });
        every(LOOK, signal, () => relays.hasSeveral && this.look());
    }

    /** Whether the browser reads from a relay itself. Otherwise the loader follows the relay, and the buffer stays. @returns {boolean} */
    get isDirect() {
        return this.player.mode === 'file' && !!this.player.loader.isDirect;
    }

    /** The relay that the player reads. @returns {import('../relays/pool.js').Relay | undefined} */
    get relay() {
        const { relays, current } = this.relays.pool;
        return this.isDirect ? relays.find(({ url }) => this.player.video.src.startsWith(new URL(`${url}/`, document.baseURI).href)) : current;
    }

    /** Follows a page to a nearer relay. Elements share their relays, and do not follow each other. @type {() => void} */
    follow() {
        this.detector.stalled = 0;
        if (this.isDirect && this.relays.arePartners && !this.leaving) void this.player.playFile();
    }

    /** @type {() => void} */
    look() {
        const { video, isPlaying } = this.player;
        const { pool } = this.relays;
        const hasData = video.readyState >= video.HAVE_FUTURE_DATA && !video.seeking;
        // A damaged film fails at the same time at each relay.
        if (hasData && Math.abs(video.currentTime - this.time) > PROGRESS) {
            this.changes = 0;
            this.time = video.currentTime;
            if (this.isDirect && this.relay) pool.recordDelivery(this.relay, performance.now());
        }

        const isWaiting = video.error ? this.isLost : !hasData && !video.ended && (isPlaying || video.seeking);
        const sample = {
            isStalled: !hasData && !video.paused && !video.seeking && video.played.length > 0 && pool.failures === 0,
            needsData: isWaiting && this.isDirect && !this.leaving,
            loaded: spans(video.buffered).reduce((sum, { end }) => sum + end, this.progressEvents),
        };
        if (this.detector.shouldLeave(sample, pool.timeout(), performance.now())) void this.leave();
    }

    /** Handles an error of the player. Resolves with whether it makes another attempt. @type {() => Promise<boolean>} */
    async recover() {
        const mayHelp = this.relays.hasSeveral || this.player.video.error?.code === MediaError.MEDIA_ERR_NETWORK;
        return this.isDirect && mayHelp && this.changes < MAX_CHANGES && this.leave();
    }

    /** Goes on at another relay. Resolves with whether there is one. @type {() => Promise<boolean>} */
    leave() {
        this.leaving ??= this.change().finally(() => {
            this.leaving = undefined;
            this.detector.activeAt = performance.now();
        });
        return this.leaving;
    }

    /** @type {() => Promise<boolean>} */
    async change() {
        const { relay, relays } = this;
        if (!relay) return false;
        this.changes++;

        const search = relays.fail(relay);
        if (await this.isWithheld()) return false;
        this.setLost(!(await search));
        if (!this.isLost) await (this.isDirect ? this.player.playFile() : relays.next());
        return !this.isLost;
    }

    /** Whether the relay withholds the file, in which case no partner is asked. @type {() => Promise<boolean>} */
    async isWithheld() {
        if (!this.isDirect || !this.relays.arePartners) return false;

        const signal = AbortSignal.timeout(SHORT_TIMEOUT);
        const answer = await fetch(this.player.video.src, { method: 'HEAD', cache: 'no-store', signal }).catch(() => undefined);
        return answer?.status === 451;
    }

    /** @type {(isLost: boolean) => void} */
    setLost(isLost) {
        if (isLost === this.isLost) return;
        this.isLost = isLost;
        this.player.report(isLost ? new NsnError('unreachable', 'no relay answers') : undefined);
    }
}
