/** Reads a topic across lost connections and restarts of the node. */

import type { MessagePage, TopicMessage } from '../generated/methods.js';
import { type Connection, FAILED, GossipError, INVALID_PARAMS, isTemporary, retryPause } from './connection.js';
import { fromHex, hash, toBytes, toHex, verify } from './proof.js';

/** Number of messages that are remembered to drop repeats: five minutes of a bound node at its full rate. */
const MAX_SEEN = 100_000;

/** Options of `follow`. */
export interface FollowOptions {
    /** The beginning of the wanted messages. */
    prefix?: string | Uint8Array;
    /** Whether to yield also what this node publishes in its own name. Its users' messages come anyway. */
    own?: boolean;
    /** The `position` of the last item that an earlier run has handled. */
    after?: string;
}

/** A message. */
export interface Message {
    gap: false;
    /** The same at all nodes. */
    id: string;
    /** What the application has sent, with its prefix. */
    bytes: Uint8Array;
    /** The same as UTF-8. Invalid bytes are replaced. */
    text: string;
    /** The account that has signed it as a user, which this client has verified; otherwise null. */
    sender: string | null;
    /** The PeerId of the node that has published it. */
    author: string;
    /** The account that this node is bound to; null if it is unbound. */
    account: string | null;
    /** When its sender, or else its author, has signed it, in milliseconds since the Unix epoch. */
    createdMs: number;
    position: string;
}

/** A place where messages may be missing. */
export interface Gap {
    gap: true;
    position: string;
}

/** Keeps a byte order mark, which is a part of the text. */
const decoder = new TextDecoder('utf-8', { ignoreBOM: true });

function describe(raw: TopicMessage, genesis: string, topic: string): Message {
    const { author, account, position } = raw;
    const payload = fromHex(raw.payload);
    // Null says that the chain has no such account, or has graylisted it. Version 0.4.0 lacks the field.
    const signed = raw.sender === null ? undefined : verify(payload, genesis, topic, raw.created_ms);

    const bytes = signed?.body ?? payload;
    const id = signed?.id ?? toHex(hash(toBytes(`${author} ${topic} ${String(raw.created_ms)} `), payload));
    const createdMs = signed?.createdMs ?? raw.created_ms;
    return { gap: false, id, bytes, text: decoder.decode(bytes), sender: signed?.sender ?? null, author, account, createdMs, position };
}

/** The state of one reader. */
class Reader {
    /** The place from which to go on. */
    after: string | undefined;
    readonly #topic: string;
    readonly #seen = new Set<string>();
    /** Whether the last item was a gap. */
    #isInGap = false;

    constructor(topic: string, after: string | undefined) {
        this.#topic = topic;
        this.after = after;
    }

    *gap(position: string): Generator<Gap> {
        if (!this.#isInGap) yield { gap: true, position };
        this.#isInGap = true;
    }

    *take(raw: TopicMessage, genesis: string): Generator<Message | Gap> {
        // An item without an author is only a gap. Otherwise the gap lies before the message.
        const hasMessage = raw.author !== '';
        if (raw.gap) yield* this.gap(hasMessage ? (this.after ?? '') : raw.position);
        this.after = raw.position;
        if (!hasMessage) return;

        const message = describe(raw, genesis, this.#topic);
        if (this.#seen.has(message.id)) return;
        this.#seen.add(message.id);
        if (this.#seen.size > MAX_SEEN) this.#seen.delete(this.#seen.values().next().value ?? '');
        this.#isInGap = false;
        yield message;
    }
}

export async function* follow(connection: Connection, topic: string, options: FollowOptions): AsyncGenerator<Message | Gap, void> {
    const filter = { prefix: toHex(toBytes(options.prefix ?? '')), own: options.own ?? false };
    const reader = new Reader(topic, options.after === '' ? undefined : options.after);
    /** Version 0.4.0 refuses this option. */
    let gapOption: { gaps?: true } = { gaps: true };

    /** Reads until a page is empty. */
    async function* readPages(genesis: string): AsyncGenerator<Message | Gap, void> {
        let page: MessagePage;
        do {
            page = await connection.call<MessagePage>('p2p_v1_messages', [topic, { ...filter, after: reader.after }]);
            for (const raw of page.messages) yield* reader.take(raw, genesis);
            if (page.gap && !page.messages.some(({ gap }) => gap)) yield* reader.gap(page.next);
            reader.after = page.next;
        } while (page.messages.length > 0);
    }

    /** Whether the node has refused the last subscription, since a connection can have only six. */
    let isRefused = false;

    async function* read(): AsyncGenerator<Message | Gap, void> {
        await connection.opened();
        const genesis = await connection.genesis();
        // A subscription would begin with the next message, and tell no position before that. A page also shows a gap
        // at version 0.4.0 at once.
        if (reader.after === undefined || !gapOption.gaps || isRefused) yield* readPages(genesis);
        const params = [topic, { ...filter, ...gapOption, after: reader.after }];
        for await (const raw of connection.subscribe<TopicMessage>(params)) yield* reader.take(raw, genesis);
    }

    while (!connection.isClosed()) {
        try {
            yield* read();
        } catch (error) {
            const code = error instanceof GossipError ? error.code : undefined;
            isRefused = code === FAILED;
            if (code === INVALID_PARAMS && gapOption.gaps) gapOption = {};
            else if (connection.isClosed() || isRefused || (error instanceof GossipError && isTemporary(error))) await connection.pause(retryPause());
            else throw error;
        }
    }
}
