/** Makes the search list guides before the reference, and expert settings and pages for maintainers last. */
{
    /** @typedef {{ ref: string, score: number }} Result */

    /** Factors for the score of a result, by the path of its page. The first match counts. */
    const WEIGHTS = [
        { path: /^(docs\/(design\/|settings-expert)|scripts\/|node\/tests\/|ARCHITECTURE|CONTRIBUTING)/, factor: 0.05 },
        { path: /^docs\/(reference\/|commands|settings|metrics|json-rpc|protocol|benchmarks)/, factor: 0.5 },
    ];

    /**
     * @param {Result} result
     * @returns {number}
     */
    const weightedScore = ({ ref, score }) => {
        const url = Reflect.get(window, 'search').doc_urls[ref];
        return score * (WEIGHTS.find(({ path }) => path.test(url))?.factor ?? 1);
    };

    // mdBook has no setting for the weight of a page, so this wraps the method of its search library.
    const index = Reflect.get(window, 'elasticlunr').Index.prototype;
    /** @type {(query: string, options: object) => Result[]} */
    const search = index.search;

    /** @type {typeof search} */
    index.search = function (query, options) {
        return search.call(this, query, options).sort((first, second) => weightedScore(second) - weightedScore(first));
    };
}
