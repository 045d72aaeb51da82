/**
 * The verdicts of `nsn-node doctor` on the kinds of problems that a node reports, for the program in `NSN_NODE`.
 *
 * A released doctor fails at each kind that it does not know, and released alert rules fire for it. That is right for a
 * new fault, but a new warning would make a working node look broken.
 *
 *   problems.js record SOURCES          prints each kind with its verdict; SOURCES is the checkout of the release
 *   problems.js compare SOURCES RECORD  fails if a kind is gone or has another verdict, or if only the release fails at it
 */
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { join } from 'node:path';
import { json } from 'node:stream/consumers';
import { PROGRAM, run, startNode, stopAll } from '../nodes.js';
import { readRecord, report } from './report.js';

const ROOT = join(import.meta.dirname, '../../../..');

/** A kind that no doctor knows. */
const UNKNOWN = 'any_other_kind';

const read = (sources, path) => readFileSync(join(sources, path), 'utf8');

/** The kinds that the manual lists. */
function listedKinds(sources) {
    const [table] = /^\| `kind` .*?\n\n/ms.exec(read(sources, 'docs/metrics.md'));
    const rows = table.trim().split('\n').slice(2);
    return rows.flatMap((row) => row.split('|')[1].match(/\w+/g));
}

/** The words that today's doctor may treat as kinds, so that a warning is found also if the manual lacks it. */
const wordsOfDoctor = () => read(ROOT, 'node/client/src/doctor/checks/problems.rs').match(/(?<=")\w+(?=")/g);

/** Whether today's node has this name in its sources. */
const isReported = (kind) => spawnSync('git', ['grep', '-qF', `"${kind}"`, '*.rs', ':!node/client', ':!*tests*'], { cwd: ROOT }).status === 0;

/** Whether one of the alert rules selects a kind. */
function hasAlert(sources, kind) {
    const selectors = read(sources, 'scripts/monitoring/nsn.rules.yml').matchAll(/nsn_problem\{kind([=!])[=~]?"(.*?)"/g);
    return [...selectors].some(([, operator, pattern]) => new RegExp(`^(${pattern})$`).test(kind) === (operator === '='));
}

/** The doctor's findings about a node that reports these kinds. */
async function diagnose(node, kinds) {
    const problems = kinds.map((kind) => ({ kind, message: kind, cure: '' }));
    const proxy = createServer(async (request, response) => {
        const { id, method, params } = await json(request);
        const answer = method === 'node_v1_problems' ? { result: problems } : await node.request(method, params);
        response.setHeader('content-type', 'application/json').end(JSON.stringify({ ...answer, jsonrpc: '2.0', id }));
    });
    await once(proxy.listen(0, '127.0.0.1'), 'listening');

    const { stdout } = await run(PROGRAM, 'doctor', '--json', `--rpc-url=http://127.0.0.1:${proxy.address().port}`).catch((failure) => failure);
    proxy.close();
    return JSON.parse(stdout).findings;
}

/** The verdict on each kind. Some kinds hide others, so those are reported again. */
async function verdictsOn(node, kinds) {
    if (kinds.length === 0) return {};

    const findings = (await diagnose(node, kinds)).filter(({ facts }) => kinds.includes(facts.problem));
    assert.ok(findings.length > 0, `the doctor says nothing of ${kinds}`);
    const verdicts = Object.fromEntries(findings.map(({ facts, verdict }) => [facts.problem, verdict]));
    return { ...verdicts, ...(await verdictsOn(node, kinds.filter((kind) => !verdicts[kind]))) };
}

async function record(node, [sources]) {
    const verdicts = await verdictsOn(node, [UNKNOWN, ...listedKinds(sources)]);
    for (const entry of Object.entries(verdicts).sort()) console.log(entry.join(' '));
}

async function compare(node, [sources, file]) {
    const released = Object.fromEntries(readRecord(file));
    const today = await verdictsOn(node, [...Object.keys(released), ...listedKinds(ROOT), ...wordsOfDoctor()]);

    const breaks = [];
    for (const [kind, verdict] of Object.entries(today)) {
        const before = released[kind] ?? released[UNKNOWN];
        if (verdict !== before) breaks.push(`${kind} is a ${verdict} for today's doctor, but a ${before} for the released one`);
        if (hasAlert(sources, kind) && !hasAlert(ROOT, kind)) breaks.push(`${kind} raises an alert only with the released rules`);
        if (released[kind] && kind !== UNKNOWN && !isReported(kind)) breaks.push(`${kind} is no longer reported`);
    }
    report(listedKinds(ROOT).length, 'kinds of problems', breaks);
}

const [command, ...args] = process.argv.slice(2);
const node = await startNode('node', '--relay');
await { record, compare }[command](node, args).finally(stopAll);
