/** A client for gossip, for browsers and Node.js. It connects again by itself, and loses no message in silence. */

import { Connection, GossipError, isTemporary, METHOD_NOT_FOUND } from './connection.js';
import { follow, type FollowOptions, type Gap, type Message } from './follow.js';
import { type Permission, permit, sign, type SignInOptions, toBytes, toHex } from './proof.js';

export { GossipError };
export type { FollowOptions, Gap, Message, SignInOptions };

/** Time for which a message is tried before its call fails, in milliseconds. */
const PATIENCE_MS = 60_000;

/** Options of {@link Client.publish}. */
export interface PublishOptions {
    /** Whether it suffices that the message gets into the node's log, if the node has no peer. */
    allowNoPeers?: boolean;
}

/** An account that sends through a public node. */
export interface User {
    /** Its address, as readers get it in `sender`. */
    readonly address: string;
    /** Sends a message that begins with the permitted prefix, and returns its id. Waits for a limit up to a minute. */
    send(topic: string, message: string | Uint8Array): Promise<string>;
}

/** A connection to one node. */
export interface Client {
    /** Yields the messages of the last two minutes, and then each new one. Each comes once. */
    follow(topic: string, options?: FollowOptions): AsyncGenerator<Message | Gap, void>;
    /** Sends a message in the node's name, which needs unsafe methods. Waits for a limit up to a minute. */
    publish(topic: string, message: string | Uint8Array, options?: PublishOptions): Promise<void>;
    /** Has an account sign once that this client may send in its name, for twelve hours. */
    signIn(options: SignInOptions): Promise<User>;
    /** Ends the connection, all iterators and all calls. */
    close(): void;
}

/** Connects to the WebSocket of a node, such as `wss://node.example`. */
export function connect(url: string): Client {
    const connection = new Connection(url);
    return {
        follow: (topic, options = {}) => follow(connection, topic, options),
        publish: (topic, message, options = {}) => publish(connection, topic, toBytes(message), options),
        async signIn(options) {
            const genesis = await retry(connection, isTemporary, () => connection.genesis());
            return new SignedInUser(connection, await permit(genesis, options));
        },
        close() {
            connection.close();
        },
    };
}

/** Repeats an attempt while it fails with a `repeatable` error, until the patience ends. */
async function retry<T>(connection: Connection, repeatable: (error: GossipError) => boolean, attempt: () => Promise<T>): Promise<T> {
    const deadline = performance.now() + PATIENCE_MS;
    for (;;) {
        try {
            await connection.opened(deadline - performance.now());
            return await attempt();
        } catch (error) {
            if (!(error instanceof GossipError) || !repeatable(error)) throw error;

            const wait = error.retryAfterMs ?? 0;
            if (performance.now() + wait >= deadline) throw error;
            await connection.pause(wait);
        }
    }
}

const isLost = (error: unknown) => error instanceof GossipError && error.reason === 'connection_lost';
const doubt = () => new GossipError('the connection was lost, so the message may or may not have been sent', { reason: 'connection_lost' });

async function publish(connection: Connection, topic: string, bytes: Uint8Array, options: PublishOptions): Promise<void> {
    const params = [topic, toHex(bytes), { allow_no_peers: options.allowNoPeers ?? false }];
    // After a lost connection the node may have sent it, and would send it again as a new message.
    const attempt = () =>
        connection.call('p2p_v1_publish', params).catch((error: unknown) => {
            throw isLost(error) ? doubt() : error;
        });
    await retry(connection, isTemporary, attempt);
}

class SignedInUser implements User {
    readonly address: string;
    readonly #connection: Connection;
    readonly #permission: Permission;
    /** What the node's clock shows more than this device's, in milliseconds. */
    #offsetMs = 0;
    #lastCreatedMs = 0;

    constructor(connection: Connection, permission: Permission) {
        this.address = permission.address;
        this.#connection = connection;
        this.#permission = permission;
    }

    async send(topic: string, message: string | Uint8Array): Promise<string> {
        const body = toBytes(message);
        /** A payload that the node may have sent. Only that may be repeated, since a new one would have another id. */
        let doubtful: string | undefined;

        const attempt = async () => {
            const payload = doubtful ?? toHex(sign(this.#permission, topic, body, this.#nextTime()));
            try {
                return await this.#connection.call<string>('p2p_v1_submit', [topic, payload]);
            } catch (error) {
                if (isLost(error)) doubtful = payload;
                if (error instanceof GossipError && error.nodeTimeMs !== undefined) this.#setClock(error.nodeTimeMs);
                throw error;
            }
        };
        const repeatable = (error: GossipError) => isTemporary(error) || (error.reason === 'wrong_time' && !doubtful);

        try {
            return await retry(this.#connection, repeatable, attempt);
        } catch (error) {
            if (doubtful) throw doubt();
            if (!(error instanceof GossipError) || error.code !== METHOD_NOT_FOUND) throw error;
            throw new GossipError('this node takes no messages of users: it needs version 0.5.0', { reason: 'not_allowed' }, error.code);
        }
    }

    #setClock(nodeTimeMs: number): void {
        this.#offsetMs = nodeTimeMs - Date.now();
        // The earlier times were refused, if they are that far ahead.
        if (this.#lastCreatedMs > nodeTimeMs) this.#lastCreatedMs = nodeTimeMs;
    }

    /** A time that no other message has, so that equal texts get different ids. */
    #nextTime(): number {
        this.#lastCreatedMs = Math.max(this.#lastCreatedMs + 1, Date.now() + this.#offsetMs);
        return this.#lastCreatedMs;
    }
}
