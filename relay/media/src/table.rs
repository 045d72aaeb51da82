//! The table at the end of a film file, which names its parts. `docs/protocol.md` has the format.

use crate::language::is_tag;
use std::{collections::BTreeMap, ops::Range};

/// Name of the whole film file among its parts.
pub const WHOLE: &str = "film.mp4";

/// Name of the playlist that HLS players open.
pub const PLAYLIST: &str = "film.m3u8";

/// Maximum length of a table in bytes, of parts in it, and of ranges in a part.
pub(crate) const MAX_LEN: u64 = 64 * 1024;
const MAX_PARTS: usize = 256;
const MAX_RANGES: usize = 4;

/// The parts of a film file by name. Each has the start and the length of one or more ranges.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Table(pub(crate) BTreeMap<String, Vec<u64>>);

impl Table {
    /// Position of the table in a content of `total` bytes; `None` if that is no film file.
    pub fn position(media_type: &str, total: u64) -> Option<Range<u64>> {
        let len = media_type.split(';').skip(1).find_map(|it| it.strip_prefix("film="))?;
        let len = len.parse().ok().filter(|len| (1..=MAX_LEN).contains(len))?;
        Some(total.checked_sub(len)?..total)
    }

    /// Reads the table of a content of `total` bytes; `None` if it is not valid.
    pub fn decode(json: &[u8], total: u64) -> Option<Self> {
        let table = Self(serde_json::from_slice(json).ok()?);
        let is_plain = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'-');
        let is_within = |range: &[u64]| matches!(*range, [start, len] if len > 0 && start < total && len <= total - start);
        let is_valid = table.0.iter().all(|(name, numbers)| {
            (1..=64).contains(&name.len())
                && name.bytes().all(is_plain)
                && (1..=2 * MAX_RANGES).contains(&numbers.len())
                && numbers.chunks(2).all(is_within)
        });
        (is_valid && table.0.len() <= MAX_PARTS).then_some(table)
    }

    /// The ranges of the film file that make up a part.
    pub fn part(&self, name: &str) -> Option<Vec<Range<u64>>> {
        let (ranges, _) = self.0.get(name)?.as_chunks();
        Some(ranges.iter().map(|[start, len]| *start..start + len).collect())
    }

    /// The number of the film's qualities.
    pub fn qualities(&self) -> usize {
        self.0.keys().filter(|name| name.starts_with("quality.")).count()
    }

    /// The languages of its subtitles, which are the parts `subtitles.LANGUAGE.vtt`.
    pub fn subtitle_languages(&self) -> impl Iterator<Item = &str> {
        let names = self.0.keys();
        let languages =
            names.filter_map(|name| name.strip_prefix("subtitles.")?.strip_suffix(".vtt"));
        languages.filter(|language| is_tag(language))
    }

    /// The names of all parts, in the order of the file.
    pub fn names(&self) -> Vec<&str> {
        let mut names: Vec<&str> = self.0.keys().map(String::as_str).collect();
        names.sort_by_key(|name| self.0.get(*name));
        names
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_names_only_bytes_of_its_file() {
        let decode = |json: &str| Table::decode(json.as_bytes(), 100);
        let table = decode(r#"{"a.vtt":[90,10],"b":[5,1,0,2]}"#).unwrap();
        assert_eq!((table.part("b"), table.names()), (Some(vec![5..6, 0..2]), vec!["b", "a.vtt"]));
        let many: Vec<_> = (0..257).map(|name| format!(r#""{name}":[0,1]"#)).collect();
        let parts = [r#""a":[90,11]"#, r#""a":[1,0]"#, r#""a":[1]"#, r#""a":[]"#, r#""<":[0,1]"#];
        for wrong in parts.into_iter().chain([r#""a":[1,18446744073709551615]"#, &many.join(",")]) {
            assert_eq!(decode(&format!("{{{wrong}}}")), None, "{wrong}");
        }
        assert_eq!(Table::position("video/mp4;film=10;v=2", 100), Some(90..100));
        for wrong in ["video/mp4", "video/mp4;film=0", "video/mp4;film=101", "film=1"] {
            assert_eq!(Table::position(wrong, 100), None, "{wrong}");
        }
    }
}
