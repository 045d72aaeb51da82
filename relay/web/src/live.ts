/** Reads a live stream from relays for the worker: verifies each head and part, and goes on at the next relay. */

import { hash } from './blake3.js';
import { NsnError } from './error.js';
import { nextHead, request, type Blob, type Channel } from './head.js';
import { toHex } from './manifest.js';
import type { OnRelay } from './reader.js';
import { RelayPool, type Options, type Relay } from './relays.js';

/** Time in ms without a head after which a stream has ended. */
const STREAM_TIMEOUT = 120_000;

/** Pause in ms after all relays were tried in vain. */
const PAUSE = 250;

/** Yields the beginning of a stream, and its parts from the newest key picture on. Ends with it, or at a gap. */
async function* follow(channel: Channel, options: Options, onRelay: OnRelay, signal: AbortSignal): AsyncGenerator<Uint8Array, void, void> {
    const pool = RelayPool.of(options);
    /** Relays that had nothing new, and those of them that lack the next part. */
    const [tried, lacking] = [new Set<Relay>(), new Set<Relay>()];
    let position: { readonly stream: number; next: number } | undefined;
    let [time, headAt] = [0, performance.now()];
    let error: NsnError | undefined;
    while (performance.now() < headAt + STREAM_TIMEOUT) {
        const relay = await pool.next(tried, signal);
        if (!relay) {
            if (lacking.size > 0) return;
            tried.clear();
            await new Promise((resolve) => setTimeout(resolve, PAUSE));
            continue;
        }
        try {
            for (let head; (head = await nextHead(relay, channel, time, signal)); [time, headAt] = [head.time, performance.now()]) {
                const { stream, first, parts, isEnded } = head;
                const read = async (name: string, { id, length }: Blob): Promise<Uint8Array> => {
                    const bytes = await request(relay, `${channel.address}/${String(stream)}/${name}.mp4`, length, signal);
                    if (toHex(hash(bytes)) !== id) throw new NsnError('corrupt', 'the relay sent bytes that do not match their id');
                    return bytes;
                };
                const key = parts.map(({ isKey }) => isKey).lastIndexOf(true);
                if (!position && key >= 0) {
                    yield await read('init', head.beginning);
                    position = { stream, next: first + key };
                }
                if (!position && !isEnded) continue;
                // After missing parts, browsers would play the sound too early for good.
                if (position?.stream !== stream || position.next < first) return;
                for (const part of parts.slice(position.next - first)) {
                    yield await read(`${String(position.next)}-${String(position.next)}`, part);
                    position.next++;
                    onRelay(relay.url, error);
                    [error, relay.failures] = [undefined, 0];
                    tried.clear();
                    lacking.clear();
                }
                if (isEnded) return;
            }
        } catch (caught) {
            signal.throwIfAborted();
            error = NsnError.from(caught);
            if (error.code === 'not_found') lacking.add(relay);
            else pool.failed(relay, error);
        }
        tried.add(relay);
    }
}

/** An endless MP4 response with the verified bytes of a stream. */
export function respondLive(channel: Channel, options: Options, onRelay: OnRelay, range: string | null): Response {
    // Like relays, so that a player does not join the bytes of two responses.
    if (range !== null && range !== 'bytes=0-') return new Response(null, { status: 416 });
    const cancelled = new AbortController();
    const pieces = follow(channel, options, onRelay, cancelled.signal);
    const body = new ReadableStream<Uint8Array>({
        async pull(controller): Promise<void> {
            const { value } = await pieces.next();
            if (value) controller.enqueue(value);
            else controller.close();
        },
        cancel(): void {
            cancelled.abort();
        },
    });
    return new Response(body, { headers: { 'content-type': 'video/mp4', 'cache-control': 'no-store' } });
}
