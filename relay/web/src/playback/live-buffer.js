/**
 * The media source of a live stream. All qualities with pictures share one buffer; sound alone needs another source.
 * @import { LivePart } from '../loaders/live.js'
 */
import { sideOf, typeOf } from '../loaders/fragments.js';
import { append, removeBefore, spans } from './media-source.js';

/** Seconds before the present time that stay in the buffer. It is cut when it has twice as many. */
const KEPT = 20;

/** Seconds by which a cut lies before a keyframe, whose time is only known roughly. */
const CUT_MARGIN = 0.2;

export class LiveBuffer {
    /** @type {SourceBuffer | undefined} */
    buffer;
    /** The quality whose init segment the buffer has, and its media type. @type {number | undefined} */
    quality;
    type = '';
    /** Times of keyframes at which the buffer can be cut. A browser removes all pictures up to the next one. @type {number[]} */
    cuts = [];

    /**
     * @param {MediaSource} source An open one.
     * @param {{ reopen: () => Promise<MediaSource>, onBuffer: (buffer: SourceBuffer) => void }} owner
     */
    constructor(source, owner) {
        this.source = source;
        this.owner = owner;
    }

    /** @returns {boolean} */
    get isSoundAlone() {
        return this.type.startsWith('audio/');
    }

    /** Adds a part, and returns the time at which the buffer ends. @type {(part: LivePart, quality: number) => Promise<number>} */
    async add({ init, bytes }, quality) {
        // Only once for a quality: after an init segment, browsers drop pictures up to the next keyframe.
        const buffer = this.buffer && quality === this.quality ? this.buffer : await this.begin(init, quality);
        await append(buffer, bytes);
        return spans(buffer.buffered).at(-1)?.end ?? NaN;
    }

    /** @type {(init: LivePart['init'], quality: number) => Promise<SourceBuffer>} */
    async begin(init, quality) {
        const type = typeOf(init);
        this.quality = quality;
        if (this.buffer && this.isSoundAlone !== (sideOf(init) === 0)) {
            this.buffer = undefined;
            this.source = await this.owner.reopen();
        }

        if (!this.buffer) {
            this.buffer = this.source.addSourceBuffer(type);
            this.source.duration = Infinity;
            this.owner.onBuffer(this.buffer);
        } else if (type !== this.type && 'changeType' in this.buffer) {
            this.buffer.changeType(type);
        }
        this.type = type;
        await append(this.buffer, init);
        return this.buffer;
    }

    /** Empties it for another time of the stream. @type {() => Promise<void>} */
    async clear() {
        if (!this.buffer) return;

        await removeBefore(this.buffer, Infinity);
        // WebKitGTK drops sound that lies before the first part since the last reset.
        this.buffer.abort();
        this.quality = undefined;
        this.cuts = [];
    }

    /** Notes the time of a keyframe, and removes what was played long before `time`. @type {(key: number, time: number) => Promise<void>} */
    async trim(key, time) {
        if (key > CUT_MARGIN) this.cuts.push(key - CUT_MARGIN);
        if (!this.buffer || (this.cuts[0] ?? time) > time - 2 * KEPT) return;

        const end = Math.max(...this.cuts.filter((cut) => cut < time - KEPT));
        this.cuts = this.cuts.filter((cut) => cut > end);
        await removeBefore(this.buffer, end);
    }

    /** Lets a viewer jump to any time before `end`. @type {(end: number) => void} */
    setSeekable(end) {
        if (this.source.readyState === 'open') this.source.setLiveSeekableRange(0, end);
    }

    /** @type {() => void} */
    end() {
        if (this.buffer && this.source.readyState === 'open') this.source.endOfStream();
    }
}
