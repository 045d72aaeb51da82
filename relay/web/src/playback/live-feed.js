/**
 * Loads one live stream for a player: from the endless response near its newest picture, and from its past elsewhere.
 * @import { LivePart, Offer, Order } from '../loaders/live.js'
 * @import { Playhead } from './playhead.js'
 * @import { Show } from './show.js'
 */
import { NsnError } from '../error.js';
import { hasKeyframe } from '../loaders/fragments.js';
import { isMissing } from '../loaders/live.js';
import { childOf, now, sleep } from '../tasks.js';
import { Cursor } from './cursor.js';
import { LiveBuffer } from './live-buffer.js';
import { isFull, onEviction, spans } from './media-source.js';
import { POLL } from './show.js';

/** Seconds that are loaded ahead of a player that the viewer has paused, and of one that was never started. */
const MAX_AHEAD = 60;
const MAX_UNSTARTED = 12;

/** Seconds of buffer below which more of the past is loaded. */
const PAST_AHEAD = 20;

/** Seconds before the live edge within which a jump leads to live. */
const NEAR_EDGE = 3;

/** Number of its newest parts that any relay holds, and at which the endless response can go on. */
const HELD_PARTS = 4;

/** Number of parts by which the past of a running quality may end before the newest head. */
const MAX_LAG_PARTS = 8;

/** Seconds that a decoder reads ahead. */
const DECODER = 1;

/** Milliseconds between two looks at a buffer that needs nothing. */
const LOOK = 250;

export class LiveFeed {
    cursor = new Cursor();
    /** Number of the newest part when the endless response began. */
    newest = Infinity;
    /** Whether the past lacks the next part, so that the endless response may begin later. */
    canSkip = false;
    /** Seconds that the browser's buffer takes. */
    capacity = MAX_AHEAD;
    /** Ends the present request or pause. */
    step = new AbortController();
    /** The quality of that request. */
    quality = 0;
    /** A head that is new enough for the first request. @type {Offer | undefined} */
    offer;

    /**
     * @param {Show} show
     * @param {Playhead} playhead
     * @param {{ source: MediaSource, reopen: () => Promise<MediaSource> }} media An open source, and how to replace it.
     * @param {AbortSignal} signal
     */
    constructor(show, playhead, { source, reopen }, signal) {
        const { video, pacer } = playhead;
        this.show = show;
        this.playhead = playhead;
        this.video = video;
        this.pacer = pacer;
        this.signal = signal;
        /** Where the next parts come from; `none` after the last one. @type {'live' | 'past' | 'none'} */
        this.origin = playhead.isShifted ? 'past' : 'live';
        pacer.restart();

        const reload = () => this.isRewound && this.move('past');
        this.buffer = new LiveBuffer(source, { reopen, onBuffer: (buffer) => onEviction(buffer, video, () => this.cursor.end, reload) });

        // Without controls, a viewer would have no way back.
        video.addEventListener('pause', () => (playhead.isShifted ||= video.controls && !video.ended && !video.error), { signal });
        video.addEventListener('waiting', () => this.steer(), { signal });
        playhead.watchSeeks((time) => this.onSeek(time), signal);
    }

    /** Whether the viewer is behind in a stream that has a past. @returns {boolean} */
    get isRewound() {
        return this.playhead.isShifted && this.show.hasPast !== false;
    }

    /** Whether the newest parts arrive. @returns {boolean} */
    get isAtEdge() {
        return this.origin !== 'past' && this.pacer.arrivals.length > 0 && (this.cursor.next ?? -Infinity) > this.newest;
    }

    /** Seconds that are loaded ahead. @returns {number} */
    get ahead() {
        return this.cursor.end - this.playhead.time || 0;
    }

    /** Whole seconds by which the viewer has chosen to be behind; 0 if the stream plays live or is over. @returns {number} */
    get behind() {
        const { time, isShifted } = this.playhead;
        if (!isShifted || this.show.isOver) return 0;
        if (!this.isAtEdge) return Math.max(0, Math.round(this.show.edge - time));
        return this.pacer.isFar(time, now()) ? Math.round(this.pacer.distance(time, now())) : 0;
    }

