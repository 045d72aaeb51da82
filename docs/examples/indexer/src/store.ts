/** A database for Subsquid that is one JSON file. */

import { existsSync } from 'node:fs';
import { readFile, rename, writeFile } from 'node:fs/promises';
import type { FinalDatabase, FinalTxInfo, HashAndHeight } from '@subsquid/util-internal-processor-tools';
import type { Index } from './model.js';

/** Minimum time between two writes while the indexer catches up, in milliseconds. */
const SAVE_INTERVAL = 5000;

/** Keeps the index in memory and in a file. It cannot undo a block, so Subsquid gives it only finalised ones. */
export class FileStore implements FinalDatabase<Index> {
    private savedAt = -Infinity;

    private constructor(
        private readonly path: string,
        private readonly index: Index,
    ) {}

    /** Reads the index at `path`, or begins an empty one if there is no such file. */
    static async open(path: string): Promise<FileStore> {
        if (!existsSync(path)) {
            return new FileStore(path, { head: { height: -1, hash: '0x' }, films: {}, links: {}, scores: {} });
        }

        try {
            return new FileStore(path, JSON.parse(await readFile(path, 'utf8')) as Index);
        } catch (cause) {
            throw new Error(`cannot read the index ${path}; delete it to index the chain again`, { cause });
        }
    }

    /** Returns the block after which indexing resumes. */
    async connect(): Promise<HashAndHeight> {
        return this.index.head;
    }

    /** Applies a batch of blocks. If `apply` fails, Subsquid exits, and the file has no part of the batch. */
    async transact({ nextHead, isOnTop }: FinalTxInfo, apply: (index: Index) => Promise<void>): Promise<void> {
        await apply(this.index);
        this.index.head = { height: nextHead.height, hash: nextHead.hash };

        if (isOnTop || performance.now() - this.savedAt >= SAVE_INTERVAL) await this.save();
    }

    /** Replaces the file in one step, so that its records always match its head. */
    private async save(): Promise<void> {
        const draft = `${this.path}.new`;
        await writeFile(draft, JSON.stringify(this.index), { flush: true });
        await rename(draft, this.path);

        this.savedAt = performance.now();
    }
}
