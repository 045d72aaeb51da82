/** The languages that the upload page offers for subtitles. The browser has their names. */

const LETTERS = [...'abcdefghijklmnopqrstuvwxyz'];

/** @type {(locale: string) => Intl.DisplayNames} */
const namesIn = (locale) => new Intl.DisplayNames(locale, { type: 'language', fallback: 'none' });

const ENGLISH = namesIn('en');

/** The current tags of two letters. */
const TAGS = LETTERS.flatMap((first) => LETTERS.map((second) => first + second)).filter(
    (tag) => ENGLISH.of(tag) && Intl.getCanonicalLocales(tag)[0] === tag,
);

/** The entries of a `<datalist>`. @type {() => HTMLOptionElement[]} */
export const languageOptions = () => TAGS.map((tag) => new Option(ENGLISH.of(tag), tag));

/** The tag for what a person has entered: `de` for "German" or "Deutsch". @type {(text: string) => string} */
export function languageTag(text) {
    const entered = text.trim();
    if (/^[a-z]{0,3}(-|$)/i.test(entered)) return entered;

    /** @param {string} tag */
    const isNamed = (tag) => [ENGLISH, namesIn(tag)].some((names) => names.of(tag)?.toLowerCase() === entered.toLowerCase());
    return TAGS.find(isNamed) ?? entered;
}