    /**
     * Plays the stream. Resolves with true at its end or when its film takes over, and with false if the player is too far behind to go on.
     * @type {(offer: Offer) => Promise<boolean>}
     */
    run(offer) {
        this.offer = offer;
        void this.runTrials();
        return Promise.race([this.load(), this.watchChannel()]);
    }

    /** @type {() => Promise<boolean>} */
    async load() {
        for (;;) {
            this.signal.throwIfAborted();
            if (this.origin === 'none' && this.isPlayedOut()) return true;
            if (this.origin === 'live' && this.isOverrun()) {
                if (!this.isRewound) return false;
                this.origin = 'past';
            }

            const step = (this.step = childOf(this.signal));
            const isResting = this.origin === 'none' || (this.origin === 'past' && this.ahead > Math.min(PAST_AHEAD, this.capacity / 2));
            // Browsers slow down the timers of a hidden tab.
            if (isResting) this.video.addEventListener('timeupdate', () => step.abort(), { signal: step.signal });
            try {
                await (isResting ? sleep(LOOK, step.signal) : this.request(step.signal));
            } catch (error) {
                if (isFull(error) && !(this.isRewound && this.ahead > DECODER)) return false;
                if (!step.signal.aborted) this.recover(error);
            } finally {
                step.abort();
            }
        }
    }

    /** Whether the endless response brings more than the buffer should hold, or comes too late. @type {() => boolean} */
    isOverrun() {
        const { video, pacer } = this;
        const isUnstarted = video.paused && video.played.length === 0 && !this.playhead.isShifted;
        return pacer.isTooLate || (this.playhead.pending === undefined && this.ahead > (isUnstarted ? MAX_UNSTARTED : this.capacity));
    }

    /** Whether the player has nothing more to show, after the last part that it can get. @type {() => boolean} */
    isPlayedOut() {
        const { video } = this;
        if (this.buffer.source.readyState !== 'ended') return this.ahead < DECODER;
        return video.ended || (video.paused && video.played.length === 0 && !this.isRewound);
    }

    /** Goes on in another way after a request has failed, or throws its error. @type {(error: unknown) => void} */
    recover(error) {
        if (isFull(error)) {
            this.capacity = this.ahead;
            this.origin = 'past';
        } else if (isMissing(error) && this.quality > 0 && !this.isAtEndOfPast()) {
            this.show.ladder.update(this.quality, { isMissing: true });
            this.adapt();
        } else if (isMissing(error) && this.origin === 'past') {
            this.canSkip = true;
            if (this.cursor.next === undefined && !this.show.isOver) this.show.hasPast = false;
            this.join();
        } else {
            throw error;
        }
    }

    /** Whether no quality has more of the past: the stream goes on live, or its film has replaced it. @type {() => boolean} */
    isAtEndOfPast() {
        const { current } = this.show;
        return this.origin === 'past' && (!current || current.film !== undefined || (this.cursor.next ?? 0) >= current.end - MAX_LAG_PARTS);
    }

    /** Makes one request, and appends its parts. @type {(signal: AbortSignal) => Promise<void>} */
    async request(signal) {
        const { show, cursor, offer } = this;
        const order = this.order();
        this.quality = order.quality;
        this.offer = undefined;

        if (this.origin === 'past') {
            const place = order.from === undefined ? { time: this.playhead.time } : { from: order.from };
            await this.consume(show.past.read(place, signal, order), signal);
            const end = (show.current?.end ?? Infinity) - (show.isOver ? 0 : HELD_PARTS);
            if ((cursor.next ?? 0) >= end) this.join();
            return;
        }

        const found = offer ?? (await this.findOffer(signal));
        if (found && !show.isOver) {
            this.newest = found.head.end - 1;
            await this.consume(show.loader.read(found, signal, order), signal);
        }
        signal.throwIfAborted();
        if (this.isRewound && !this.isComplete() && !this.canSkip) this.origin = 'past';
        else this.finish();
    }

