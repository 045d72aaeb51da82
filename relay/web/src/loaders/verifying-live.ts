/** The loader of live streams that passes a part on only when a signed head has its hash. */

import { hash } from '../blake3.js';
import { NsnError } from '../error.js';
import { toHex } from './bytes.js';
import { nextHead, type Entry, type Head } from './head.js';
import { LiveLoader, type LivePart, type Offer, type Order } from './live.js';

/** Requests for heads within which a part has to be listed. The first may be from before the part. */
const MAX_REQUESTS = 3;

const idOf = (bytes: Uint8Array): string => toHex(hash(bytes));

function checkId(id: string, entry: Entry | undefined): void {
    if (id !== entry?.id) throw new NsnError('corrupt', 'the relay sent bytes that do not match their id');
}

export class VerifyingLiveLoader extends LiveLoader {
    override check = (bytes: Uint8Array, entry: Entry | undefined): void => {
        checkId(idOf(bytes), entry);
    };

    /** A request for the next head is always under way, so a head arrives beside its part. */
    override async *receive(offer: Offer, order: Order, signal: AbortSignal): AsyncGenerator<LivePart, void> {
        let { head } = offer;
        const ask = (): Promise<Head | undefined> => {
            const answer = nextHead(offer.relay, this.channel, { quality: order.quality, after: head.time }, signal);
            // A failure is reported when the head is needed.
            answer.catch(() => undefined);
            return answer;
        };
        let pending = ask();
        /** Number of the next part. That of the first one follows from its hash, whatever the relay says. */
        let next: number | undefined;

        for await (const part of super.receive(offer, order, signal)) {
            const id = idOf(part.bytes);
            const index = (): number => (next === undefined ? head.parts.findIndex((entry) => entry.id === id) : next - head.first);
            for (let requests = 0; !head.parts[index()] && requests < MAX_REQUESTS; requests++) {
                head = (await pending) ?? head;
                if (head.stream !== offer.head.stream) return;
                pending = ask();
            }
            // The line is so slow that heads no longer list the part.
            if (next !== undefined && next < head.first) return;

            checkId(id, head.parts[index()]);
            const number = head.first + index();
            next = number + 1;
            yield { ...part, number };
        }
    }
}
