/** JSON-RPC over a WebSocket that is opened again whenever it is needed. */

/** Codes of the node's errors. */
export const METHOD_NOT_FOUND = -32601;
export const INVALID_PARAMS = -32602;
const SERVICE_DOWN = -33001;
export const FAILED = -33002;

/** Time between attempts if the node names none, in milliseconds. Up to as much is added, so that clients spread. */
const RETRY_MS = 500;

/** Interval of the calls that test a connection, and the time without any answer after which it is dead. */
const PING_MS = 15_000;
const SILENCE_MS = 60_000;

/** Time for a handshake, in milliseconds. */
const OPEN_MS = 10_000;

/** Characters of JSON that wait for a slow reader. Further messages stay in the node's log. */
const MAX_UNREAD = 4 << 20;

interface ErrorData {
    reason?: string;
    retry_after_ms?: number;
    now_ms?: number;
}

/** A refusal of the node, or a failure of the connection. */
export class GossipError extends Error {
    override readonly name = 'GossipError';
    /** The code of JSON-RPC, if the node has answered. */
    readonly code: number | undefined;
    /** The cause of a user's refusal, or `not_connected`, `connection_lost` or `closed`. */
    readonly reason: string | undefined;
    /** Time after which the same call can succeed, in milliseconds. */
    readonly retryAfterMs: number | undefined;
    /** What the node's clock has shown, after a refusal for a wrong time. */
    readonly nodeTimeMs: number | undefined;

    constructor(message: string, data: ErrorData = {}, code?: number) {
        super(message);
        this.code = code;
        this.reason = data.reason;
        this.retryAfterMs = data.retry_after_ms ?? (code === SERVICE_DOWN ? RETRY_MS : undefined);
        this.nodeTimeMs = data.now_ms;
    }
}

/** Whether the same call can succeed later. */
export const isTemporary = (error: GossipError): boolean => error.retryAfterMs !== undefined;

export const retryPause = (): number => RETRY_MS * (1 + Math.random());

const closedError = () => new GossipError('the client was closed', { reason: 'closed' });
const lostError = () => new GossipError('the connection was lost', { reason: 'connection_lost', retry_after_ms: retryPause() });

/** A response or a notification. */
interface Incoming {
    id?: number | null;
    result?: unknown;
    error?: { code: number; message: string; data?: ErrorData | string | null };
    params?: { subscription: string; result: unknown };
}

interface Call {
    /** Characters of its request. */
    length: number;
    resolve(result: unknown): void;
    reject(error: GossipError): void;
}

/** The notifications of a subscription that wait for their reader. */
class Inbox {
    readonly #items: { value: unknown; length: number }[] = [];
    #length = 0;
    #hasEnded = false;
    #wake: (() => void) | undefined;

