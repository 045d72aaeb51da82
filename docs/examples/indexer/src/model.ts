/** The records of the index. Content ids are hexadecimal without `0x`, and accounts are SS58 addresses. */

/** A registration. An id that was barred without being published has only `id` and `state`. */
export interface Film {
    id: string;
    /** The end of the paid time has no event, so a film stays `published` after `ends`. */
    state: 'published' | 'retired' | 'takenDown';
    /** Empty for a part of another film. */
    title?: string;
    publisher?: string;
    mediaType?: string;
    bytes?: number;
    copies?: number;
    /** Time of the registration, in ISO 8601. */
    publishedAt?: string;
    /** Block in which the paid time ends. */
    ends?: number;
}

/** The target of a link. */
export interface Link {
    id: string;
    title: string;
    description: string;
}

/** A component of an account's reputation after its last change, without the decay since then. */
export interface Score {
    score: number;
    cause: string;
    block: number;
}

/** All records, and the last block that they include. */
export interface Index {
    head: { height: number; hash: string };
    /** By the number of the registration. */
    films: Record<number, Film>;
    /** By `ADDRESS/NAME`. */
    links: Record<string, Link>;
    /** By address, then by component. */
    scores: Record<string, Record<string, Score>>;
}
