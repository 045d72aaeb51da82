/** The element's controls for a live stream. Timeline and menu lie above those of the browser. */

import { LiveControls } from '../playback/live-controls.js';
import type { LivePlayer, Pace } from '../playback/live.js';

/** Milliseconds without the pointer after which timeline and menu fade. */
const IDLE = 3000;

export const BAR_STYLE =
    'div[hidden],video:not([controls])~.bar{display:none!important}' +
    '.bar{position:absolute;inset:auto 0 72px}' +
    '.bar{display:flex;background:#000b;color:#fff;color-scheme:dark;font-size:.85em;font-variant-numeric:tabular-nums;transition:opacity .2s}' +
    '.bar.idle:not(:hover,:has(:focus-visible)){opacity:0;pointer-events:none}' +
    '.bar>*{display:flex;align-items:center;gap:.5em;padding:.2em .5em;white-space:nowrap}' +
    '[part=timeline]{flex:1}[part=quality]{margin-left:auto}' +
    'input,select{min-height:28px;font:inherit}input{flex:1;width:0;accent-color:#ff9a80}' +
    // In a narrow player, the button would cover the message.
    'p:not(:empty):has(+button:not([hidden])){padding-top:2.8em}' +
    'button{position:absolute;top:.5em;right:.5em;padding:.3em .6em;border:0;border-radius:.4em;background:#c4170c;color:#fff;font:inherit}';

function create<K extends keyof HTMLElementTagNameMap>(tag: K, attributes: Record<string, string>, ...children: Node[]): HTMLElementTagNameMap[K] {
    const element = document.createElement(tag);
    for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
    element.append(...children);
    return element;
}

export class Bar {
    /** Leads back to live. */
    readonly button = create('button', { part: 'live', hidden: '' });
    /** Has timeline and menu. */
    readonly row: HTMLElement;
    private readonly controls: LiveControls;
    private touchedAt = performance.now();

    constructor(video: HTMLVideoElement, player: () => LivePlayer | undefined) {
        const slider = create('input', { type: 'range', 'aria-label': 'Time in the stream' });
        const menu = create('select', { 'aria-label': 'Quality' });
        this.controls = new LiveControls({ slider, menu, button: this.button }, player);

        const timeline = create('div', { part: 'timeline', hidden: '' }, slider, create('span', { 'aria-hidden': 'true' }));
        this.row = create('div', { class: 'bar' }, timeline, create('div', { part: 'quality', hidden: '' }, menu));

        for (const type of ['play', 'pause', 'pointermove', 'pointerdown']) {
            for (const target of [video, this.row]) target.addEventListener(type, this.wake);
        }
        video.addEventListener('timeupdate', () => this.row.classList.toggle('idle', !video.paused && performance.now() > this.touchedAt + IDLE));
    }

    show(pace: Pace): void {
        this.controls.show(pace);
    }

    private readonly wake = (): void => {
        this.touchedAt = performance.now();
        this.row.classList.remove('idle');
    };
}
