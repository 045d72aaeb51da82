//! What a sender says about its stream. It follows the init segment in a `free` box, so heads sign it, and
//! players skip it. A film does not have it.

use nsn_shard::live::MAX_FURTHER_QUALITIES;
use serde::{Deserialize, Serialize};

/// Maximum length of a title in characters, and of a chat's address in bytes.
const MAX_TITLE: usize = 100;
const MAX_CHAT: usize = 300;

/// Maximum length of the box in bytes.
const MAX_LEN: usize = 4096;

/// The type of the box, and what precedes the JSON in it.
const MARK: &[u8] = b"freensn/show/1";

/// A show. Senders without one get the default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Show {
    /// See [`parse_title`].
    pub title: Option<String>,
    /// See [`parse_chat`].
    pub chat: Option<String>,
    /// Whether the stream becomes a public film even if its sender never returns. `None` leaves the film to the
    /// sender.
    pub film: Option<bool>,
    /// The sender's promise for low-latency HLS: the maximum duration of its parts, in milliseconds. Without one,
    /// the show has the same bytes as in version 0.2.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub part_target: Option<u16>,
    /// Whether the sender makes a [film file](crate::film) of it. A super-node that has lost the sender makes the
    /// same form, so that both get the same id.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub film_file: bool,
    /// The qualities from number 1 on, the best first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub qualities: Vec<Quality>,
}

/// A further quality of a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Quality {
    /// Width of its picture in pixels; 0 for sound alone.
    pub width: u16,
    /// Height of its picture in pixels; 0 for sound alone.
    pub height: u16,
    /// Its expected rate with sound, in bits per second.
    pub bit_rate: u32,
}

impl Quality {
    /// Whether it has a picture.
    pub const fn has_video(&self) -> bool {
        self.height > 0
    }
}

impl Show {
    /// Whether a super-node stores its parts, so that viewers can rewind.
    pub fn is_stored(&self) -> bool {
        self.film != Some(false)
    }

    /// An init segment with this show.
    pub fn append_to(&self, init_segment: &[u8]) -> Vec<u8> {
        let json = serde_json::to_vec(self).unwrap_or_default();
        let len = u32::try_from(size_of::<u32>() + MARK.len() + json.len()).unwrap_or(0);
        [init_segment, &len.to_be_bytes(), MARK, &json].concat()
    }

    /// Splits a stream's init segment into that of its film and the show. Invalid texts are left out.
    pub fn split(init_segment: &[u8]) -> (&[u8], Self) {
        let found = || {
            // It follows `ftyp` and `moov`.
            let rest = skip_box(skip_box(init_segment)?).filter(|rest| rest.len() <= MAX_LEN)?;
            let json = rest.get(size_of::<u32>()..)?.strip_prefix(MARK)?;
            let mut show: Self = serde_json::from_slice(json).ok()?;
            show.qualities.truncate(MAX_FURTHER_QUALITIES.into());

            let title = show.title.and_then(|text| parse_title(&text).ok());
            let chat = show.chat.and_then(|text| parse_chat(&text).ok());
            Some((init_segment.strip_suffix(rest)?, Self { title, chat, ..show }))
        };
        found().unwrap_or((init_segment, Self::default()))
    }
}

fn skip_box(bytes: &[u8]) -> Option<&[u8]> {
    bytes.get(u32::from_be_bytes(*bytes.first_chunk()?) as usize..)
}

/// Checks the title of a show.
///
/// # Errors
/// Unless it is one line of at most 100 characters.
pub fn parse_title(text: &str) -> Result<String, String> {
    let title = text.trim();
    if title.is_empty() {
        return Err("the title is empty: enter at least one character".into());
    }
    if let Some(wrong) = title.chars().find(|c| c.is_control()) {
        return Err(format!("the title contains the control character {wrong:?}: remove it"));
    }

    let len = title.chars().count();
    if len > MAX_TITLE {
        return Err(format!(
            "the title is too long: {len} characters, limit {MAX_TITLE}. Shorten it"
        ));
    }
    Ok(title.into())
}

/// Checks the address of a chat.
///
/// # Errors
/// Unless it is an https address of at most 300 bytes. A user name, which could pose as the host, is refused.
pub fn parse_chat(text: &str) -> Result<String, String> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || ".-:[]".contains(c);
    let has_host =
        chat_host(text).is_some_and(|host| !host.is_empty() && host.chars().all(is_plain));
    if !has_host || text.contains(|c: char| c.is_control() || c == ' ') {
        return Err(
            "the chat URL is invalid: use https://HOST/PATH, without spaces or a user name".into(),
        );
    }

    let len = text.len();
    if len > MAX_CHAT {
        return Err(format!(
            "the chat URL is too long: {len} bytes, limit {MAX_CHAT}. Use a shorter URL"
        ));
    }
    Ok(text.into())
}

/// The host in the address of a chat.
pub fn chat_host(chat: &str) -> Option<&str> {
    chat.strip_prefix("https://")?.split(['/', '?', '#']).next()
}

#[cfg(test)]
mod tests {
    use super::*;

    const INIT_SEGMENT: &[u8] = b"\0\0\0\x08ftyp\0\0\0\x09moov.";

    #[test]
    fn show_is_split_from_its_init_segment() {
        let chat = Some("https://chat.example/#/a".into());
        let show = Show {
            title: Some("я".repeat(MAX_TITLE)),
            chat,
            film: Some(true),
            part_target: Some(600),
            film_file: true,
            qualities: vec![Quality { width: 640, height: 360, bit_rate: 900_000 }],
        };
        assert_eq!(Show::split(&show.append_to(INIT_SEGMENT)), (INIT_SEGMENT, show));
        assert_eq!(Show::split(INIT_SEGMENT), (INIT_SEGMENT, Show::default()));
    }

    #[test]
    fn show_without_a_promise_keeps_its_bytes() {
        let shown = Show::default().append_to(INIT_SEGMENT);
        assert!(shown.ends_with(br#"{"title":null,"chat":null,"film":null}"#));
    }

    #[test]
    fn node_does_not_trust_the_sender() {
        for chat in [
            "javascript:a()",
            "http://a",
            "https://",
            "https://a@b",
            "https://a\\b",
            "https://a/\n",
        ] {
            let show =
                Show { title: Some("a\x1b[2J".into()), chat: Some(chat.into()), ..Show::default() };
            assert_eq!(Show::split(&show.append_to(INIT_SEGMENT)).1, Show::default(), "{chat}");
        }
    }
}
