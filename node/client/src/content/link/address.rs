//! The parser of content ids and links on the command line, as people paste them.

use std::str::FromStr;

use nsn_relay::ContentId;

use super::parse_name;
use crate::{
    content::known::IdPrefix,
    parse_account,
    private::{Key, split_at_key},
};

/// The owner in the link of an upload.
const UPLOAD_OWNER: &str = "-";

/// The path segments that an id follows. Elsewhere in a URL, a few hexadecimal digits may be the name of a link.
const ID_FOLDERS: [&str; 5] = ["watch", "film", "embed", "private", "content"];

/// What precedes a link that was copied from a sentence.
const OPENING_MARKS: [char; 12] = ['<', '(', '[', '{', '"', '\'', '`', '*', '“', '„', '‘', '«'];

/// A film, and its key if it is private. Commands that need no key parse only a [`Film`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FilmAddress {
    pub(crate) film: Film,
    pub(crate) key: Option<Key>,
}

/// `ID`, `OWNER/NAME`, or a URL with one of them. The URL's host, query and fragment are ignored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Film {
    Id(IdPrefix),
    Link { owner: String, name: String },
}

impl FromStr for FilmAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let film = text.parse()?;
        let key = split_at_key(text).map(|parts| parts.key.parse()).transpose()?;
        if key.is_none() && path_of(text).contains("/private/") {
            return Err("the link of a private film ends with #k= and its key".into());
        }
        Ok(Self { film, key })
    }
}

impl FromStr for Film {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.contains('/') && text.trim().contains(char::is_whitespace) {
            return Err("a link has no spaces: give each link as an argument of its own".into());
        }

        let segments: Vec<_> = path_of(text).split('/').collect();
        let id = match segments[..] {
            [id] => id,
            [.., "v1", "content", id, _] => id,
            [.., owner, name] if owner == UPLOAD_OWNER || parse_account(owner).is_ok() => {
                return Ok(Self::Link { owner: owner.into(), name: parse_name(stem(name))? });
            }
            [.., folder, id]
                if ID_FOLDERS.contains(&folder) || stem(id).parse::<ContentId>().is_ok() =>
            {
                stem(id)
            }
            _ => {
                return Err("the link names no film: it must end with a content id of 64 hex digits, or with OWNER/NAME".into());
            }
        };
        id.parse().map(Self::Id)
    }
}

/// A link without its query, its fragment and the punctuation around it. Mail programs may write `#` as `%23`.
fn path_of(text: &str) -> &str {
    let text = text.trim().trim_start_matches(OPENING_MARKS);
    let end = ["#", "%23", "?", "&"].iter().filter_map(|mark| text.find(mark)).min();
    let path = end.and_then(|end| text.get(..end)).unwrap_or(text);
    path.trim_end_matches(|c: char| !c.is_alphanumeric() && c != '-')
}

/// A path segment without its extension.
fn stem(segment: &str) -> &str {
    segment.split_once('.').map_or(segment, |(stem, _)| stem)
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, sample::select};

    use super::*;
    use crate::private::hide_keys;

    const OWNERS: &[&str] = &["-", "5FHneW46xGXgs5mUiveU4sbTyGBzmstUspZC92UhjJM694ty"];
    const SITES: &[&str] =
        &["", "/", "https://a.example/", "http://[::1]:9080/films/", "a.example/"];
    const SURROUNDINGS: &[&str] =
        &["@", " @\n", "@.", "(@),", "<@>", "“@”", "[film](@)", "@&utm_source=x", "@?t=3&from=a/b"];
    const KEY: &str = "yqdlZ-tYemfogSmv7Ws5PQ";

    /// A film, and a path that names it.
    fn paths() -> impl Strategy<Value = (Film, String)> {
        const OF_ID: &[&str] = &[
            "watch/@",
            "watch/@/",
            "watch/@.m3u",
            "embed/@",
            "private/@",
            "private/embed/@",
            "poster/@",
            "v1/content/@",
            "v1/content/@.mp4",
            "v1/content/@/film.m3u8",
            "v1/manifest/@",
        ];
        const OF_LINK: &[&str] = &[
            "film/@",
            "film/@.m3u",
            "embed/@",
            "private/@",
            "private/embed/@",
            "v1/link/@",
            "v1/link/@.mp4",
        ];

        let by_id = ("[0-9a-f]{64}", select(OF_ID))
            .prop_map(|(id, form)| (Film::Id(id.parse().unwrap()), form.replace('@', &id)));
        let by_link = (select(OWNERS), "[a-z0-9][a-z0-9-]{0,31}", select(OF_LINK)).prop_map(
            |(owner, name, form)| {
                let path = form.replace('@', &format!("{owner}/{name}"));
                (Film::Link { owner: owner.into(), name }, path)
            },
        );
        prop_oneof![by_id, by_link]
    }

    proptest! {
        #[test]
        fn pasted_link_names_its_film_and_key(
            (film, path) in paths(),
            site in select(SITES),
            around in select(SURROUNDINGS),
            mark in select(&["#k=", "%23k=", "?t=3#k=", "#t=3&k="][..]),
            secret in any::<[u8; 32]>(),
        ) {
            prop_assume!(!site.is_empty() || !around.starts_with('['));
            let pasted = |end: &str| around.replace('@', &format!("{site}{path}{end}"));
            let key = Key::of_secret(secret);
            let with_key = pasted(&format!("{mark}{}", key.encode()));

            for text in [&pasted(""), &pasted("#k=cut"), &with_key] {
                prop_assert_eq!(text.parse::<Film>(), Ok(film.clone()), "{}", text);
            }
            prop_assert_eq!(with_key.parse::<FilmAddress>(), Ok(FilmAddress { film, key: Some(key) }));
            prop_assert_eq!(hide_keys(&with_key), pasted(&format!("{mark}…")));
        }

        #[test]
        fn neither_film_nor_error_has_the_key(start in "(-/|watch/|\\PC){0,8}", end in "\\PC{0,8}") {
            let parsed = format!("{:?}", format!("{start}#k={KEY}{end}").parse::<Film>());
            prop_assert!(!parsed.contains(KEY), "{}", parsed);
        }
    }

    #[test]
    fn address_of_a_private_film_needs_its_whole_key() {
        assert_eq!(
            format!("-/one#k={KEY}").parse::<FilmAddress>().unwrap().key.unwrap().encode(),
            KEY
        );
        for cut in ["https://a.example/private/-/one", "-/one#k=yqdlZ"] {
            assert!(cut.parse::<FilmAddress>().unwrap_err().contains("#k="), "{cut}");
        }
    }

    #[test]
    fn other_urls_name_no_film() {
        for wrong in [
            "https://a.example/",
            "https://a.example/film/mistyped/abcdef123456",
            "https://a.example/film/-/",
            "https://a.example/film/-/one https://a.example/film/-/two",
            "abcdef.mp4",
        ] {
            assert!(wrong.parse::<Film>().is_err(), "{wrong}");
        }
    }
}
