/** What the element needs for private films. It is a file of its own, which other pages never load. */

export { DecryptingLoader } from './loaders/decrypting.js';
export { decrypt } from './private/decrypt.js';
