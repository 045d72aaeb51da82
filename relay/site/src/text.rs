//! Text for people, and as HTML and XML have it.

use askama::filters::Escaper;
use chrono::{DateTime, Datelike, Utc};
use std::{
    fmt::{self, Write},
    time::Duration,
};

/// The escaper of all templates. Unlike that of askama, it also replaces what is not [`printable`].
#[derive(Clone, Copy)]
pub(crate) struct Markup;

impl Escaper for Markup {
    fn write_escaped_str<W: Write>(&self, mut out: W, text: &str) -> fmt::Result {
        text.chars().try_for_each(|c| match c {
            '&' => out.write_str("&amp;"),
            '<' => out.write_str("&lt;"),
            '>' => out.write_str("&gt;"),
            '"' => out.write_str("&quot;"),
            '\'' => out.write_str("&#39;"),
            c => out.write_char(printable(c)),
        })
    }
}

/// A character, or a replacement for those that XML forbids or that change the direction of what follows.
pub(crate) fn printable(c: char) -> char {
    let is_special =
        matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{fffe}' | '\u{ffff}');
    if c.is_control() || is_special { char::REPLACEMENT_CHARACTER } else { c }
}

/// Both ends of an account's address. An impostor finds one with the same beginning within minutes.
pub(crate) fn short_address(address: &str) -> String {
    const SHOWN: usize = 6;
    let end = address.get(address.len().saturating_sub(SHOWN)..).unwrap_or_default();
    format!("{address:.SHOWN$}…{end}")
}

/// `1 viewer` or `2 viewers`.
pub(crate) fn count(number: u64, unit: &str) -> String {
    format!("{number} {unit}{}", if number == 1 { "" } else { "s" })
}

/// A number of bytes.
pub(crate) fn size(bytes: u64) -> String {
    let units = [(1_000_000_000, "GB"), (1_000_000, "MB"), (1_000, "kB")];
    match units.into_iter().find(|(unit, _)| bytes >= *unit) {
        Some((unit, name)) if bytes / unit >= 100 => format!("{} {name}", bytes / unit),
        Some((unit, name)) => format!("{}.{} {name}", bytes / unit, bytes % unit / (unit / 10)),
        None => format!("{bytes} bytes"),
    }
}

/// A length in whole seconds, rounded as players show it.
pub(crate) fn seconds(duration: Duration) -> u64 {
    duration.saturating_add(Duration::from_millis(500)).as_secs().max(1)
}

/// `1:34:20` or `0:40`.
pub(crate) fn clock(duration: Duration) -> String {
    match seconds(duration) {
        all @ 3600.. => format!("{}:{:02}:{:02}", all / 3600, all / 60 % 60, all % 60),
        all => format!("{}:{:02}", all / 60, all % 60),
    }
}

/// `1 hour 34 minutes` or `40 seconds`.
pub(crate) fn length(duration: Duration) -> String {
    let all = seconds(duration);
    let minutes = all.saturating_add(30) / 60;
    match (minutes / 60, minutes % 60) {
        _ if all < 90 => count(all, "second"),
        (0, minutes) => count(minutes, "minute"),
        (hours, 0) => count(hours, "hour"),
        (hours, minutes) => format!("{} {}", count(hours, "hour"), count(minutes, "minute")),
    }
}

/// A time in milliseconds since 1970.
pub(crate) fn time(ms: u64) -> DateTime<Utc> {
    i64::try_from(ms).ok().and_then(DateTime::from_timestamp_millis).unwrap_or_default()
}

/// A day in UTC, without its year if that is the one of `now_ms`.
pub(crate) fn day(ms: u64, now_ms: Option<u64>) -> String {
    let is_this_year = now_ms.is_some_and(|now_ms| time(now_ms).year() == time(ms).year());
    time(ms).format(if is_this_year { "%-d %B" } else { "%-d %B %Y" }).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn figures_are_written_for_people() {
        assert_eq!([999, 1_234_567, 106_500].map(size), ["999 bytes", "1.2 MB", "106 kB"]);
        let lengths = [39_600, 725_000, 3_590_000, 5_660_000].map(Duration::from_millis);
        assert_eq!(lengths.map(clock), ["0:40", "12:05", "59:50", "1:34:20"]);
        assert_eq!(
            lengths.map(length),
            ["40 seconds", "12 minutes", "1 hour", "1 hour 34 minutes"]
        );
        assert_eq!([day(0, Some(9)), day(0, Some(1 << 40))], ["1 January", "1 January 1970"]);
    }

    proptest! {
            #[test]
            fn any_text_stays_text(text in "[<>&\"'a\u{1b}\u{202e}\n]{0,20}") {
                let mut escaped = String::new();
    Markup.write_escaped_str(&mut escaped, &text).unwrap();
                let special = ['<', '>', '"', '\'', '\u{1b}', '\u{202e}', '\n'];
                prop_assert!(!escaped.contains(special));
                prop_assert_eq!(escaped.matches('&').count(), escaped.matches(';').count());
            }
        }
}
