/**
 * Compares two versions of TypeScript declarations, member by member. The compiler's own test of assignability would
 * ignore `readonly`, and refuse each class with a private member.
 */
import ts from 'typescript';

const OPTIONS = {
    strict: true,
    skipLibCheck: true,
    types: [],
    target: ts.ScriptTarget.ES2022,
    module: ts.ModuleKind.ESNext,
    moduleResolution: ts.ModuleResolutionKind.Bundler,
};

const hasModifier = (symbol, flag) => symbol.declarations?.some((it) => ts.getCombinedModifierFlags(it) & flag) ?? false;
const isOptional = (symbol) => Boolean(symbol.flags & ts.SymbolFlags.Optional);
const isOnlyGetter = (symbol) => (symbol.flags & ts.SymbolFlags.Accessor) === ts.SymbolFlags.GetAccessor;
const isReadonly = (symbol) => hasModifier(symbol, ts.ModifierFlags.Readonly) || isOnlyGetter(symbol);
const isObject = (type) => Boolean(type.flags & (ts.TypeFlags.Object | ts.TypeFlags.Intersection));
const isGeneric = (type) => Boolean(type.flags & ts.TypeFlags.Instantiable);
const variantsOf = (type) => (type.isUnion() ? type.types : [type]);

/** Whether only a library declares a member, as with those of `HTMLElement`. */
const isForeign = (symbol) => symbol.declarations?.every((it) => it.getSourceFile().fileName.includes('/node_modules/'));

/** The type arguments, if both types instantiate the same generic type, such as `Promise`. */
function sharedArguments(checker, old, now) {
    if (old.aliasTypeArguments && old.aliasSymbol === now.aliasSymbol) return [old.aliasTypeArguments, now.aliasTypeArguments];
    if (old.objectFlags & ts.ObjectFlags.Reference && old.target === now.target) return [old, now].map((it) => checker.getTypeArguments(it));
    return undefined;
}

/** Each method yields the breaking changes at `path`. `isInput` says whether the user's code makes such values, or reads them. */
class Comparison {
    /** The pairs of types that are being compared, since types can contain themselves. */
    open = new Set();

    constructor(checker) {
        this.checker = checker;
    }

    text = (type) => this.checker.typeToString(type);

    *types(old, now, path, isInput) {
        const pair = `${old.id} ${now.id} ${isInput}`;
        if (old === now || this.open.has(pair)) return;

        this.open.add(pair);
        if (old.isUnion() || now.isUnion()) yield* this.unions(old, now, path, isInput);
        else if (isObject(old) && isObject(now)) yield* this.objects(old, now, path, isInput);
        else if (!this.isAssignable(old, now, isInput)) yield this.change(old, now, path);
        this.open.delete(pair);
    }

    change(old, now, path) {
        return `${path} was ${this.text(old)}, and is ${this.text(now)}`;
    }

    isAssignable(old, now, isInput) {
        if (isGeneric(old)) return this.text(old) === this.text(now);
        if (isInput) return this.checker.isTypeAssignableTo(old, now);
        return Boolean(old.flags & ts.TypeFlags.Void) || this.checker.isTypeAssignableTo(now, old);
    }

    /** Each variant must stay. An answer may gain variants of a kind that it has, such as a further error code. */
    *unions(old, now, path, isInput) {
        for (const variant of variantsOf(old)) {
            if (!isInput && variant.flags & (ts.TypeFlags.Null | ts.TypeFlags.Undefined)) continue;

            const candidates = variantsOf(now).filter((it) => isObject(it) === isObject(variant));
            const results = candidates.map((it) => [...this.types(variant, it, path, isInput)]);
            if (results.some((breaks) => breaks.length === 0)) continue;
            yield* isObject(variant) && results.length === 1 ? results[0] : [this.change(old, now, path)];
        }

        const isKnownKind = (variant) => variantsOf(old).some((it) => it.flags === variant.flags || this.isAssignable(it, variant, false));
        if (!isInput && !variantsOf(now).every(isKnownKind)) yield this.change(old, now, path);
    }

    *objects(old, now, path, isInput) {
        const [before, after] = sharedArguments(this.checker, old, now) ?? [];
        if (before) {
            for (const [at, type] of before.entries()) yield* this.types(type, after[at], path, isInput);
            return;
        }

        yield* this.members(old, now, path, isInput);
        for (const kind of [ts.SignatureKind.Call, ts.SignatureKind.Construct]) {
            for (const signature of this.overloads(old, kind)) {
                const results = this.overloads(now, kind).map((it) => [...this.signatures(signature, it, path, isInput)]);
                if (results.every((breaks) => breaks.length > 0)) yield* results[0] ?? [`${path} can no longer be called`];
            }
        }
        for (const kind of [ts.IndexKind.String, ts.IndexKind.Number]) {
            const [items, newItems] = [old, now].map((type) => this.checker.getIndexTypeOfType(type, kind));
            if (items) yield* newItems ? this.types(items, newItems, `${path}[]`, isInput) : [this.change(old, now, path)];
        }
    }

