//! Subtitles for browsers, which read WebVTT in UTF-8 only. Files from the internet are SubRip or
//! SubStation Alpha in any encoding, and follow no specification closely.

mod substation;

use chardetng::{EncodingDetector, Iso2022JpDetection, Utf8Detection};
use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};
use std::{borrow::Cow, time::Duration};

/// First line of a WebVTT file.
const SIGNATURE: &str = "WEBVTT";

/// Languages whose tag is not the top-level domain of a country that uses them.
const DOMAINS: &str = "zh-tw tw,zh-hant tw,zh-hk hk,ar eg,ca es,cs cz,da dk,el gr,en uk,et ee,fa ir,\
                       he il,ja jp,ko kr,sl si,sr rs,sv se,uk ua,ur pk,vi vn,zh cn";

/// Why subtitles cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SubtitleError {
    /// The time in the line with this number cannot be read. Browsers would drop its cue.
    #[error("line {0} has a time that cannot be read; times look like 00:01:02,500")]
    Time(usize),
    /// No line states a time in a known way.
    #[error("the file is neither WebVTT, SubRip nor SubStation Alpha")]
    Format,
}

/// The text of a file in a language, and the name of its encoding if that is a guess.
pub fn decode(file: &[u8], language: &str) -> (String, Option<&'static str>) {
    let known = match file {
        _ if Encoding::for_bom(file).is_some() => Some(UTF_8),
        [1..=255, 0, 1..=255, 0, ..] => Some(UTF_16LE),
        [0, 1..=255, 0, 1..=255, ..] => Some(UTF_16BE),
        _ => str::from_utf8(file).ok().map(|_| UTF_8),
    };
    let encoding = known.unwrap_or_else(|| {
        let language = language.to_ascii_lowercase();
        let mut domains = DOMAINS.split(',').filter_map(|pair| pair.split_once(' '));
        let domain = domains.find(|(tag, _)| language.starts_with(tag)).map(|(_, domain)| domain);
        let domain = domain.or(language.get(..2)).map(str::as_bytes);
        let mut detector = EncodingDetector::new(Iso2022JpDetection::Deny);
        detector.feed(file, true);
        let domain = domain.filter(|domain| domain.iter().all(u8::is_ascii_lowercase));
        detector.guess(domain, Utf8Detection::Deny)
    });
    // A byte order mark overrides the encoding.
    (encoding.decode(file).0.into_owned(), known.is_none().then(|| encoding.name()))
}

/// Converts subtitles to WebVTT, and moves all times by `delay`.
///
/// # Errors
/// See [`SubtitleError`].
pub fn to_webvtt(text: &str, delay: Duration) -> Result<String, SubtitleError> {
    let text = text.replace("\r\r\n", "\n").replace("\r\n", "\n").replace('\r', "\n");
    // Files that were joined have further byte order marks, and those of DOS a mark at their end.
    let text = text.replace(['\u{feff}', '\u{1a}', '\0'], "");
    if text.trim_start().starts_with(SIGNATURE) {
        return delayed(&text, delay);
    }
    let is_substation = text.lines().any(|line| line.trim() == "[Events]");
    let mut cues = if is_substation { substation::cues(&text) } else { subrip_cues(&text) }?;
    if cues.is_empty() {
        return Err(SubtitleError::Format);
    }
    cues.sort_by_key(|cue| cue.start);
    let mut converted = format!("{SIGNATURE}\n");
    for Cue { start, end, lines, is_at_top } in cues {
        let text = lines.join("\n");
        let is_at_top =
            is_at_top || ["\\an7", "\\an8", "\\an9"].iter().any(|tag| text.contains(tag));
        let settings = if is_at_top { " line:0" } else { "" };
        converted += &format!("\n{} --> {}{settings}\n", clock(start + delay), clock(end + delay));
        // An empty line would end the cue.
        for line in cue_text(&text).lines().map(str::trim).filter(|line| !line.is_empty()) {
            converted.extend([line, "\n"]);
        }
    }
    Ok(converted)
}

/// Text with the time in which it is shown.
struct Cue<'a> {
    start: Duration,
    end: Duration,
    lines: Vec<Cow<'a, str>>,
    is_at_top: bool,
}

/// Each line with times begins a cue, since numbers and empty lines are often missing.
fn subrip_cues(text: &str) -> Result<Vec<Cue<'_>>, SubtitleError> {
    let mut cues: Vec<Cue<'_>> = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        let is_clock =
            |text: &str| text.contains(':') && text.contains(|c: char| c.is_ascii_digit());
        match line.split_once("->").filter(|(from, to)| is_clock(from) && is_clock(to)) {
            Some((from, to)) => {
                // Positions may follow: `X1:40`.
                let to = to.split(char::is_alphabetic).next().unwrap_or(to);
                let times = time(from.trim_end_matches('-')).zip(time(to));
                let (start, end) = times.ok_or(SubtitleError::Time(number))?;
                if let Some(last) = cues.last_mut() {
                    last.lines.pop_if(|line| line.trim().parse::<u32>().is_ok());
                }
                cues.push(Cue { start, end, lines: Vec::new(), is_at_top: false });
            }
            None => cues.last_mut().into_iter().for_each(|last| last.lines.push(line.into())),
        }
    }
    Ok(cues)
}

