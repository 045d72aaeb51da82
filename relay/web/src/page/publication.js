/** Shows how far the upload worker is with a film. */
import { create, sentence, setText } from './dom.js';
import { percent } from './progress.js';

/**
 * @import { Link, Overview } from './invitation.js'
 * @typedef {{ state: string, label: string, message: string, progress?: number }} Status `progress` is in percent.
 */

/** How the worker's message about a film begins that it has registered as it was uploaded. */
const NOT_CONVERTED = 'The film could not be converted';

const STAGES = { converting: 'Converting', registering: 'Registering', copying: 'Copying to storage nodes' };

/**
 * The status of a link; none if the upload worker does not handle it.
 * @type {(link: Link, overview: Pick<Overview, 'worker' | 'activity'>) => Status | undefined}
 */
export function statusOf({ name, title, key, publication }, { worker, activity }) {
    if (!publication) return undefined;
    const { state, copies } = publication;
    const message = sentence(publication.message);

    if (state === 'done') {
        const label = copies > 0 ? `Copied to ${copies} storage node${copies === 1 ? '' : 's'}` : 'Registered for copies on storage nodes';
        if (message.startsWith(NOT_CONVERTED)) return { state: 'unconverted', label: `Not converted. ${label}`, message };

        return { state, label, message };
    }
    if (worker?.is_running && activity?.link === name) {
        const { stage } = activity;
        // The worker reports this stage also for a film that it only fetches and packs.
        const isConverted = worker.converts && title !== '' && !key;
        if (stage === 'converting' && !isConverted) return { state: stage, label: 'Preparing the film', message };

        return { state: stage, label: STAGES[stage], message, ...(stage !== 'registering' && { progress: activity.percent }) };
    }
    if (state === 'failed') return { state, label: 'Not copied to storage nodes', message };
    if (worker?.is_running) return { state, label: 'Waiting for the upload worker', message };

    const advice = "The link works, but the film is not finished until this site's operator starts the worker.";
    return { state: 'stopped', label: 'The upload worker is not running', message: `${advice} ${message}`.trim() };
}

/**
 * Fills an element, and returns the function that updates it in place.
 * @param {HTMLElement} element
 * @param {boolean} isAnnounced Whether screen readers say each stage and message. They never announce the percentage.
 * @returns {(status: Status | undefined) => void}
 */
export function statusView(element, isAnnounced) {
    const label = create('strong');
    const number = create('span');
    const bar = create('progress', { max: 100, ariaHidden: 'true' });
    const message = create('small');
    if (isAnnounced) label.role = message.role = 'status';
    element.append(label, ' ', number, bar, message);

    return (status) => {
        element.hidden = !status;
        element.dataset.state = status?.state ?? '';
        if (!status) return;

        setText(label, status.label);
        setText(message, status.message);
        setText(number, status.progress === undefined ? '' : percent(status.progress, 100));
        bar.hidden = status.progress === undefined;
        bar.value = status.progress ?? 0;
    };
}
