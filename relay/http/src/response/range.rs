//! The `Range` header (RFC 9110, 14.2).

use std::ops::Range;

/// Maximum number of ranges in a request. Only the first satisfiable one is answered, which a
/// server may do; more ranges than this are refused.
const MAX_RANGES: usize = 8;

/// The part of a content that a request asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Requested {
    /// All of it: there is no `Range` header, or one in another unit.
    Whole,
    /// These bytes, which are within the content and at least one.
    Part(Range<u64>),
    /// No range is within the content, or there are too many.
    Unsatisfiable,
}

/// Evaluates a `Range` header for a content of `total` bytes, at least 1. As RFC 9110 demands, a
/// header that is not valid is ignored.
pub(crate) fn requested(header: Option<&str>, total: u64) -> Requested {
    let Some((unit, set)) = header.and_then(|text| text.split_once('=')) else {
        return Requested::Whole;
    };
    if !unit.trim().eq_ignore_ascii_case("bytes") {
        return Requested::Whole;
    }
    if set.split(',').count() > MAX_RANGES {
        return Requested::Unsatisfiable;
    }
    let mut first = None;
    for text in set.split(',').map(str::trim).filter(|text| !text.is_empty()) {
        let Some(range) = parse(text, total) else { return Requested::Whole };
        first = first.or((!range.is_empty()).then_some(range));
    }
    first.map_or(Requested::Unsatisfiable, Requested::Part)
}

/// The bytes `wanted` of what these ranges make up, as ranges.
pub(crate) fn select(ranges: &[Range<u64>], wanted: &Range<u64>) -> Vec<Range<u64>> {
    let mut before = 0;
    let mut within = |range: &Range<u64>| {
        let len = range.end - range.start;
        let [start, end] =
            [wanted.start, wanted.end].map(|at| range.start + at.saturating_sub(before).min(len));
        before += len;
        (start < end).then_some(start..end)
    };
    ranges.iter().filter_map(&mut within).collect()
}

/// Parses `FIRST-LAST`, `FIRST-` or `-LENGTH`. The range is empty if it is not within the content.
fn parse(text: &str, total: u64) -> Option<Range<u64>> {
    let (first, last) = text.split_once('-')?;
    match (first.trim(), last.trim()) {
        ("", length) => Some(total.saturating_sub(number(length)?)..total),
        (first, "") => Some(number(first)?..total),
        (first, last) => {
            let (first, last) = (number(first)?, number(last)?);
            (first <= last).then(|| first..last.saturating_add(1).min(total))
        }
    }
}

/// Parses digits. A number that is too large for a content counts as the largest.
fn number(digits: &str) -> Option<u64> {
    let is_number = !digits.is_empty() && digits.bytes().all(|digit| digit.is_ascii_digit());
    is_number.then(|| digits.parse().unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn ranges_of_players_are_understood() {
        use Requested::{Part, Unsatisfiable, Whole};
        for (header, expected) in [
            ("bytes=0-", Part(0..1000)),
            ("bytes=0-0", Part(0..1)),
            ("bytes=200-299", Part(200..300)),
            ("bytes=900-5000", Part(900..1000)),
            ("bytes=-100", Part(900..1000)),
            ("bytes=-5000", Part(0..1000)),
            ("Bytes = 5-9", Part(5..10)),
            ("bytes=1000-, 10-19, 0-1", Part(10..20)),
            ("bytes=0-99999999999999999999999999", Part(0..1000)),
            ("bytes=1000-", Unsatisfiable),
            ("bytes=-0", Unsatisfiable),
            ("bytes=", Unsatisfiable),
            ("bytes=0-0,1-1,2-2,3-3,4-4,5-5,6-6,7-7,8-8", Unsatisfiable),
            ("bytes=9-5", Whole),
            ("bytes=a-b", Whole),
            ("bytes=-", Whole),
            ("bytes=+1-2", Whole),
            ("items=0-5", Whole),
            ("nonsense", Whole),
        ] {
            assert_eq!(requested(Some(header), 1000), expected, "{header}");
        }
        assert_eq!(requested(None, 1000), Whole);
    }

    proptest! {
        #[test]
        fn part_is_within_the_content(header in "bytes=[0-9, -]{0,30}", total in 1u64..5000) {
            if let Requested::Part(range) = requested(Some(&header), total) {
                prop_assert!(range.start < range.end && range.end <= total);
            }
        }

        #[test]
        fn any_text_is_accepted(header: String, total in 1u64..5000) {
            requested(Some(&header), total);
        }
    }
}