    *members(old, now, path, isInput) {
        const [before, after] = [old, now].map((type) => {
            const members = type.getProperties().filter((it) => !hasModifier(it, ts.ModifierFlags.Private) && it.name !== 'prototype');
            return new Map(members.map((it) => [it.name, it]));
        });

        for (const [name, member] of before) {
            const successor = after.get(name);
            if (!successor) {
                yield `${path}.${name} is gone`;
            } else if (!isForeign(member) || !isForeign(successor)) {
                if (isReadonly(successor) && !isReadonly(member)) yield `${path}.${name} has become read-only`;
                // In `Methods` of @nsn/types, `params` is what a caller sends.
                const isSent = isInput || name === 'params';
                yield* this.types(this.checker.getTypeOfSymbol(member), this.checker.getTypeOfSymbol(successor), `${path}.${name}`, isSent);
            }
        }
        for (const [name, member] of after) {
            const wasRequired = before.has(name) && !isOptional(before.get(name));
            if (isInput && !isOptional(member) && !wasRequired) yield `${path}.${name} has become required`;
        }
    }

    *signatures(old, now, path, isInput) {
        const [before, after] = [old, now].map((it) => it.parameters);
        const required = (parameters) => parameters.filter(({ isRequired }) => isRequired).length;
        if (!isInput && required(after) > required(before)) yield `${path} needs more arguments`;
        if (after.length < before.length) yield `${path} has fewer parameters`;

        for (const [at, { type }] of before.slice(0, after.length).entries()) yield* this.types(type, after[at].type, `${path}(argument ${at + 1})`, !isInput);
        yield* this.types(old.result, now.result, `${path}()`, isInput);
    }

    /** The ways to call a type, each with its `parameters` and `result`. A spread union of tuples gives one for each tuple. */
    overloads(type, kind) {
        return this.checker.getSignaturesOfType(type, kind).flatMap((signature) => {
            const expanded = signature.parameters.map((it) => this.expansions(it));
            const lastForms = expanded.pop() ?? [[]];
            return lastForms.map((last) => ({ parameters: [...expanded.flat(2), ...last], result: signature.getReturnType() }));
        });
    }

    /** The lists of parameters that a declared one stands for. */
    expansions(parameter) {
        const type = this.checker.getTypeOfSymbol(parameter);
        const { dotDotDotToken, questionToken } = parameter.valueDeclaration;
        const isSpread = dotDotDotToken && variantsOf(type).every((it) => this.checker.isTupleType(it));
        if (!isSpread) return [[{ type, isRequired: !dotDotDotToken && !questionToken }]];

        return variantsOf(type).map((tuple) => this.checker.getTypeArguments(tuple).map((item, at) => ({ type: item, isRequired: at < tuple.target.minLength })));
    }
}

/** The types of a module's exports by name. A class has two: that of its instances, and its own. */
function exportsOf(checker, file) {
    return checker.getExportsOfModule(checker.getSymbolAtLocation(file)).flatMap((exported) => {
        const symbol = exported.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(exported) : exported;
        const isValue = symbol.flags & ts.SymbolFlags.Value && !exported.declarations.some(ts.isTypeOnlyExportDeclaration);
        return [
            ...(symbol.flags & ts.SymbolFlags.Type ? [[`type ${exported.name}`, checker.getDeclaredTypeOfSymbol(symbol)]] : []),
            ...(isValue ? [[exported.name, checker.getTypeOfSymbol(symbol)]] : []),
        ];
    });
}

/** The members that a file adds to the interfaces of others, such as the element's events. */
function augmentationsIn(checker, node) {
    if (ts.isSourceFile(node)) return node.statements.filter(ts.isModuleDeclaration).flatMap((it) => augmentationsIn(checker, it));
    if (ts.isModuleDeclaration(node)) return node.body.statements.flatMap((it) => augmentationsIn(checker, it));
    if (!ts.isInterfaceDeclaration(node)) return [];
    return node.members.map(({ name, type }) => [`${node.name.text}.${name.text}`, checker.getTypeFromTypeNode(type)]);
}

/**
 * Compares two versions of a package. Each has its `folder`, and `entries`: the files with declarations, by entry point.
 * Returns the number of released items, and their breaking changes.
 */
export function compareTypes(released, today) {
    const program = ts.createProgram([released, today].flatMap(({ entries }) => Object.values(entries)), OPTIONS);
    const checker = program.getTypeChecker();
    const [before, after] = [released, today].map(({ folder, entries }) => {
        const exported = Object.entries(entries).flatMap(([entry, file]) =>
            exportsOf(checker, program.getSourceFile(file)).map(([name, type]) => [`${entry}: ${name}`, type]),
        );
        const files = program.getSourceFiles().filter(({ fileName }) => fileName.startsWith(`${folder}/`));
        return new Map([...exported, ...files.flatMap((file) => augmentationsIn(checker, file))]);
    });

    const comparison = new Comparison(checker);
    const breaks = [...before].flatMap(([name, type]) => (after.has(name) ? [...comparison.types(type, after.get(name), name, false)] : `${name} is gone`));
    return { count: before.size, breaks };
}
