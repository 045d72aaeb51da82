/** What the element tells its viewer in words, and its page in events. */

import type { Code, NsnError } from '../error.js';
import type { ErrorDetail, RelayDetail } from '../messages.js';

/** What viewers read if a film does not arrive. */
const REASONS: Partial<Record<Code, string>> = {
    not_found: 'This film is not online.',
    upstream_failed: 'This film cannot be reached. It may not be online any more.',
    unreachable: 'No relay answers. Check your connection.',
    corrupt: 'The relays deliver damaged data.',
    busy: 'The relays are busy. Try again in a minute.',
    limited: 'The relays are busy. Try again in a minute.',
};

/** Whether the page verifies what it shows. */
export interface VerifiedDetail {
    readonly id: string;
    /** False without a service worker: then only the relay has verified the bytes. */
    readonly verified: boolean;
    /** Why the page does not verify. */
    readonly reason?: string | undefined;
}

export class Notices {
    /** Says why the film does not play. */
    readonly message = document.createElement('p');
    verified: boolean | undefined;
    /** Whether the message is that of an error. */
    hasFailed = false;
    /** The relay that delivers. */
    private relay: string | undefined;

    constructor(private readonly target: EventTarget) {
        this.message.setAttribute('role', 'alert');
        this.message.setAttribute('part', 'message');
        this.reset();
    }

    reset(): void {
        this.verified = undefined;
        this.relay = undefined;
        this.say('');
    }

    say(text: string): void {
        this.hasFailed = false;
        // Screen readers announce each change.
        if (this.message.textContent !== text) this.message.textContent = text;
    }

    /** Says why nothing plays, unless that was done. */
    fail(id: string, { code, message: reason }: NsnError): void {
        if (this.hasFailed) return;
        this.say(REASONS[code] ?? `This cannot be played: ${reason}.`);
        this.hasFailed = true;
        this.notify('nsn-error', { id, code, reason });
    }

    setVerified(detail: VerifiedDetail): void {
        this.verified = detail.verified;
        this.notify('nsn-verified', detail);
    }

    setRelay(detail: RelayDetail): void {
        if (detail.relay === this.relay) return;
        this.relay = detail.relay;
        this.notify('nsn-relay', detail);
    }

    notify(type: string, detail: VerifiedDetail | RelayDetail | ErrorDetail): void {
        this.target.dispatchEvent(new CustomEvent(type, { detail }));
    }
}
