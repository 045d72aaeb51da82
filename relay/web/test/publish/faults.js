/** A proxy in front of a node's JSON-RPC, with the faults of real ones. */
import { once } from 'node:events';
import { createServer } from 'node:http';
import { connect } from 'node:net';
import { text } from 'node:stream/consumers';

/**
 * @import { TestContext } from 'node:test'
 * @import { Server } from 'node:http'
 * @typedef {'limit' | 'lose' | 'drop' | 'refuse'} Fault Status 429, a lost response, success without the call, or the refusal of a front.
 */

/** @type {(context: TestContext, server: Server) => Promise<string>} */
async function listen(context, server) {
    await once(server.listen(0, '127.0.0.1'), 'listening');
    context.after(() => server.close().closeAllConnections());
    return `http://127.0.0.1:${server.address().port}`;
}

/**
 * Passes each call on to `url`, unless `faultOf` names a fault for it. Returns its address.
 * @type {(context: TestContext, url: string, faultOf: (call: { method: string, params: unknown[] }) => Fault | undefined) => Promise<string>}
 */
export function startFaultyRpc(context, url, faultOf) {
    const server = createServer(async (request, response) => {
        if (request.method !== 'POST') return response.writeHead(404).end();

        const body = await text(request);
        const fault = faultOf(JSON.parse(body));
        if (fault === 'limit') return response.writeHead(429).end();
        if (fault === 'drop') return response.end(JSON.stringify({ result: '0x' }));
        if (fault === 'refuse') return response.end(JSON.stringify({ error: { code: -33002, message: 'not passed on' } }));

        const answer = await fetch(url, { method: 'POST', body });
        return fault === 'lose' ? response.destroy() : response.writeHead(answer.status).end(await answer.text());
    });
    return listen(context, server);
}

/**
 * Passes only WebSockets on to the node at `HOST:PORT`. Returns its address.
 * @type {(context: TestContext, address: string) => Promise<string>}
 */
export function startSocketProxy(context, address) {
    const server = createServer((_, response) => response.writeHead(400).end());
    server.on('upgrade', (request, client) => {
        const headers = Object.entries({ ...request.headers, host: address }).map(([name, value]) => `${name}: ${value}\r\n`);
        const node = connect(address.split(':').at(-1), '127.0.0.1');
        node.write(`GET / HTTP/1.1\r\n${headers.join('')}\r\n`);

        client.on('error', () => node.destroy()).pipe(node);
        node.on('error', () => client.destroy()).pipe(client);
    });
    return listen(context, server);
}
