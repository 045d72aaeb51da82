/** Tells an uploader what viewers will get of a file, before it is sent. No I/O. */
import { describe } from '../upload/check.js';

/**
 * @import { Obstacles } from '../upload/check.js'
 * @import { Facts } from '../upload/examine.js'
 * @typedef {{ isPrivate: boolean, hasConverter: boolean, hasSubtitles: boolean }} Plan What is to be done with a file.
 * @typedef {object} Advice
 * @property {string[]} warnings
 * @property {string[]} notes
 * @property {string[]} covered The beginnings of the node's sentences that would only repeat this advice.
 */

/** Bit/s above which many connections cannot play a film without pauses. */
const HIGH_BIT_RATE = 12e6;

/** The beginnings of a node's sentences about subtitles that it could not add, and about the parts that a film file lost. */
const SUBTITLES_DROPPED = 'The film has no subtitles';
const PARTS_DROPPED = 'The file had subtitles, a poster or qualities';

/** @type {(facts: Facts, plan: Plan) => Advice} */
export function advise(facts, { isPrivate, hasConverter, hasSubtitles }) {
    const { type, obstacles, parts } = facts;
    const findings = describe(obstacles);
    const isFinished = hasQualities(parts) && findings.length === 0 && !hasSubtitles;
    const isConverted = hasConverter && !isPrivate && !isFinished && type.startsWith('video/') && !obstacles.isDamaged;
    const dropsSubtitles = hasSubtitles && (isPrivate || !facts.takesSubtitles);

    const warnings = isConverted ? [] : playbackWarnings(facts);
    const covered = [...findings.flatMap(sentencesOf), ...(dropsSubtitles ? [SUBTITLES_DROPPED] : [])];
    const notes = [];
    if (hasConverter && isPrivate && warnings.length > 0) notes.push('A private film is never converted, since this site cannot read it.');

    if (isConverted) {
        const meanwhile = `Until then, viewers get the file as it is${dropsSubtitles ? ', without subtitles' : ''}.`;
        notes.push(`The film will be converted, so that it plays in all browsers and on slow connections. ${meanwhile}`);
    } else if (dropsSubtitles) {
        const reason = isPrivate ? 'this page cannot add them to a private film.' : 'this kind of file cannot take them. MP4 can.';
        warnings.push(`Viewers will get no subtitles, since ${reason}`);
    }

    const isPublicFilmFile = parts.length > 0 && !isPrivate;
    if (isPublicFilmFile && hasSubtitles) {
        warnings.push('The file contains its own qualities, subtitles or poster. It loses them if you add or keep other subtitles.');
        covered.push(PARTS_DROPPED);
    } else if (isPublicFilmFile) {
        notes.push('The file keeps the qualities, subtitles and poster that it contains.');
    }
    return { warnings, notes, covered };
}

/** @type {(parts: string[]) => boolean} */
const hasQualities = (parts) => parts.filter((name) => /^quality\.\d+\.m3u8$/.test(name)).length > 1;

/** @type {(facts: Facts) => string[]} */
function playbackWarnings({ type, obstacles, bitRate, lacksDuration, parts }) {
    const warnings = describe(obstacles).map((finding) => `${consequenceOf(obstacles)} ${finding}`.trim());
    if (warnings.length === 0 && !/^(video|audio|image)\/|ogg/.test(type)) warnings.push('This file does not look like a film. Viewers will only be able to download it.');
    if (lacksDuration) warnings.push('The file does not state its length. Viewers will see a wrong length or none, and may be unable to skip ahead.');

    if (bitRate > HIGH_BIT_RATE && !hasQualities(parts)) {
        warnings.push(`The film needs ${Math.round(bitRate / 1e6)} Mbit/s, and will keep pausing on slower connections. Export it in a lower quality if you can.`);
    }
    return warnings;
}

/** @type {(obstacles: Obstacles) => string} */
function consequenceOf({ video, audio, container }) {
    if (video) return `Some viewers will get no picture${audio ? ' and no sound' : ''}.`;
    if (audio) return 'Some viewers will get no sound.';
    if (container === 'QuickTime') return 'Most viewers will be able to watch the film.';
    return container ? `${container === 'Matroska' ? 'Some' : 'Most'} viewers will only be able to download the film.` : '';
}

/** @type {(text: string) => string[]} */
const sentencesOf = (text) => text.match(/\S.*?(\.(?=\s)|$)/gs) ?? [];

/**
 * A message without the sentences that earlier advice has covered.
 * @type {(message: string, covered: string[]) => string}
 */
export const withoutCovered = (message, covered) =>
    sentencesOf(message).filter((sentence) => !covered.some((beginning) => sentence.startsWith(beginning))).join(' ');
