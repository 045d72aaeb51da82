/** The decisions of the upload page: its advice, and the status of a publication. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { advise, withoutCovered } from '../src/page/advice.js';
import { languageTag } from '../src/page/languages.js';
import { statusOf } from '../src/page/publication.js';
import { check } from '../src/upload/check.js';
import { matroskaSeconds } from '../src/upload/duration.js';
import { examine } from '../src/upload/examine.js';
import { CASES, fileOf } from './media-cases.js';

const PLAN = { isPrivate: false, hasConverter: false, hasSubtitles: false };
const MATROSKA = { type: 'video/x-matroska', obstacles: { container: 'Matroska' }, bitRate: 44e6, lacksDuration: false, takesSubtitles: false, parts: [] };

test('each finding of the check is said beforehand, and not again', async () => {
    const other = 'The location where the film was made was removed.';
    for (const row of CASES) {
        const file = new Blob([fileOf(row)]);
        const findings = await check(file);
        const { warnings, covered } = advise(await examine(file), PLAN);

        assert.ok(findings.every((finding) => warnings.join().includes(finding)), row.name);
        assert.equal(withoutCovered([other, ...findings].join(' '), covered), other, row.name);
    }
});

test('conversion replaces the warnings, unless the film is private or damaged', () => {
    const plan = { ...PLAN, hasConverter: true, hasSubtitles: true };
    const converted = advise(MATROSKA, plan);
    assert.deepEqual(converted.warnings, []);
    assert.match(converted.notes.join(), /will be converted.*without subtitles/);

    const encrypted = advise(MATROSKA, { ...plan, isPrivate: true });
    assert.match(encrypted.warnings.join(), /Matroska.*44 Mbit.*subtitles/);
    assert.match(encrypted.notes.join(), /^A private film is never converted/);

    assert.match(advise({ ...MATROSKA, obstacles: { isDamaged: true } }, plan).warnings[0], /damaged/);
});

test('a film file keeps its parts, unless subtitles are added', () => {
    const facts = { ...MATROSKA, type: 'video/mp4;film=99', obstacles: {}, takesSubtitles: true, parts: ['quality.1.m3u8', 'quality.2.m3u8'] };
    assert.deepEqual(advise(facts, PLAN).warnings, []);
    assert.match(advise(facts, { ...PLAN, hasSubtitles: true }).warnings.join(), /loses them/);
});

test('a Matroska duration follows its scale, and a file that is cut off has none', () => {
    // A segment of unknown size, whose info has a scale of 2 ms and a duration of 10,000.
    const head = Buffer.from('1a45dfa380' + '1853806701ffffffffffffff' + '1549a9668e' + '2ad7b1831e8480' + '448984461c4000', 'hex');
    assert.equal(matroskaSeconds(head), 20);
    for (let length = 0; length < head.length; length++) assert.ok(!matroskaSeconds(head.subarray(0, length)), String(length));
});

test('the status of a link follows its publication and the worker', () => {
    const converting = { link: 'a', stage: 'converting', percent: 42 };
    for (const { state = 'waiting', copies = 0, title = 'A', converts = true, isRunning = true, activity = null, label, progress } of [
        { label: 'Waiting for the upload worker' },
        { activity: { ...converting, link: 'b' }, label: 'Waiting for the upload worker' },
        { activity: converting, label: 'Converting', progress: 42 },
        { activity: converting, title: '', label: 'Preparing the film' },
        { activity: converting, converts: false, label: 'Preparing the film' },
        { activity: { ...converting, stage: 'registering' }, label: 'Registering' },
        { activity: converting, isRunning: false, label: 'The upload worker is not running' },
        { state: 'done', copies: 3, isRunning: false, label: 'Copied to 3 storage nodes' },
        { state: 'done', copies: 1, label: 'Copied to 1 storage node' },
        { state: 'failed', label: 'Not copied to storage nodes' },
    ]) {
        const status = statusOf({ name: 'a', title, publication: { state, copies, message: 'a reason' } }, { worker: { converts, is_running: isRunning }, activity });
        assert.equal(status.label, label);
        assert.equal(status.progress, progress);
        assert.match(status.message, /A reason\.$/);
    }
    assert.equal(statusOf({ name: 'a', publication: null }, { worker: { is_running: true }, activity: null }), undefined);
});

test('the name of a language becomes its tag', () => {
    assert.deepEqual(['German', ' deutsch', 'pt-BR', 'haw', ''].map(languageTag), ['de', 'de', 'pt-BR', 'haw', '']);
});
