/** A JSON-RPC client without subscriptions, which a node's HTTPS front lacks. It waits out rate limits and outages. */

import { hasStatus, pause, RequestError } from '../upload/request.js';
import type { Job } from './film.js';
import { transportsOf, type RpcRequest, type RpcResponse, type Transport } from './transport.js';

/** Time in ms for one response, and before a call is repeated. */
const TIMEOUT_MS = 30_000;
const RETRY_MS = 1000;

/** Time in ms for which calls are repeated until a node has responded. After that there is no limit, since the film may be paid for. */
const CONNECT_MS = 20_000;

/** Codes of errors that pass: the node is starting, or its `--rpc-rate-limit` is reached. */
const PASSING_CODES = [-33001, -32999];

/** The status of an HTTPS front whose JSON-RPC is off. */
const METHOD_NOT_ALLOWED = 405;

/** A node's refusal of a call. */
export class RpcError extends Error {
    readonly code: number;

    constructor({ code, message, data }: NonNullable<RpcResponse['error']>) {
        super(typeof data === 'string' ? `${message}: ${data}` : message);
        this.code = code;
    }
}

export class Rpc {
    /** The one that has answered last comes first. */
    private transports: Transport[];
    private hasConnected = false;
    private lastId = 0;

    constructor(
        addresses: readonly string[],
        private readonly job: Pick<Job, 'signal' | 'report'>,
    ) {
        this.transports = addresses.flatMap(transportsOf);
    }

    /** Makes a call at the first node that answers. The call must be safe to repeat, and no other may be running. */
    async call<T>(method: string, ...params: unknown[]): Promise<T> {
        const began = Date.now();
        for (;;) {
            const failures = new Map<string, unknown>();
            for (const transport of this.transports) {
                try {
                    return (await this.attempt(transport, { jsonrpc: '2.0', id: ++this.lastId, method, params })) as T;
                } catch (error) {
                    this.job.signal.throwIfAborted();
                    if (error instanceof RpcError && !mayPass(error)) throw error;
                    if (!failures.has(transport.address)) failures.set(transport.address, error);
                }
            }

            const reason = [...failures].map(([address, error]) => `${address} does not answer JSON-RPC: ${describe(error)}`).join('; ');
            const isLate = !this.hasConnected && Date.now() > began + CONNECT_MS;
            if (isLate || ![...failures.values()].some(mayPass)) throw new Error(reason);

            this.job.report({ stage: 'waiting', reason });
            await pause(RETRY_MS);
        }
    }

    /** Like `call`, but `undefined` if the node refuses it. */
    async tryCall<T>(method: string, ...params: unknown[]): Promise<T | undefined> {
        try {
            return await this.call<T>(method, ...params);
        } catch (error) {
            if (error instanceof RpcError) return undefined;
            throw error;
        }
    }

    close(): void {
        for (const transport of this.transports) transport.close?.();
    }

    private async attempt(transport: Transport, request: RpcRequest): Promise<unknown> {
        const { signal } = this.job;
        signal.throwIfAborted();

        const running = new AbortController();
        const abort = running.abort.bind(running);
        const timer = setTimeout(abort, TIMEOUT_MS);
        signal.addEventListener('abort', abort);

        try {
            const { result, error } = await transport.exchange(request, running.signal);
            this.hasConnected = true;
            if (error) throw new RpcError(error);

            this.transports = [transport, ...this.transports.filter((other) => other !== transport)];
            return result;
        } finally {
            signal.removeEventListener('abort', abort);
            clearTimeout(timer);
        }
    }
}

function mayPass(error: unknown): boolean {
    if (error instanceof RpcError) return PASSING_CODES.includes(error.code);
    return !(error instanceof RequestError) || error.mayPass;
}

function describe(error: unknown): string {
    if (hasStatus(error, METHOD_NOT_ALLOWED)) return 'it is turned off there. Give another node as rpc, or ask the operator to set json_rpc = true in [http]';
    if (error instanceof RequestError || error instanceof RpcError) return error.message;

    // Node.js names the cause, such as a certificate that it does not trust.
    const cause = error instanceof Error && error.cause instanceof Error ? error.cause.message : '';
    return cause || 'there is no connection';
}
