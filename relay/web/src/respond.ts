/** Answers a request for a content with verified bytes, as a web server would. */

import type { LiveLoader } from './loaders/live.js';
import type { Readable } from './loaders/parts.js';
import { parseRange } from './playback/range.js';

/** Whether a request with this `Range` header begins with the first byte. */
export function isFromStart(header: string | null): boolean {
    return header === null || header.startsWith('bytes=0-');
}

/**
 * A response with the exact length, which WebKit needs to seek. Its body is read only as fast as the
 * player takes it, and ends the request when the player cancels.
 */
export function respond(
    { type, size: total, read }: Readable,
    range: string | null,
    outer: AbortSignal,
    onError: (error: unknown) => void = () => undefined,
): Response {
    const wanted = parseRange(range, total);
    if (!wanted) {
        const headers = { 'content-range': `bytes */${String(total)}` };
        return new Response(null, { status: 416, headers });
    }
    const [start, end] = wanted;
    const controller = new AbortController();
    let isOver = false;
    const cancel = (reason: unknown): void => {
        isOver = true;
        // In a task of its own: WebKitGTK 2.50 blocks the worker for good if a stream's `cancel` aborts
        // a request.
        setTimeout(() => {
            controller.abort(reason);
        });
    };
    const onAbort = (): void => {
        cancel(outer.reason);
    };
    if (outer.aborted) onAbort();
    outer.addEventListener('abort', onAbort, { once: true });
    const bytes = read(start, end, controller.signal);
    const body = new ReadableStream<Uint8Array>(
        {
            async pull(stream) {
                try {
                    const { done, value } = await bytes.next();
                    // After a cancellation the stream takes nothing more.
                    if (isOver) stream.error(outer.reason);
                    else if (done === true) stream.close();
                    else stream.enqueue(value);
                } catch (error) {
                    if (!isOver) onError(error);
                    stream.error(error);
                }
            },
            cancel,
        },
        // Nothing is read before the player asks.
        { highWaterMark: 0 },
    );
    const headers = new Headers({
        'accept-ranges': 'bytes',
        'content-length': String(end - start),
        'content-type': type,
        // A type that the publisher chose wrongly must not turn into one with scripts.
        'x-content-type-options': 'nosniff',
    });
    if (range === null) return new Response(body, { headers });
    headers.set('content-range', `bytes ${String(start)}-${String(end - 1)}/${String(total)}`);
    return new Response(body, { status: 206, headers });
}

/** The bytes of a stream as one file. It ends at a gap, after which browsers would play the sound too early for good. */
async function* endlessFile(loader: LiveLoader, signal: AbortSignal): AsyncGenerator<Uint8Array, void> {
    const offer = await loader.findAgain(signal);
    if (!offer) return;

    let next: number | undefined;
    for await (const { init, bytes, number } of loader.read(offer, signal)) {
        if (next === undefined) yield init;
        else if (number !== next) return;
        yield bytes;
        next = number + 1;
    }
}

/** An endless MP4 response, for a page that may not use a media source, and for released elements. */
export function respondLive(loader: LiveLoader, range: string | null): Response {
    // Like relays, so that a player does not join the bytes of two responses.
    if (range !== null && range !== 'bytes=0-') return new Response(null, { status: 416 });

    const cancelled = new AbortController();
    const pieces = endlessFile(loader, cancelled.signal);
    const body = new ReadableStream<Uint8Array>({
        async pull(controller): Promise<void> {
            const { value } = await pieces.next();
            if (value) controller.enqueue(value);
            else controller.close();
        },
        cancel(): void {
            // In a task of its own, as above.
            setTimeout(cancelled.abort.bind(cancelled));
        },
    });
    return new Response(body, { headers: { 'content-type': 'video/mp4', 'cache-control': 'no-store' } });
}
