//! Text for people: names that others chose, counts, sizes and dates.

use std::time::{Duration, UNIX_EPOCH};

use humantime_serde::re::humantime;
use indicatif::HumanBytes;
use nsn_runtime::{Balance, UNIT};

/// Last second that `humantime` formats: the end of the year 9999.
const LAST_SECOND: u64 = 253_402_300_799;

/// Text without control characters, which are written as in Rust: `\n`, `\u{1b}`. A name from
/// elsewhere could otherwise move the cursor, change colours or pretend to be another line.
pub(super) fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if is_control(c) {
            escaped.extend(c.escape_default());
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// Whether a terminal interprets a character instead of printing it: control characters, line and
/// paragraph separators, and characters that change the direction of the text after them.
pub(super) fn is_control(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Rows as lines with columns of equal width.
pub(super) fn align(rows: &[Vec<String>]) -> Vec<String> {
    let width = |column| {
        rows.iter().filter_map(|row| row.get(column)).map(|it: &String| it.chars().count()).max()
    };
    let widths: Vec<usize> = (0..).map_while(width).collect();
    let line = |row: &Vec<String>| {
        let cells = row
            .iter()
            .zip(&widths)
            .map(|(cell, width)| format!("{cell}{}", " ".repeat(width + 2 - cell.chars().count())));
        cells.collect::<String>().trim_end().to_owned()
    };
    rows.iter().map(line).collect()
}

/// A number with its unit: `1 shard`, `2 shards`.
pub(super) fn count(number: u64, unit: &str) -> String {
    let plural = if number == 1 { "" } else { "s" };
    format!("{number} {unit}{plural}")
}

/// A size such as `3.34 MiB`.
pub(super) fn size(bytes: u64) -> String {
    HumanBytes(bytes).to_string()
}

/// An amount in UNIT, with all its decimals: `2.5`.
pub(super) fn exact_units(amount: Balance) -> String {
    let text = format!("{}.{:012}", amount / UNIT, amount % UNIT);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// An amount in UNIT, rounded up to thousandths.
pub(super) fn units(amount: Balance) -> String {
    exact_units(amount.div_ceil(UNIT / 1000).saturating_mul(UNIT / 1000))
}

/// A balance in UNIT. Unlike what has to be paid, it is rounded down to thousandths.
pub(super) fn units_left(balance: Balance) -> String {
    units(balance - balance % (UNIT / 1000))
}

/// The day of a Unix time in milliseconds, in UTC: `2026-12-22`. `-` if the time is 0: unknown.
pub(super) fn day(unix_ms: u64) -> String {
    if unix_ms == 0 {
        return "-".into();
    }
    let seconds = (unix_ms / 1000).min(LAST_SECOND);
    let time = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(seconds));
    time.to_string().chars().take("2026-12-22".len()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(escape("Ää 电影 \\ 'x'.mp4"), "Ää 电影 \\ 'x'.mp4");
        assert_eq!(escape("a\n\u{1b}[31mred\u{7f}"), "a\\n\\u{1b}[31mred\\u{7f}");
        // Would be shown as "a4pm.exe".
        assert_eq!(escape("a\u{202e}exe.mp4"), "a\\u{202e}exe.mp4");
    }

    #[test]
    fn counts_amounts_and_days_are_readable() {
        assert_eq!([0, 1, 2].map(|n| count(n, "shard")), ["0 shards", "1 shard", "2 shards"]);
        assert_eq!([size(7), size(3_500_000)], ["7 B", "3.34 MiB"]);
        assert_eq!([0, 1, UNIT * 5 / 2].map(units), ["0", "0.001", "2.5"]);
        assert_eq!([1, 10 * UNIT].map(exact_units), ["0.000000000001", "10"]);
        assert_eq!(day(1_798_000_000_000), "2026-12-23");
        assert_eq!(day(0), "-");
        assert_eq!(day(u64::MAX), "9999-12-31");
    }

    proptest! {
        #[test]
        fn escaped_text_has_no_control_characters(text: String) {
            prop_assert!(!escape(&text).chars().any(is_control));
        }
    }
}
