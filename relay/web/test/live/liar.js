/** A relay that lies once when it is told to. */
import { once } from 'node:events';
import { createServer, get } from 'node:http';
import { pipeline } from 'node:stream';

/** Where a liar changes a piece of a response: in the first entries of a head, and behind the header of a part. */
const WRONG_BYTE = 200;

/**
 * Starts a proxy that changes one byte of the next data whose path matches its `lie`. If its `replace` returns a body or a status
 * for a path, it answers with that. It lists all `paths`.
 * @param {{ url: string }} relay
 */
export async function startLiar(relay) {
    const liar = createServer(async (request, response) => {
        liar.paths.push(request.url);
        const other = await liar.replace?.(request.url);
        const headers = { 'access-control-allow-origin': '*' };
        if (other) return void (typeof other === 'number' ? response.writeHead(other, headers).end() : response.writeHead(200, headers).end(other));

        const forwarded = get(relay.url + request.url, { headers: request.headers }, (answer) => {
            // `pipeline` throws if the viewer has left already.
            if (response.destroyed) return void answer.destroy();
            response.writeHead(answer.statusCode, answer.headers);
            answer.on('data', (bytes) => {
                if (bytes.length <= WRONG_BYTE || !liar.lie?.test(request.url)) return;
                bytes[WRONG_BYTE] ^= 1;
                liar.lie = undefined;
            });
            pipeline(answer, response, () => undefined);
        });
        forwarded.on('error', () => response.destroy());
    }).unref();
    await once(liar.listen(0, '127.0.0.1'), 'listening');
    return Object.assign(liar, { url: `http://127.0.0.1:${liar.address().port}`, paths: [] });
}

/** @type {(url: string) => Promise<Buffer>} */
export const bodyOf = async (url) => Buffer.from(await (await fetch(url)).arrayBuffer());

/**
 * Lets the liar in use tell a lie, and waits until the element has left it for that reason.
 * @param {Awaited<ReturnType<typeof import('../pages/watching.js').startViewer>>} viewer
 * @param {Awaited<ReturnType<typeof startLiar>>[]} liars
 * @param {{ lie?: RegExp, replace?: (path: string) => unknown, reason: RegExp }} lie
 * @param {() => Promise<unknown>} [ask] Makes the element ask for what is wrong.
 */
export async function expectRefusal(viewer, liars, { lie, replace, reason }, ask) {
    const { relay } = await viewer.look();
    const liar = Object.assign(liars.find(({ url }) => url === relay), { lie, replace });
    await ask?.();
    await viewer.state(`the refusal ${reason}`, (now) => now.relay !== relay && reason.test(now.leftFor));
    liar.replace = undefined;
}
