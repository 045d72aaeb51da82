//! The key in the link of a private film: finds it, and keeps it out of messages.

/// What precedes a key. Mail programs may write `#` as `%23`.
const KEY_MARKS: [&str; 3] = ["#k=", "%23k=", "&k="];

/// A text that is split around its first key.
pub(crate) struct KeyParts<'a> {
    before: &'a str,
    /// The characters of base64url that follow the mark, however many they are.
    pub(crate) key: &'a str,
    after: &'a str,
}

pub(crate) fn split_at_key(text: &str) -> Option<KeyParts<'_>> {
    let fragment = ["#", "%23"].iter().filter_map(|mark| text.find(mark)).min()?;
    let end_of = |mark: &&str| Some(fragment + text.get(fragment..)?.find(mark)? + mark.len());
    let (before, rest) = text.split_at(KEY_MARKS.iter().filter_map(end_of).min()?);

    let len = rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '-' && c != '_');
    let (key, after) = rest.split_at(len.unwrap_or(rest.len()));
    Some(KeyParts { before, key, after })
}

/// The text with `…` in place of the key in each link of a private film.
pub fn hide_keys(mut text: &str) -> String {
    let mut hidden = String::new();
    while let Some(KeyParts { before, after, .. }) = split_at_key(text) {
        hidden.extend([before, "…"]);
        text = after;
    }
    hidden + text
}
