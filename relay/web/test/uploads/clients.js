/** Stock clients. Each uploads a file with a token, and returns the content id. */
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { readFile } from 'node:fs/promises';
import { basename } from 'node:path';
import { promisify } from 'node:util';
import Uppy from '@uppy/core';
import Tus from '@uppy/tus';
import { Upload } from 'tus-js-client';
import { until } from '../nodes.js';

export const run = async (program, ...args) => (await promisify(execFile)(program, args)).stdout.trim();

export const bearer = (token) => ({ authorization: `Bearer ${token}` });

/** Waits until the upload at this URL is stored, and returns its state. */
export async function outcomeOf(upload) {
    const ended = await until('the stored film', async () => {
        const answer = await (await fetch(upload)).json();
        return answer.state !== 'storing' && answer;
    });
    assert.equal(ended.state, 'done', ended.message);
    return ended;
}

export const idOf = async (upload) => (await outcomeOf(upload)).content_id;

/** Sends a file with curl, and returns the answer. */
export const putWithCurl = (url, token, file) => run('curl', '-sS', '--fail-with-body', '--oauth2-bearer', token, '-T', file, url);

/** Sends a file with tus-js-client, and returns the URL of the upload. It resumes one that the option `urlStorage` has. */
export async function sendWithTus(site, token, file, more = {}) {
    const options = { endpoint: `${site}/v1/uploads`, headers: bearer(token), metadata: { filename: basename(file) }, ...more };
    const upload = new Upload(await readFile(file), options);
    const [previous] = await upload.findPreviousUploads();
    if (previous) upload.resumeFromPreviousUpload(previous);

    await new Promise((onSuccess, onError) => {
        Object.assign(upload.options, { onSuccess, onError });
        upload.start();
    });
    return upload.url;
}

export const clients = {
    async curl(site, token, file) {
        return (await putWithCurl(`${site}/v1/uploads/`, token, file)).slice(-64);
    },

    async tus(site, token, file, more = {}) {
        return idOf(await sendWithTus(site, token, file, more));
    },

    async uppy(site, token, file) {
        const uppy = new Uppy().use(Tus, { endpoint: `${site}/v1/uploads/`, headers: bearer(token) });
        const data = await readFile(file);
        uppy.addFile({ name: basename(file), data: Object.assign(data, { size: data.length }) });

        const { successful, failed } = await uppy.upload();
        assert.equal(failed[0]?.error, undefined);
        return idOf(successful[0].uploadURL);
    },
};
