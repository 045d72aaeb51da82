/** One node that takes uploads and is a storage node too, its upload workers, and its uploaders. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { readFile } from 'node:fs/promises';
import { basename, join } from 'node:path';
import { createInterface } from 'node:readline';
import { folder, PROGRAM, start, startNode, until } from '../nodes.js';
import { keyFile, wallet } from '../publish/network.js';
import { bearer } from '../uploads/clients.js';

export class Lab {
    account = wallet('Bob').address;

    async start() {
        this.node = await startNode('node', '--super-node --relay', { settings: 'http.upload.room = "1GiB"' });
        this.url = this.node.url;

        const operator = await keyFile(folder, 'Dave');
        await this.command('peer', 'bind', '--key-file', operator);
        await this.command('storage', 'register', '--units=1', '--key-file', operator);
        this.key = await keyFile(folder, 'Bob');
    }

    /** Stops the node, changes its files, and starts it again. */
    async restartAfter(change) {
        await this.node.stop();
        await change();
        await this.node.start();
    }

    command = (...args) => this.node.command(...args);
    get = (path) => fetch(`${this.url}/${path}`);
    text = async (path) => (await this.get(path)).text();

    /** The objects that a command prints with `--json`. */
    async list(...args) {
        return (await this.command(...args, '--json')).split('\n').filter(Boolean).map((line) => JSON.parse(line));
    }

    registrations = () => this.list('content', 'list', '--publisher', this.account);
    registration = async (id) => (await this.registrations()).find((it) => it.content_id === id);
    chainLink = async (name) => (await this.list('link', 'list', this.account)).find((it) => it.name === name);

    /** The number of calls that the worker's account has signed, with those in the pool. */
    calls = () => this.node.call('system_accountNextIndex', this.account);

    workerArgs(key = this.key) {
        return ['upload', 'work', '--json', '--key-file', key, '--folder', join(folder, 'worker'), `--rpc=${this.node.rpc}`];
    }

    /** Starts a worker that ends with the test. `wrapper` is a command that runs it. */
    async startWorker(context, options, { key, wrapper = [] } = {}) {
        const [program, ...args] = [...wrapper, PROGRAM, ...this.workerArgs(key), ...options];
        const child = start('worker', program, args, { stdio: ['ignore', 'pipe', 'inherit'] });
        const closed = once(child, 'close');
        const events = [];
        createInterface(child.stdout).on('line', (line) => events.push(JSON.parse(line)));

        const worker = {
            event: (name) => until(name, () => events.find((it) => it.event === name)),
            kill(signal = 'SIGKILL') {
                child.kill(signal);
                return closed;
            },
        };
        context.after(async () => {
            await worker.kill();
            events.filter((it) => it.event === 'delayed').forEach((it) => context.diagnostic(it.message));
        });
        await worker.event('started');
        return worker;
    }

    async invite(name) {
        return new Uploader(this, (await this.command('upload', 'invite', name)).trim().split('#')[1]);
    }
}

class Uploader {
    constructor(lab, token) {
        Object.assign(this, { lab, token });
    }

    request(method, path, body) {
        return fetch(`${this.lab.url}/v1/uploads${path}`, { method, body, headers: bearer(this.token) });
    }

    /** Returns the link with its name, and the id of the original. */
    async upload(file, query = 'register=yes') {
        const response = await this.request('PUT', `/${basename(file)}?${query}`, await readFile(file));
        const text = (await response.text()).trim();
        assert.equal(response.status, 201, text);

        const [link, id] = text.split('\n').slice(-2);
        return { link, id, name: basename(link), path: link.split('/film/')[1] };
    }

    /** Uploads with tus, as the page does. `link` is the name of one that gets a new version. */
    async uploadWithSubtitles(file, text, link) {
        const bytes = await readFile(file);
        const metadata = Object.entries({ filename: basename(file), register: 'yes', ...(link && { link }) }).map(([key, value]) => `${key} ${Buffer.from(value).toString('base64')}`);
        const tus = { 'tus-resumable': '1.0.0' };
        const headers = { ...tus, ...bearer(this.token), 'upload-length': bytes.length, 'upload-metadata': metadata.join() };
        const created = await fetch(`${this.lab.url}/v1/uploads`, { method: 'POST', headers });

        const url = new URL(created.headers.get('location'), created.url);
        await fetch(`${url}/subtitles.en`, { method: 'PUT', body: text });
        await fetch(url, { method: 'PATCH', body: bytes, headers: { ...tus, 'upload-offset': 0, 'content-type': 'application/offset+octet-stream' } });
        return { name: basename(await until('the link', async () => (await (await fetch(url)).json()).link)) };
    }

    status = async () => (await this.request('GET', '')).json();
    publication = async ({ name }) => (await this.status()).invitation.links.find((it) => it.name === name).publication;
    remove = ({ id }) => this.request('DELETE', `/films/${id}`);

    /** Waits until the chain has all that the node knows of a film, and returns its publication. */
    finished(film) {
        return until(`the finished film of ${film.name}`, async () => {
            const publication = await this.publication(film);
            return publication.state === 'done' && publication.is_described && publication;
        });
    }
}
