export { createClient, type Client, type FetchOptions } from './client.js';
export { NsnVideo } from './element/element.js';
export type { VerifiedDetail } from './element/notices.js';
export { NsnError, type Code } from './error.js';
export type { ErrorDetail, RelayDetail } from './messages.js';
export type { Options } from './relays/directory.js';
