/** Writes the sources that follow from openrpc.json, the description of the node's methods. */
import { mkdir, readFile, writeFile } from 'node:fs/promises';
import { compile } from 'json-schema-to-typescript';

const text = await readFile('openrpc.json', 'utf8');
const { methods, components } = JSON.parse(text.replaceAll('#/components/schemas/', '#/definitions/'));

const named = (entries) => Object.fromEntries(entries.map(({ name, schema }) => [name, schema]));

/** The interface `Methods` with the parameters, the result and the messages of each method. */
async function types() {
    const schemas = methods.map(({ name, description, params, result, 'x-message': message }) => {
        const required = params.filter(({ required }) => required).map(({ name }) => name);
        const parameters = { type: 'object', properties: named(params), required };
        const properties = { params: parameters, result: result.schema, ...(message && { message: message.schema }) };
        return { name, schema: { description, type: 'object', properties, required: Object.keys(properties) } };
    });
    const required = methods.map(({ name }) => name);
    const schema = { type: 'object', properties: named(schemas), required, definitions: components.schemas };
    const style = { printWidth: 120, singleQuote: true, tabWidth: 4 };
    return compile(schema, 'Methods', { additionalProperties: false, bannerComment: '', style });
}

/** JSON types of a schema. References lead to objects. */
const typesOf = ({ type = 'object', anyOf }) => (anyOf ?? [{ type }]).flatMap(({ type = 'object' }) => type);

/** Type in polkadot.js, which would make an object without length of a list that is `Json`. */
function codec(schema) {
    const names = { array: 'Vec<Json>', boolean: 'bool', integer: 'u64', null: 'Null', string: 'Text' };
    const [type, ...others] = typesOf(schema);
    const name = names[type] ?? 'Json';
    return others.includes('null') ? `Option<${name}>` : name;
}

/** The method for the option `rpc` of polkadot.js. */
function definition({ name, description, params, result, 'x-message': message, 'x-unsubscribe': unsubscribe }) {
    const parameters = params.map(({ name, required, schema }) => {
        return { name, type: schema.items ? `Vec<${codec(schema.items)}>` : codec(schema), isOptional: !required };
    });
    const type = codec((message ?? result).schema);
    // polkadot.js puts the section in front of these names.
    const pubsub = message && [message.name, name, unsubscribe].map((name) => name.replace(/^\w+?_/, ''));
    return { description, endpoint: name, params: parameters, type, ...(pubsub && { pubsub }) };
}

/** The method's type in polkadot.js. */
function signature({ name: method, params, 'x-message': message }) {
    const parameters = params.map(({ name, required, schema }) => {
        // Other objects were released as `object`, and callers may pass values of that type.
        const object = name === 'options' ? `Methods['${method}']['params']['${name}']` : 'object';
        const names = { integer: 'number', array: `${schema.items?.type}[]`, object };
        const types = typesOf(schema).map((type) => names[type] ?? type);
        return `${name}${required ? '' : '?'}: ${types.join(' | ')}`;
    });

    // The callback of a subscription may follow the required parameters directly.
    const shortest = parameters.filter((_, index) => params[index].required);
    const lists = message && shortest.length < parameters.length ? [shortest, parameters] : [parameters];
    return `Call<'${method}', ${lists.map((list) => `[${list.join(', ')}]`).join(' | ')}>`;
}

/** The option `rpc` of polkadot.js, and the types that it gives to `api.rpc`. */
function definitions() {
    const ends = new Set(methods.map((method) => method['x-unsubscribe']));
    const sections = {};
    for (const method of methods.filter(({ name }) => !ends.has(name))) {
        const [, section, name] = /^(\w+?)_v\d+_(\w+)$/.exec(method.name);
        (sections[section] ??= []).push([name, method]);
    }
    const rpc = Object.entries(sections).map(([section, methods]) => {
        return [section, Object.fromEntries(methods.map(([name, method]) => [name, definition(method)]))];
    });
    const comment = (text) => `/** ${text.replaceAll('\n', ' ')} */`;
    const types = Object.entries(sections).map(([section, methods]) => {
        const lines = methods.map(([name, method]) => `${comment(method.description)}\n${name}: ${signature(method)};`);
        return `${section}: {\n${lines.join('\n')}\n};`;
    });
    return `import type { DefinitionsRpc } from '@polkadot/types/types';
import type { Call } from '../polkadot.js';
import type { Methods } from './methods.js';

export const rpc: Record<string, DefinitionsRpc> = ${JSON.stringify(Object.fromEntries(rpc), undefined, 4)};

declare module '@polkadot/rpc-core/types/jsonrpc' {
interface RpcInterface {
${types.join('\n')}
}
}
`;
}

await mkdir('src/generated', { recursive: true });
await writeFile('src/generated/methods.ts', await types());
await writeFile('src/generated/rpc.ts', definitions());