    /** @type {() => Order} */
    order() {
        const { show } = this;
        const plan = this.cursor.plan(show.ladder);
        return {
            ...plan,
            onInit: (init) => {
                show.describe(init);
                this.adapt();
            },
            onData: (length, seconds) => {
                show.ladder.arrive(plan.quality, { length, seconds }, this.ahead, now());
                this.adapt();
            },
        };
    }

    /** A relay for the endless response. @type {(signal: AbortSignal) => Promise<Offer | undefined>} */
    async findOffer(signal) {
        const { loader, current: head, isOver } = this.show;
        const { relay } = loader.reporter;
        if (!head || isOver) return undefined;

        // A further quality has its own head, so a change to it needs no new head of the first one.
        return relay && this.quality > 0 && this.isAtEdge ? { relay, head } : loader.findAgain(signal, head.time - 1);
    }

    /** Appends the parts of a request. It aborts the step if another request should follow. @type {(parts: AsyncIterable<LivePart>, signal: AbortSignal) => Promise<void>} */
    async consume(parts, signal) {
        const { cursor, quality, step } = this;
        /** Parts that replace those of another quality wait here, while the player uses up the old ones. @type {LivePart[]} */
        const held = [];

        for await (const part of parts) {
            signal.throwIfAborted();
            const { number } = part;
            const next = cursor.next ?? number;
            const isAvoidableGap = number > next && this.origin === 'live' && this.isRewound && !this.canSkip;
            if (isAvoidableGap) this.origin = 'past';
            if (isAvoidableGap || !cursor.confirm({ number, quality, isKey: hasKeyframe(part.bytes) }, this.show.ladder)) step.abort();
            signal.throwIfAborted();

            held.push(part);
            if (number < next) continue;
            await this.append(held.splice(0));

            this.adapt();
            if (this.origin === 'live' && this.isOverrun()) step.abort();
            signal.throwIfAborted();
        }

        signal.throwIfAborted();
        if (held.length > 0) await this.append(held);
        signal.throwIfAborted();
    }

    /** @type {(parts: LivePart[]) => Promise<void>} */
    async append(parts) {
        const { show, cursor, buffer, playhead, pacer, quality } = this;
        const isFirst = !buffer.buffer;
        const isChange = quality !== buffer.quality && !isFirst;
        // A browser whose present pictures were replaced shows none until the next keyframe, unless it jumps.
        const needsJump = (parts[0]?.number ?? 0) < (cursor.next ?? 0) && cursor.keyTime < playhead.time + DECODER;
        if (cursor.next === undefined) {
            playhead.pending = playhead.time;
            await buffer.clear();
        }

        for (const part of parts) {
            const start = cursor.end;
            const isKey = hasKeyframe(part.bytes);
            const isNew = part.number === cursor.next && parts.length === 1;
            // Without an end, the parts that this one replaces do not count as evicted.
            if (!isNew) cursor.end = NaN;
            cursor.advance({ number: part.number, quality, isKey, end: await buffer.add(part, quality) });
            if (isNew) show.ladder.notePart(quality, { length: part.bytes.length, seconds: cursor.end - start });
            if (isNew && show.hasPast && (isKey || buffer.isSoundAlone)) await buffer.trim(start, playhead.time);
        }
        if (isFirst) void show.findPast(this.signal);
        if (cursor !== this.cursor || Number.isNaN(cursor.end)) return;

        if (this.origin === 'past') show.hasPast = true;
        this.canSkip = false;
        show.reach(cursor.end);
        if (isChange) pacer.change(now());
        if (this.origin === 'live') pacer.arrive({ end: cursor.end, transfer: parts.at(-1)?.transfer ?? 0 }, now());
        if (needsJump) playhead.pending = playhead.time;
        this.steer();
    }

    /** Ends the present request if another quality is due. @type {() => void} */
    adapt() {
        const { cursor } = this;
        const { ladder } = this.show;
        const needsSource = cursor.next !== undefined && ladder.isSoundAlone(ladder.wanted) !== ladder.isSoundAlone(cursor.quality);
        if (this.origin === 'none') return;

        if (needsSource) this.move(this.isRewound ? 'past' : 'live');
        else if (cursor.plan(ladder).quality !== this.quality) this.step.abort();
    }

