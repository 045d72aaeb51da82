/**
 * Why a relay did not deliver: the codes of the shard protocol (docs/protocol.md), and `unreachable` if there was no answer.
 * @typedef {'not_found' | 'bad_request' | 'too_large' | 'range' | 'busy' | 'limited' | 'upstream_failed' | 'corrupt'
 *     | 'shutting_down' | 'internal' | 'unreachable'} Code
 */

/** An error with a code that programs can act on. */
export class NsnError extends Error {
    /** @override */
    name = 'NsnError';
    /** Whether the relay has answered with status 451. */
    isWithheld = false;

    /**
     * @param {Code} code
     * @param {string} message
     * @param {number} [retryAfter] Seconds after which another attempt may succeed, if the relay named them.
     */
    constructor(code, message, retryAfter) {
        super(message);
        /** @readonly */
        this.code = code;
        /** @readonly */
        this.retryAfter = retryAfter;
    }

    /**
     * Gives an error of the browser, such as a failed `fetch`, a code.
     * @param {unknown} error
     * @param {Code} [code]
     * @returns {NsnError}
     */
    static from(error, code = 'unreachable') {
        if (error instanceof NsnError) return error;
        return new NsnError(code, error instanceof Error ? error.message : String(error));
    }
}