/// Text as WebVTT has it: italic, bold and underlined stay, other commands go, and the rest is escaped.
fn cue_text(mut text: &str) -> String {
    const KEPT: [&str; 10] =
        ["<i>", "</i>", "<b>", "</b>", "<u>", "</u>", "&amp;", "&lt;", "&gt;", "&nbsp;"];
    const REPLACED: [(&str, &str); 8] = [
        ("<br>", "\n"),
        ("<br/>", "\n"),
        ("<br />", "\n"),
        ("\\N", "\n"),
        ("\\h", "\u{a0}"),
        ("&", "&amp;"),
        ("<", "&lt;"),
        (">", "&gt;"),
    ];
    const DROPPED: [(&str, char); 3] = [("{\\", '}'), ("<font", '>'), ("</font", '>')];
    /// Maximum length of a command in characters.
    const MAX_COMMAND: usize = 256;
    let mut converted = String::new();
    while let Some(first) = text.chars().next() {
        let begins =
            |with: &str| text.get(..with.len()).is_some_and(|it| it.eq_ignore_ascii_case(with));
        let dropped = DROPPED.iter().filter(|(start, _)| begins(start)).find_map(|(_, end)| {
            text.char_indices()
                .take(MAX_COMMAND)
                .find(|(_, c)| c == end)
                .map(|(at, _)| (at + 1, ""))
        });
        let mut known = KEPT.map(|it| (it, it)).into_iter().chain(REPLACED);
        let known = dropped
            .or_else(|| known.find(|(old, _)| begins(old)).map(|(old, new)| (old.len(), new)));
        let (old, rest) = text.split_at(known.map_or(first.len_utf8(), |(len, _)| len));
        converted += known.map_or(old, |(_, new)| new);
        text = rest;
    }
    converted
}

/// WebVTT with later times. Words may begin with the time at which they appear: `<00:00:01.500>`.
fn delayed(text: &str, delay: Duration) -> Result<String, SubtitleError> {
    let mut converted = String::new();
    let later = |text| time(text).map(|time| clock(time + delay));
    for (number, line) in (1..).zip(text.lines()).skip_while(|(_, line)| line.trim().is_empty()) {
        if let Some((from, rest)) = line.split_once("-->").filter(|(from, _)| from.contains(':')) {
            let rest = rest.trim_start();
            let (to, settings) =
                rest.split_at(rest.find(char::is_whitespace).unwrap_or(rest.len()));
            let (from, to) = later(from).zip(later(to)).ok_or(SubtitleError::Time(number))?;
            converted += &format!("{from} --> {to}{settings}\n");
            continue;
        }
        let mut parts = line.split('<');
        converted += parts.next().unwrap_or_default();
        for part in parts {
            match part.split_once('>').and_then(|(tag, word)| Some((later(tag)?, word))) {
                Some((time, word)) => converted += &format!("<{time}>{word}"),
                None => converted.extend(["<", part]),
            }
        }
        converted.push('\n');
    }
    Ok(converted)
}

/// Reads `0:00:01,5`. Hours or fraction may be missing, and a colon may stand before the fraction.
fn time(text: &str) -> Option<Duration> {
    let text = text.replace(char::is_whitespace, "");
    let after_colon = || text.rsplit_once(':').filter(|_| text.matches(':').count() == 3);
    let (clock, fraction) =
        text.split_once([',', '.']).or_else(after_colon).unwrap_or((&text, "0"));
    let clock: Option<Vec<u64>> =
        clock.split(':').map(|part| part.parse::<u32>().ok().map(u64::from)).collect();
    let seconds = match clock?[..] {
        [hours, minutes, seconds] => hours * 3600 + minutes * 60 + seconds,
        [minutes, seconds] => minutes * 60 + seconds,
        _ => return None,
    };
    let millis = format!("{fraction:0<3.3}").parse().ok()?;
    Some(Duration::from_secs(seconds) + Duration::from_millis(millis))
}

