/**
 * The controls of a live stream, for the node's pages and for `<nsn-video>`. Browsers have no timeline for a video without an end.
 * @import { LivePlayer, Pace } from './live.js'
 *
 * @typedef {object} Fields The slider and the menu each have a parent that is hidden with them.
 * @property {HTMLInputElement} slider The time in the show. The element after it has the same as text.
 * @property {HTMLSelectElement} menu The quality.
 * @property {HTMLButtonElement} button Leads back to live.
 */

/** Seconds that an arrow key skips. A shorter step back would count as live. */
const SKIP = 5;

/** @type {Record<string, number>} */
const STEPS = { ArrowLeft: -SKIP, ArrowDown: -SKIP, ArrowRight: SKIP, ArrowUp: SKIP };

/** Whole seconds as `1:05` or `1:02:05`. @type {(seconds: number) => string} */
function clock(seconds) {
    const hours = Math.floor(seconds / 3600);
    const rest = new Date(1000 * seconds).toISOString().slice(14, 19);
    return hours > 0 ? `${hours}:${rest}` : rest.replace(/^0/, '');
}

export class LiveControls {
    /** Whether the viewer holds the slider. */
    isDragging = false;
    /** What the menu shows. */
    menuState = '';

    /** @param {Fields} fields @param {() => LivePlayer | undefined} player */
    constructor(fields, player) {
        const { slider, menu, button } = fields;
        this.fields = fields;

        const seek = () => {
            this.isDragging = false;
            if (slider.value === slider.max && !player()?.show?.isOver) player()?.returnToLive();
            else player()?.feed?.seek(slider.valueAsNumber);
        };
        slider.addEventListener('change', seek);
        slider.addEventListener('input', () => {
            this.isDragging = true;
            this.showTime();
        });
        slider.addEventListener('keydown', (event) => {
            const step = STEPS[event.key];
            if (!step || event.altKey) return;
            event.preventDefault();
            slider.valueAsNumber += step;
            seek();
        });
        // No `change` follows if the slider is released where it was.
        for (const type of ['pointerup', 'blur']) slider.addEventListener(type, () => setTimeout(() => (this.isDragging = false)));

        menu.addEventListener('change', () => player()?.choose(menu.value));
        button.addEventListener('click', () => player()?.returnToLive());
    }

    /** @type {(pace: Pace) => void} */
    show({ behind, time, length, qualities, choice }) {
        const { slider, button } = this.fields;
        button.hidden = behind === 0;
        button.textContent = behind === 0 ? '' : `Back to live (${behind < 60 ? `${behind} s` : clock(behind)} behind)`;

        slider.parentElement?.toggleAttribute('hidden', length === 0);
        if (!this.isDragging) Object.assign(slider, { max: length, value: time });
        this.showTime();
        this.showQualities(qualities, choice);
    }

    /** @type {() => void} */
    showTime() {
        const { slider } = this.fields;
        const times = [slider.valueAsNumber, Number(slider.max)].map(clock);
        slider.setAttribute('aria-valuetext', slider.value === slider.max ? 'Live' : times.join(' of '));
        slider.nextElementSibling?.replaceChildren(slider.parentElement?.hidden ? '' : times.join(' / '));
    }

    /** @type {(names: string[], choice: string) => void} */
    showQualities(names, choice) {
        const { menu } = this.fields;
        // Any change would disturb an open menu.
        const state = [choice, ...names].join();
        if (state === this.menuState) return;
        this.menuState = state;

        const options = names.map((name) => new Option(name === 'sound' ? 'Sound only' : `${name}p`, name));
        menu.replaceChildren(...(names.length > 0 ? [new Option('Automatic', ''), ...options] : []));
        menu.selectedIndex = names.indexOf(choice) + 1;
        menu.parentElement?.toggleAttribute('hidden', names.length === 0);
    }
}
