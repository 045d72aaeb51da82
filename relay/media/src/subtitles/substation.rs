//! The cues of SubStation Alpha, versions 4 and 4+.

use super::{Cue, SubtitleError, time};
use std::collections::HashMap;

/// Columns of events in a file that does not name them.
const DEFAULT_FORMAT: &str = "Layer,Start,End,Style,Name,MarginL,MarginR,MarginV,Effect,Text";

/// Maximum number of columns. Styles have 23.
const MAX_COLUMNS: usize = 32;

/// What WebVTT can show of a style or of override codes.
#[derive(Clone, Copy, Default)]
struct Style {
    is_italic: bool,
    is_bold: bool,
    is_underlined: bool,
    is_at_top: bool,
}

impl Style {
    /// Applies an override code without its backslash. `\r` returns to `base`.
    fn apply(&mut self, code: &str, base: Self) {
        let name = code.trim_end_matches(|c: char| c.is_ascii_digit());
        let value: Option<u32> = code.strip_prefix(name).and_then(|digits| digits.parse().ok());
        match name {
            "i" => self.is_italic = value.map_or(base.is_italic, |value| value > 0),
            "b" => self.is_bold = matches!(value, Some(1 | 600..)),
            "u" => self.is_underlined = value == Some(1),
            "an" => self.is_at_top = matches!(value, Some(7..=9)),
            "a" => self.is_at_top = matches!(value, Some(5..=7)),
            _ if name.starts_with('r') => *self = Self { is_at_top: self.is_at_top, ..base },
            _ => {}
        }
    }

    /// Names of the WebVTT spans that show it.
    fn spans(self) -> Vec<char> {
        let all = [('i', self.is_italic), ('b', self.is_bold), ('u', self.is_underlined)];
        all.into_iter().filter_map(|(name, is_on)| is_on.then_some(name)).collect()
    }
}

pub(super) fn cues(text: &str) -> Result<Vec<Cue<'_>>, SubtitleError> {
    let mut cues = Vec::new();
    let mut styles = HashMap::new();
    let mut columns = columns_of(DEFAULT_FORMAT);
    let mut is_version_4 = false;
    for (number, line) in (1..).zip(text.lines()) {
        if line.starts_with('[') {
            is_version_4 = line.trim().eq_ignore_ascii_case("[V4 Styles]");
            columns = columns_of(DEFAULT_FORMAT);
        }
        let Some((kind, rest)) = line.split_once(':') else { continue };
        let field = |name: &str| {
            let column = columns.iter().position(|column| column.eq_ignore_ascii_case(name))?;
            rest.splitn(columns.len(), ',').nth(column).map(str::trim)
        };

        match kind {
            "Format" => columns = columns_of(rest),
            "Style" => {
                // Many files set all text in bold, which is a choice of font and no emphasis.
                let is_italic = matches!(field("Italic"), Some("-1" | "1"));
                let top = if is_version_4 { ["5", "6", "7"] } else { ["7", "8", "9"] };
                let is_at_top =
                    field("Alignment").is_some_and(|alignment| top.contains(&alignment));
                styles.insert(field("Name"), Style { is_italic, is_at_top, ..Style::default() });
            }
            "Dialogue" => {
                // `\p1` begins a drawing.
                let Some(text) = field("Text").filter(|text| !text.contains("\\p1")) else {
                    continue;
                };
                let start = field("Start").and_then(time).ok_or(SubtitleError::Time(number))?;
                let end = field("End").and_then(time).ok_or(SubtitleError::Time(number))?;

                let mut style = styles.get(&field("Style")).copied().unwrap_or_default();
                let lines = vec![with_spans(text, &mut style).into()];
                cues.push(Cue { start, end, lines, is_at_top: style.is_at_top });
            }
            _ => {}
        }
    }
    Ok(cues)
}

fn columns_of(format: &str) -> Vec<&str> {
    format.split(',').map(str::trim).take(MAX_COLUMNS).collect()
}

/// The text of an event with spans instead of its override codes, which are applied to `style`.
fn with_spans(mut text: &str, style: &mut Style) -> String {
    let base = *style;
    let mut converted = String::new();
    let mut open = Vec::new();
    let mut append = |words: &str, spans: Vec<char>| {
        if spans != open {
            converted.extend(open.iter().rev().flat_map(|name| ['<', '/', *name, '>']));
            converted.extend(spans.iter().flat_map(|name| ['<', *name, '>']));
            open = spans;
        }
        converted += words;
    };

    while let Some((words, rest)) = text.split_once("{\\")
        && let Some((codes, rest)) = rest.split_once('}')
    {
        if !words.is_empty() {
            append(words, style.spans());
        }
        codes.split('\\').for_each(|code| style.apply(code.trim(), base));
        text = rest;
    }
    if !text.is_empty() {
        append(text, style.spans());
    }
    append("", Vec::new());
    converted
}
