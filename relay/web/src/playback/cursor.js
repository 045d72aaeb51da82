/**
 * How far a live stream is loaded, and at which part it can change its quality. It has no clock and no I/O.
 * @import { Ladder } from './ladder.js'
 */

export class Cursor {
    /** Number of the next part; unset before the first. @type {number | undefined} */
    next;
    /** Quality of the last part, and the time at which it ends. */
    quality = 0;
    end = NaN;
    /** Number of the last key part, and of the next one if keyframes keep their distance. */
    lastKey = NaN;
    nextKey = NaN;
    /** The time at which the last key part begins, or an earlier one. */
    keyTime = 0;

    /** Notes a part in the buffer. @type {(part: { number: number, quality: number, isKey: boolean, end: number }) => void} */
    advance({ number, quality, isKey, end }) {
        const start = this.end;
        this.next = number + 1;
        this.quality = quality;
        this.end = end;
        if (!isKey || number === this.lastKey) return;

        this.nextKey = 2 * number - this.lastKey;
        this.lastKey = number;
        this.keyTime = start || this.keyTime;
    }

    /**
     * What to load now. A change waits for the next key part, unless the present quality is missing, or too large for the line
     * and its parts until then have more bytes than those of the other quality since the last key part.
     * @type {(ladder: Ladder) => { quality: number, from: number | undefined }}
     */
    plan(ladder) {
        const { next, quality, lastKey, nextKey } = this;
        const { wanted } = ladder;
        if (next === undefined || wanted === quality || next === nextKey) return { quality: wanted, from: next };

        const isRestSmaller = next < nextKey && (nextKey - next) * ladder.bitRate(quality) <= (nextKey - lastKey) * ladder.bitRate(wanted);
        const canWait = ladder.has(quality) && (!this.isTooLarge(ladder) || isRestSmaller);
        return canWait ? { quality, from: next } : { quality: wanted, from: Number.isNaN(lastKey) ? next : lastKey };
    }

    /**
     * Whether a part that has arrived fits the plan. If it does not, its keyframe was not as expected, and there is a new plan.
     * @type {(part: { number: number, quality: number, isKey: boolean }, ladder: Ladder) => boolean}
     */
    confirm({ number, quality, isKey }, ladder) {
        if (number !== this.next || isKey === (number === this.nextKey)) return true;

        const isChange = quality !== this.quality;
        this.nextKey = isKey ? number : NaN;
        // A part that a slow line has carried is too dear to load again.
        return isKey ? isChange || ladder.wanted === quality || this.isTooLarge(ladder) : !isChange;
    }

    /** Whether the present quality is left because the line does not carry it. @type {(ladder: Ladder) => boolean} */
    isTooLarge(ladder) {
        return this.quality < Math.min(ladder.limit, ladder.wanted);
    }
}