    /** Applies a new choice of the viewer, who should not wait until a long buffer is used up. @type {() => void} */
    applyChoice() {
        if (this.isRewound && this.show.ladder.wanted !== this.cursor.quality) this.move('past');
        else this.adapt();
    }

    /** Loads anew, at the live edge or at the player's time. The buffer stays until the first part is here. @type {(origin: 'live' | 'past') => void} */
    move(origin) {
        this.cursor = new Cursor();
        this.origin = origin;
        this.playhead.isShifted = origin === 'past';
        this.pacer.restart();
        this.step.abort();
    }

    /** Goes on with the endless response after the past. @type {() => void} */
    join() {
        this.origin = 'live';
        this.newest = Infinity;
        this.pacer.restart();
        if (this.show.isOver || this.playhead.time < this.cursor.end + NEAR_EDGE) return;

        // There is no past at the wanted time.
        this.playhead.isShifted = false;
        this.playhead.pending = 0;
    }

    /** Whether the buffer has the last part of the newest head. @type {() => boolean} */
    isComplete() {
        return (this.cursor.next ?? 0) >= (this.show.current?.end ?? Infinity);
    }

    /** Notes that no more parts come. A viewer who lacks some goes on in the film, so the player must not end. @type {() => void} */
    finish() {
        this.origin = 'none';
        if (this.isComplete() || !this.isRewound) this.buffer.end();
    }

    /** Goes to a time of the stream. @type {(time: number) => void} */
    seek(time) {
        this.playhead.jump(time);
        this.onSeek(time);
    }

    /** @type {(time: number) => void} */
    onSeek(time) {
        const { show, video, playhead } = this;
        if (playhead.pending !== undefined) playhead.pending = time;
        playhead.isShifted = video.controls || show.hasPast !== false;
        const isLoaded = this.cursor.next !== undefined && spans(video.buffered).some(({ start, end }) => start <= time && time <= end);
        if (isLoaded || show.hasPast === false) return;

        if (time > show.edge - NEAR_EDGE && !show.isOver) this.returnToLive();
        else this.move('past');
    }

    /** @type {() => void} */
    returnToLive() {
        const { playhead } = this;
        if (!playhead.isShifted || this.show.isOver) return;

        playhead.isShifted = false;
        if (this.isAtEdge) playhead.jump(this.pacer.target(now()));
        else this.move('live');
    }

    /** @type {() => void} */
    steer() {
        const { show, playhead } = this;
        // A part can arrive before the event of a viewer's jump. The time before the buffer would then be skipped as a gap.
        if (this.video.seeking) playhead.reportSeek((time) => this.onSeek(time));

        if (show.hasPast || this.isRewound) this.buffer.setSeekable(Math.max(show.edge, playhead.time));
        if (!Number.isNaN(this.cursor.end)) playhead.steer(this.isAtEdge);
    }

    /** @type {() => Promise<void>} */
    async runTrials() {
        const { show, signal } = this;
        for (; !signal.aborted; await sleep(LOOK, signal)) {
            const { next } = this.cursor;
            if (this.video.paused || next === undefined || this.origin === 'none' || !show.ladder.isTrialDue(now())) continue;

            await show.tryQualities(this.origin === 'past' ? next : undefined, signal);
            this.adapt();
        }
    }

    /**
     * Follows the channel while no endless response does. Resolves when a viewer who is behind can go on in the film, and rejects
     * when the channel is withheld.
     * @type {() => Promise<true>}
     */
    async watchChannel() {
        const { show, signal } = this;
        while (!(this.isRewound && show.current?.film)) {
            await sleep(show.current?.isEnded ? LOOK : 1000 * POLL, signal);
            signal.throwIfAborted();
            if (this.origin === 'live' || !this.isRewound) continue;

            await show.loader.find(signal).catch((error) => {
                if (NsnError.from(error).isWithheld) throw error;
            });
            if (!show.current?.film) await show.measurePast(signal);
        }
        return true;
    }
}
