/**
 * The check before publishing. A node makes it for what it can read and change, but the bytes of a registered or private
 * film are fixed before a node gets them. Both follow the table in `scripts/media/cases.json`.
 */
import { patched } from './bytes.js';
import { check } from './check.js';
import { locationPatches } from './location.js';

export { read } from './bytes.js';

/** @import { Bytes } from './tus.js' */

const REMOVED = 'The location where the film was made is removed.';
const KEPT = 'The film contains the location where it was made, which every viewer can read.';

/**
 * Returns the bytes to publish, and sentences for the publisher.
 * @type {(file: Bytes, removesLocation: boolean) => Promise<{ bytes: Bytes, findings: string[] }>}
 */
export async function inspect(file, removesLocation) {
    const findings = await check(file);
    const patches = await locationPatches(file);
    if (patches.length === 0) return { bytes: file, findings };

    return removesLocation ? { bytes: patched(file, patches), findings: [...findings, REMOVED] } : { bytes: file, findings: [...findings, KEPT] };
}