    push(value: unknown, length: number): void {
        this.#hasEnded ||= this.#length > MAX_UNREAD;
        if (this.#hasEnded) return;
        this.#items.push({ value, length });
        this.#length += length;
        this.#wake?.();
    }

    end(): void {
        this.#hasEnded = true;
        this.#wake?.();
    }

    async *read(): AsyncGenerator<unknown, void> {
        for (;;) {
            const item = this.#items.shift();
            if (item) {
                this.#length -= item.length;
                yield item.value;
            } else if (this.#hasEnded) {
                return;
            } else {
                await new Promise<void>((resolve) => (this.#wake = resolve));
            }
        }
    }
}

/** One WebSocket, with its calls and subscriptions. */
class Session {
    /** Whether the handshake has succeeded. */
    readonly opened: Promise<boolean>;
    hasEnded = false;
    readonly #socket: WebSocket;
    readonly #calls = new Map<number, Call>();
    readonly #inboxes = new Map<string, Inbox>();
    readonly #timer: ReturnType<typeof setInterval>;
    #lastId = 0;
    #heardAt = performance.now();
    #settle: (isOpen: boolean) => void = () => undefined;

    constructor(socket: WebSocket) {
        this.#socket = socket;
        this.opened = new Promise((resolve) => (this.#settle = resolve));
        const end = this.end.bind(this);
        const handshake = setTimeout(end, OPEN_MS);
        void this.opened.then(clearTimeout.bind(undefined, handshake));

        socket.onopen = () => {
            this.#settle(true);
        };
        socket.onclose = end;
        socket.onerror = end;
        socket.onmessage = ({ data }: MessageEvent<string>) => {
            this.#receive(data);
        };
        // A browser does not notice a connection that a sleep or a change of networks has broken.
        this.#timer = setInterval(() => {
            if (performance.now() - this.#heardAt > SILENCE_MS) end();
            else this.call('system_name', []).catch(() => undefined);
        }, PING_MS);
    }

    end(): void {
        if (this.hasEnded) return;
        this.hasEnded = true;
        clearInterval(this.#timer);
        this.#settle(false);
        this.#socket.close();
        for (const call of this.#calls.values()) call.reject(lostError());
        for (const inbox of this.#inboxes.values()) inbox.end();
    }

    /** `onResult` runs before the next message is read. */
    call(method: string, params: unknown[], onResult?: (result: unknown) => void): Promise<unknown> {
        return new Promise((resolve, reject) => {
            if (this.hasEnded) throw lostError();
            const id = ++this.#lastId;
            const succeed = (result: unknown) => {
                onResult?.(result);
                resolve(result);
            };
            const request = JSON.stringify({ jsonrpc: '2.0', id, method, params });
            this.#calls.set(id, { length: request.length, resolve: succeed, reject });
            this.#socket.send(request);
        });
    }

    async *subscribe(params: unknown[]): AsyncGenerator<unknown, void> {
        const inbox = new Inbox();
        const id = await this.call('p2p_v1_subscribe', params, (id) => this.#inboxes.set(String(id), inbox));
        try {
            yield* inbox.read();
        } finally {
            this.#inboxes.delete(String(id));
            this.call('p2p_v1_unsubscribe', [id]).catch(() => undefined);
        }
    }

    #receive(text: string): void {
        this.#heardAt = performance.now();
        let incoming: Incoming;
        try {
            incoming = JSON.parse(text) as Incoming;
        } catch {
            this.end();
            return;
        }

        const { result, error, params } = incoming;
        if (params) this.#inboxes.get(params.subscription)?.push(params.result, text.length);
        // The node does not read the id of a request that is too long.
        const longest = () => [...this.#calls].sort(([, one], [, other]) => other.length - one.length)[0]?.[0];
        const id = incoming.id ?? (error && longest());
        if (id === undefined) return;

        const call = this.#calls.get(id);
        this.#calls.delete(id);
        if (!error) call?.resolve(result);
        else if (typeof error.data === 'string') call?.reject(new GossipError(`${error.message}: ${error.data}`, {}, error.code));
        else call?.reject(new GossipError(error.message, error.data ?? {}, error.code));
    }
}

/** The connection to a node. */
export class Connection {
    readonly #url: URL;
    /** Each ends a pause. */
    readonly #wakers = new Set<() => void>();
    #isClosed = false;
    #session: Session | undefined;
    #genesis: string | undefined;

    constructor(url: string) {
        this.#url = new URL(url);
        if (!/^wss?:$/.test(this.#url.protocol)) throw new TypeError("the node's URL must begin with ws:// or wss://");
    }

    isClosed(): boolean {
        return this.#isClosed;
    }

    close(): void {
        this.#isClosed = true;
        this.#session?.end();
        for (const wake of this.#wakers) wake();
    }

    /** Waits for a time, or until the client is closed. */
    pause(milliseconds: number): Promise<void> {
        return new Promise((resolve) => {
            const wake = () => {
                clearTimeout(timer);
                this.#wakers.delete(wake);
                resolve();
            };
            const timer = setTimeout(wake, this.#isClosed ? 0 : milliseconds);
            this.#wakers.add(wake);
        });
    }

    /** Waits until the node is connected, for at most `milliseconds` and one attempt. */
    async opened(milliseconds = Infinity): Promise<void> {
        const deadline = performance.now() + milliseconds;
        for (;;) {
            if (this.#isClosed) throw closedError();
            if (!this.#session || this.#session.hasEnded) this.#session = new Session(new WebSocket(this.#url));

            const session = this.#session;
            if ((await session.opened) && !session.hasEnded) return;
            if (performance.now() >= deadline) throw new GossipError(`cannot connect to ${this.#url.host}`, { reason: 'not_connected' });
            await this.pause(retryPause());
        }
    }

    /** Calls a method on the connection that {@link opened} has made. */
    async call<T>(method: string, params: unknown[]): Promise<T> {
        return (await this.#current().call(method, params)) as T;
    }

    /** Subscribes to a topic. It ends with the connection, and when its reader is far behind. */
    subscribe<T>(params: unknown[]): AsyncGenerator<T, void> {
        return this.#current().subscribe(params) as AsyncGenerator<T, void>;
    }

    /** The hash of the chain's first block. */
    async genesis(): Promise<string> {
        return (this.#genesis ??= await this.call<string>('chain_getBlockHash', [0]));
    }

    #current(): Session {
        if (!this.#session) throw lostError();
        return this.#session;
    }
}