/// A time as WebVTT has it: `00:00:01.500`.
fn clock(time: Duration) -> String {
    let (seconds, millis) = (time.as_secs(), time.subsec_millis());
    format!("{:02}:{:02}:{:02}.{millis:03}", seconds / 3600, seconds / 60 % 60, seconds % 60)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn convert(text: &str) -> Result<String, SubtitleError> {
        to_webvtt(text, Duration::ZERO)
    }

    #[test]
    fn subrip_becomes_webvtt() {
        let subrip = "\u{feff}1\r\n0:01:02,5 --> 101:00:03.1234\r\n1984\r\n\r\n\
                      2\r00:00:01,000 --> 00:00:04,250 X1:40 X2:600\rHi,\r\r<I>you</I>\r\
                      3\n00: 00: 05:100 -> 00:00:06\n{\\an8}<font color=\"red\">I <3 you</font> & A --> B\u{1a}";
        let expected = "WEBVTT\n\n00:00:01.000 --> 00:00:04.250\nHi,\n<i>you</i>\n\n\
                        00:00:05.100 --> 00:00:06.000 line:0\nI &lt;3 you &amp; A --&gt; B\n\n\
                        00:01:02.500 --> 101:00:03.123\n1984\n";
        assert_eq!(convert(subrip).unwrap(), expected);
        assert_eq!(convert(expected).unwrap(), expected);
    }

    #[test]
    fn substation_alpha_becomes_webvtt() {
        let text = "[Events]\nDialogue: 0,0:00:01.50,0:00:02.00,Default,,0,0,0,,{\\b1}Yes, you\\NNo\n\
                    Dialogue: 0,0:00:01.50,0:00:02.00,Sign,,0,0,0,,{\\p1}m 0 0 l 9 9\n";
        assert_eq!(
            convert(text).unwrap(),
            "WEBVTT\n\n00:00:01.500 --> 00:00:02.000\n<b>Yes, you\nNo</b>\n"
        );
    }

    #[test]
    fn substation_alpha_keeps_columns_styles_and_emphasis() {
        let text = "[V4+ Styles]\nFormat: Name, Alignment, Italic, Bold\nStyle: Sign,8,-1,-1\nStyle: Plain,2,0,-1\n\
                    [Events]\nFormat: Start, End, Style, Text\n\
                    Dialogue: 0:00:01.00,0:00:02.00,Sign,Exit, {\\i0}left{\\r}!\n\
                    Dialogue: 0:00:03.00,0:00:04.00,Plain,{\\bord2\\i1}So{\\blur1} it{\\i0} is\n\
                    Dialogue: 0:00:05.00,0:00:06.00,Sign,{\\an2\\i0}Down\n";
        let expected = "WEBVTT\n\n00:00:01.000 --> 00:00:02.000 line:0\n<i>Exit, </i>left<i>!</i>\n\n\
                        00:00:03.000 --> 00:00:04.000\n<i>So it</i> is\n\n00:00:05.000 --> 00:00:06.000\nDown\n";
        assert_eq!(convert(text).unwrap(), expected);
    }

    #[test]
    fn all_times_move_with_the_film() {
        let webvtt = "WEBVTT\n\n59:59.950 --> 01:00:01.000 align:start line:0\n\
                      <i>Hi</i> <00:00:00.480><c> you</c>, 1 < 2\n";
        let expected = "WEBVTT\n\n01:00:00.030 --> 01:00:01.080 align:start line:0\n\
                        <i>Hi</i> <00:00:00.560><c> you</c>, 1 < 2\n";
        assert_eq!(to_webvtt(webvtt, Duration::from_millis(80)).unwrap(), expected);
    }

    #[test]
    fn encodings_are_recognised() {
        for (language, encoding, text) in [
            ("de", "windows-1252", "Schöne Grüße"),
            ("pl", "windows-1250", "Dzień dobry, proszę wejść"),
            ("ru", "windows-1251", "Добрый день, заходите"),
            ("ja", "Shift_JIS", "こんにちは、どうぞ"),
            ("zh-TW", "Big5", "你好，請進來這裡"),
        ] {
            let (file, ..) = Encoding::for_label(encoding.as_bytes()).unwrap().encode(text);
            assert_eq!(decode(&file, language), (text.to_owned(), Some(encoding)));
        }
        for text in ["\u{feff}1\né", "1\né"] {
            let little = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
            for file in [little, big, text.as_bytes().to_vec()] {
                assert_eq!(decode(&file, "fr"), ("1\né".to_owned(), None));
            }
        }
    }

    #[test]
    fn other_files_are_refused() {
        for other in ["", "[Script Info]", "--> 1", "a:b:c --> 1:2:3,4"] {
            assert_eq!(convert(other), Err(SubtitleError::Format), "{other}");
        }
        for start in ["1\n\n", "WEBVTT\n\n"] {
            let text = format!("{start}00:00:0l,000 --> 00:00:02,000\nHi\n");
            assert_eq!(convert(&text), Err(SubtitleError::Time(3)));
        }
    }

    proptest! {
        #[test]
        fn override_codes_give_closed_spans(text in r"(\{\\|\}|\\|[ibur01é]|an8){0,40}") {
            let converted = convert(&format!("[Events]\nDialogue: 0,0:00:01,0:00:02,,,,,,,{text}")).unwrap();
            prop_assert_eq!(converted.matches('<').count(), 2 * converted.matches("</").count());
        }

        #[test]
        fn any_text_stays_in_its_cue(text in "([<>{}&\\\\/é\r\n -]|font|an8|N|b){0,40}", bytes: Vec<u8>, tag: String) {
            let converted = convert(&format!("00:01,0 --> 00:02,0\n{text}")).unwrap();
            prop_assert_eq!((converted.matches("-->").count(), converted.matches("\n\n").count()), (1, 1));
            let _ = convert(&decode(&bytes, &tag).0);
        }
    }
}
