/** Reads a content from relays, verifies it, and goes on at the next relay when one fails. */

import { readManifest, type Manifest, type Shard } from '../manifest.js';
import { Probe } from '../playback/quality.js';
import { Attempts, PLAY_PATIENCE, Reporter, START_PATIENCE, type Observer } from '../relays/attempts.js';
import type { Relay } from '../relays/pool.js';
import type { Relays } from '../relays/relays.js';
import { request, type Answer, type Octets } from '../relays/request.js';
import { childOf, prefetch } from '../tasks.js';
import { GROUP, verifiedGroups } from '../verify.js';
import { ByteReader, toHex } from './bytes.js';
import type { OnTransfer } from './plain.js';
import type { Readable } from './parts.js';

/**
 * Groups per request: 2 MiB. Browsers load a response ahead of the player without a limit, and most
 * of it for nothing when the viewer seeks.
 */
const PIECE = 128;

/** Milliseconds that an answer is assumed to take at least. The first one may come from the browser's cache. */
const MIN_LATENCY = 100;

/** Manifests that are kept; each has some 200 bytes for a megabyte of film. */
const MAX_MANIFESTS = 50;

const manifests = new Map<string, Manifest>();

/** A part of a shard that is requested at once: groups `from` to `to` (exclusive). */
interface Piece {
    readonly shard: Shard;
    readonly from: number;
    readonly to: number;
}

/** A verified group, and the relay that sent it. */
interface Group {
    readonly bytes: Octets;
    readonly relay: Relay;
}

/** A piece that was requested. */
interface OpenPiece extends Piece {
    readonly groups: AsyncGenerator<Group, void>;
}

/** A response, and the relay that sends it. */
interface Transfer {
    readonly relay: Relay;
    readonly answer: Answer;
    readonly bytes: ByteReader;
}

/** The pieces with bytes `start` to `end` of a content. */
function* pieces(manifest: Manifest, start: number, end: number): Generator<Piece, void, void> {
    for (const shard of manifest.shards) {
        const first = Math.max(start, shard.offset) - shard.offset;
        const last = Math.min(end, shard.offset + shard.length) - shard.offset;
        if (first >= last) continue;
        const to = Math.ceil(last / GROUP);
        for (let from = Math.floor(first / GROUP); from < to; from += PIECE) {
            yield { shard, from, to: Math.min(to, from + PIECE) };
        }
    }
}

/** The bytes that arrive while a relay answers a request. */
function bytesPerRoundTrip({ began, first, bits, duration }: Probe): number {
    const latency = Math.max(MIN_LATENCY, (first?.at ?? began) - began);
    return ((bits / 8) * latency) / Math.max(duration, latency);
}

export class VerifyingLoader {
    readonly reporter: Reporter;
    /** The first groups of the content, which come with its manifest. */
    private beginning: Transfer | undefined;

    constructor(
        readonly relays: Relays,
        observer: Observer = {},
    ) {
        this.reporter = new Reporter(observer);
    }

    /**
     * The verified manifest of a content. If the content is going to be read from its beginning, that comes in
     * the same response, which saves the viewer a round trip.
     */
    async manifest(id: string, isFromStart: boolean, signal: AbortSignal): Promise<Manifest> {
        const attempts = new Attempts(this, START_PATIENCE, signal);
        const ask = async (relay: Relay): Promise<Manifest> => {
            const transfer = await this.request(relay, `manifest/${id}${isFromStart ? `?to=${String(PIECE)}` : ''}`, attempts);
            try {
                const length = Number(transfer.answer.headers.get('nsn-first-length'));
                const manifest = readManifest(await transfer.bytes.read(length), id);
                if (isFromStart) this.beginning = transfer;
                return manifest;
            } finally {
                if (!this.beginning) transfer.answer.cancel();
            }
        };

        const manifest = manifests.get(id) ?? (await attempts.run(ask));
        manifests.set(id, manifest);
        const [oldest = id] = manifests.keys();
        if (manifests.size > MAX_MANIFESTS) manifests.delete(oldest);
        return manifest;
    }

    /** The verified bytes of a content. */
    content(manifest: Manifest): Readable {
        return { type: manifest.type, size: manifest.total, read: (...range) => this.read(manifest, ...range) };
    }

    /**
     * The next piece is requested about a round trip before one ends, so that the player does not wait between them. An earlier
     * request would take the line from the bytes that are needed first.
     */
    private async *read(manifest: Manifest, start: number, end: number, signal: AbortSignal, onTransfer?: OnTransfer): AsyncGenerator<Octets, void> {
        const reading = childOf(signal);
        const rest = pieces(manifest, start, end);
        const open = (): OpenPiece | undefined => {
            const { done, value } = rest.next();
            return done === true ? undefined : { ...value, groups: prefetch(this.groups(value, reading.signal)) };
        };

        const probe = new Probe(performance.now());
        try {
            for (let piece = open(); piece; ) {
                let next: OpenPiece | undefined;
                let at = piece.shard.offset + piece.from * GROUP;
                const lastGroupAt = piece.shard.offset + (piece.to - 1) * GROUP;
                for await (const { bytes, relay } of piece.groups) {
                    this.reporter.reportDelivery(relay);
                    onTransfer?.(bytes.length);
                    probe.add(bytes.length, performance.now());
                    if (lastGroupAt - at <= bytesPerRoundTrip(probe)) next ??= open();
                    yield bytes.subarray(Math.max(0, start - at), Math.min(bytes.length, end - at));
                    at += bytes.length;
                }
                piece = next ?? open();
            }
        } finally {
            reading.abort();
        }
    }

    /** The verified groups of a piece, from as many relays as it takes. */
    private async *groups({ shard, from, to }: Piece, signal: AbortSignal): AsyncGenerator<Group, void> {
        const attempts = new Attempts(this, PLAY_PATIENCE, signal);
        const { beginning } = this;
        this.beginning = undefined;
        if (beginning) signal.addEventListener('abort', beginning.answer.cancel.bind(beginning.answer));

        for (let transfer = beginning; from < to; transfer = undefined) {
            const relay = transfer?.relay ?? (await attempts.next());
            try {
                transfer ??= await this.request(relay, `shard/${toHex(shard.id)}?from=${String(from)}&to=${String(to)}`, attempts);
                for await (const bytes of verifiedGroups(transfer.bytes, shard.id, shard.length, from, to)) {
                    attempts.succeed(relay);
                    from++;
                    // A worker does not see whether its player waits, so it judges relays by their rate.
                    const isSlow = this.relays.pool.recordRate(relay, transfer.answer, performance.now());
                    yield { bytes, relay };
                    if (isSlow && (await attempts.next()) !== relay) break;
                }
            } catch (error) {
                attempts.fail(relay, error);
            } finally {
                transfer?.answer.cancel();
            }
        }
    }

    private async request(relay: Relay, path: string, { signal, error }: Attempts): Promise<Transfer> {
        // Browsers keep responses for good, damaged ones too.
        const cache = error ? 'reload' : 'default';
        const answer = await request(`${relay.url}/v1/${path}`, { signal, cache, timeout: this.relays.pool.timeout() });
        return { relay, answer, bytes: new ByteReader(answer) };
    }
}
