/** What the pages with a secret in their fragment share. */

/** The address of the site, with a slash at the end. */
export const ROOT = new URL('../../', import.meta.url).href;

/** @type {(id: string) => HTMLElement} */
export const part = (id) => /** @type {HTMLElement} */ (document.getElementById(id));

/** @type {(id: string) => HTMLInputElement} */
export const field = (id) => /** @type {HTMLInputElement} */ (part(id));

/** @type {<K extends keyof HTMLElementTagNameMap>(tag: K, properties?: Partial<HTMLElementTagNameMap[K]>) => HTMLElementTagNameMap[K]} */
export const create = (tag, properties) => Object.assign(document.createElement(tag), properties);

/**
 * Sets the text of an element unless it has that text. A screen reader would say it again, and a selection would be lost.
 * @type {(element: HTMLElement, text: string) => void}
 */
export function setText(element, text) {
    if (element.textContent !== text) element.textContent = text;
}

/** @type {(text: string) => string} */
export const sentence = (text) => text && `${text.charAt(0).toUpperCase()}${text.slice(1).replace(/\.$/, '')}.`;

/**
 * Keeps the link to the content from replacing the fragment, and starts anew when a person replaces it.
 * @param {() => HTMLElement} content
 */
export function keepFragment(content) {
    document.querySelector('.skip')?.addEventListener('click', (event) => {
        event.preventDefault();
        content().focus();
    });
    addEventListener('hashchange', () => location.reload());
}

/** @type {<T>(name: string, fallback: T) => T} What this browser has remembered. */
export function recall(name, fallback) {
    try {
        return JSON.parse(localStorage.getItem(name) ?? '');
    } catch {
        return fallback;
    }
}

/** @type {(name: string, value: unknown) => void} */
export function remember(name, value) {
    try {
        localStorage.setItem(name, JSON.stringify(value));
    } catch {
        // Without storage, an upload begins anew after a reload.
    }
}
