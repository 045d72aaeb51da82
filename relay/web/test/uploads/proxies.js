/** What stands between a client and the node: a line that can fail, and the proxies of docs/https.md. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { readFile, writeFile } from 'node:fs/promises';
import { connect, createServer } from 'node:net';
import { join } from 'node:path';
import { freePorts, start, until } from '../nodes.js';

/** A line to the URL that `target` returns. `rate` limits what all its clients send together, in bytes per millisecond. */
export async function startLine(context, target) {
    const sockets = new Set();
    const line = { rate: Infinity, sent: 0, received: 0, isCut: false, onData: undefined };
    line.cut = () => {
        line.isCut = true;
        sockets.forEach((socket) => socket.destroy());
    };

    let busyUntil = 0;
    /** Queues bytes behind those of all connections, and returns the milliseconds until they have passed. */
    const delay = (length) => {
        const now = performance.now();
        busyUntil = Math.max(busyUntil, now) + length / line.rate;
        return busyUntil - now;
    };

    const server = createServer((client) => {
        if (line.isCut) return client.destroy();
        const node = connect(new URL(target()).port, '127.0.0.1');
        sockets.add(client);
        client.on('error', () => undefined).on('close', () => node.destroy());
        node.on('error', () => client.destroy()).pipe(client);
        node.on('data', (bytes) => (line.received += bytes.length));
        client.on('data', (bytes) => {
            line.sent += bytes.length;
            line.onData?.(bytes);
            client.pause();
            node.write(bytes, () => setTimeout(() => client.resume(), delay(bytes.length)));
        });
    });
    await once(server.listen(0, '127.0.0.1'), 'listening');
    context.after(() => {
        line.cut();
        server.close();
    });
    return Object.assign(line, { url: `${new URL(target()).protocol}//127.0.0.1:${server.address().port}` });
}

/** The manual's configuration in a language, for this node. */
async function configuration(language, nodeUrl) {
    const manual = await readFile(new URL('../../../../docs/https.md', import.meta.url), 'utf8');
    const block = manual.split(`\`\`\`${language}\n`)[1].split('```')[0];
    return block.replace('127.0.0.1:9080', new URL(nodeUrl).host);
}

/** Starts `nginx` or `caddy` without TLS, and returns the address of the node behind it. */
export async function startProxy(context, name, nodeUrl, folder) {
    const [port] = await freePorts(1);
    const file = join(folder, `${name}.conf`);
    let options;
    if (name === 'nginx') {
        const site = (await configuration('nginx', nodeUrl)).replace(/listen 443[^]*privkey.pem;/, `listen 127.0.0.1:${port};`);
        const temporary = ['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi'].map((it) => `${it}_temp_path ${it};`).join('');
        await writeFile(file, `daemon off; master_process off; pid nginx.pid; events {} http { ${temporary} access_log off; ${site} }`);
        options = ['-e', 'stderr', '-p', folder, '-c', file];
    } else {
        const site = (await configuration('caddyfile', nodeUrl)).replace('films.example {', `http://127.0.0.1:${port} {`);
        await writeFile(file, `{\nadmin off\n}\n${site}`);
        options = ['run', '--adapter', 'caddyfile', '--config', file];
    }
    assert.ok(!(await readFile(file, 'utf8')).includes('films.example'));

    const env = { PATH: `${process.env.PATH}:/usr/sbin`, XDG_CONFIG_HOME: folder, XDG_DATA_HOME: folder };
    const proxy = start(name, name, options, { env });
    context.after(() => proxy.kill('SIGKILL'));

    const url = `http://127.0.0.1:${port}/films`;
    await until(name, async () => (await fetch(`${url}/health`)).ok);
    return url;
}
