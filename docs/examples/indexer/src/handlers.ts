/** The effect of each event on the index. */

import * as scale from '@subsquid/scale-type-system';
import type { Event } from '@subsquid/substrate-processor';
import { decodeFields, readTime, toAddress, toContentId, toText } from './decode.js';
import type { Film, Index } from './model.js';

type Handler = (index: Index, event: Event) => void | Promise<void>;

const LINK_TARGET = scale.struct({ content: scale.bytes(), title: scale.bytes(), description: scale.bytes() });

/** An enum with any variants. Subsquid has the name of the variant in `__kind`. */
const VARIANT: scale.Type<{ __kind: string }> = scale.openEnum({});

function findFilm(index: Index, number: number): Film {
    const film = index.films[number];
    if (!film) throw new Error(`registration ${number} is not in the index; index the chain from block 0`);

    return film;
}

/** Handlers by the name of their event. The processor asks for exactly these events. */
export const handlers: Record<string, Handler> = {
    async 'Catalogue.ContentPublished'(index, event) {
        const fields = decodeFields(event, {
            number: scale.number(),
            id: scale.bytes(),
            title: scale.bytes(),
            publisher: scale.bytes(),
            mediaType: scale.bytes(),
            bytes: scale.bigint(),
            copies: scale.number(),
            ends: scale.number(),
        });

        index.films[fields.number] = {
            id: toContentId(fields.id),
            state: 'published',
            title: toText(fields.title),
            publisher: toAddress(event.block, fields.publisher),
            mediaType: toText(fields.mediaType),
            bytes: Number(fields.bytes),
            copies: fields.copies,
            publishedAt: await readTime(event.block),
            ends: fields.ends,
        };
    },

    'Catalogue.ContentRenewed'(index, event) {
        const { number, ends } = decodeFields(event, { number: scale.number(), ends: scale.number() });
        findFilm(index, number).ends = ends;
    },

    'Catalogue.CopiesRaised'(index, event) {
        const { number, copies } = decodeFields(event, { number: scale.number(), copies: scale.number() });
        findFilm(index, number).copies = copies;
    },

    // The call `release`, which lifts a takedown, emits this event too.
    'Catalogue.ContentRetired'(index, event) {
        const { number } = decodeFields(event, { number: scale.number() });
        findFilm(index, number).state = 'retired';
    },

    // If `bar` names an unregistered id, this is the first event with its number.
    'Catalogue.ContentTakenDown'(index, event) {
        const { number, id } = decodeFields(event, { number: scale.number(), id: scale.bytes() });
        index.films[number] = { ...index.films[number], id: toContentId(id), state: 'takenDown' };
    },

    'Catalogue.LinkChanged'(index, event) {
        const { account, name, target } = decodeFields(event, {
            account: scale.bytes(),
            name: scale.bytes(),
            target: scale.option(LINK_TARGET),
        });
        const key = `${toAddress(event.block, account)}/${toText(name)}`;

        if (!target) {
            Reflect.deleteProperty(index.links, key);
            return;
        }

        index.links[key] = {
            id: toContentId(target.content),
            title: toText(target.title),
            description: toText(target.description),
        };
    },

    'Reputation.ScoreChanged'(index, event) {
        const { account, component, score, cause } = decodeFields(event, {
            account: scale.bytes(),
            component: VARIANT,
            score: scale.number(),
            cause: VARIANT,
        });
        const address = toAddress(event.block, account);

        index.scores[address] = {
            ...index.scores[address],
            [component.__kind.toLowerCase()]: { score, cause: cause.__kind, block: event.block.height },
        };
    },
};
