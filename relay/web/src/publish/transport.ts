/** The two ways in which a JSON-RPC request reaches a node: by `POST`, or over a WebSocket. */

import { RequestError } from '../upload/request.js';

export interface RpcRequest {
    readonly jsonrpc: '2.0';
    readonly id: number;
    readonly method: string;
    readonly params: readonly unknown[];
}

export interface RpcResponse {
    readonly id?: unknown;
    readonly result?: unknown;
    readonly error?: { readonly code: number; readonly message: string; readonly data?: unknown };
}

export interface Transport {
    readonly address: string;
    /** Rejects if there is no response. It takes one request at a time. */
    exchange(request: RpcRequest, signal: AbortSignal): Promise<RpcResponse>;
    close?(): void;
}

/** The transports for an address, in the order in which they are tried. A proxy at an HTTP address may pass on only WebSockets. */
export function transportsOf(address: string): Transport[] {
    if (/^https?:/i.test(address)) return [new PostTransport(address), new SocketTransport(address)];

    if (!/^wss?:/i.test(address)) throw new RangeError(`the address ${address} is invalid: begin it with https:// or wss://`);
    return [new SocketTransport(address)];
}

class PostTransport implements Transport {
    constructor(readonly address: string) {}

    async exchange(request: RpcRequest, signal: AbortSignal): Promise<RpcResponse> {
        const headers = { 'content-type': 'application/json' };
        const answer = await fetch(this.address, { method: 'POST', headers, body: JSON.stringify(request), signal });
        const text = await answer.text();

        const response = answer.ok ? parseResponse(text) : undefined;
        if (!response) throw new RequestError({ status: answer.status, text, header: (name) => answer.headers.get(name) });
        return response;
    }
}

/** It connects with the first request, and again after a failure. */
class SocketTransport implements Transport {
    private socket: WebSocket | undefined;

    constructor(readonly address: string) {}

    exchange(request: RpcRequest, signal: AbortSignal): Promise<RpcResponse> {
        const socket = (this.socket ??= new WebSocket(this.address.replace(/^http/i, 'ws')));
        const send = (): void => {
            socket.send(JSON.stringify(request));
        };

        return new Promise((resolve, reject) => {
            const fail = (): void => {
                if (this.socket === socket) this.close();
                reject(new Error('the WebSocket is closed'));
            };
            socket.onerror = socket.onclose = fail;
            signal.addEventListener('abort', fail);

            socket.onmessage = ({ data }) => {
                const response = parseResponse(String(data));
                if (response?.id === request.id) resolve(response);
            };
            if (socket.readyState === socket.OPEN) send();
            else socket.onopen = send;
        });
    }

    close(): void {
        const { socket } = this;
        this.socket = undefined;
        socket?.close();
    }
}

function parseResponse(text: string): RpcResponse | undefined {
    try {
        const parsed = JSON.parse(text) as object;
        return 'result' in parsed || 'error' in parsed ? (parsed as RpcResponse) : undefined;
    } catch {
        return undefined;
    }
}
