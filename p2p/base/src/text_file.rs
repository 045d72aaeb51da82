//! Decodes small text files, such as settings, keys and credentials, as people and editors save
//! them: UTF-8 with or without a byte-order mark, UTF-16, and any kind of line end.

/// Why a file is not text. The messages begin with the place, and contain nothing else of the file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TextError {
    /// The bytes are valid neither in UTF-8 nor in UTF-16, for example because of an umlaut in
    /// Latin-1.
    #[error("line {line}, column {column}: byte 0x{byte:02X} is not UTF-8; save the file as UTF-8")]
    Byte {
        /// Line, from 1.
        line: usize,
        /// Column in characters, from 1.
        column: usize,
        /// The first invalid byte.
        byte: u8,
    },
    /// The file begins like UTF-16 but is damaged.
    #[error("the file is damaged UTF-16; save it as UTF-8")]
    Utf16,
}

/// Decodes the content of a file. Byte-order marks are dropped, and each line ends with `\n`.
///
/// UTF-16 is also recognised without a byte-order mark if the first character is ASCII.
///
/// # Errors
/// See [`TextError`]. Other encodings are not guessed, since the wrong letters could end up in a
/// path or password.
pub fn decode(bytes: &[u8]) -> Result<String, TextError> {
    let (encoding, bytes) = Encoding::detect(bytes);
    let text = match encoding.utf16_units(bytes) {
        Some(_) if !bytes.len().is_multiple_of(2) => return Err(TextError::Utf16),
        Some(units) => String::from_utf16(&units).map_err(|_| TextError::Utf16)?,
        None => utf8(bytes)?.to_owned(),
    };
    Ok(with_line_feeds(&text))
}

/// Like [`decode`], but invalid bytes become U+FFFD. For files in which only ASCII has a meaning.
pub fn decode_lossy(bytes: &[u8]) -> String {
    let (encoding, bytes) = Encoding::detect(bytes);
    match encoding.utf16_units(bytes) {
        Some(units) => with_line_feeds(&String::from_utf16_lossy(&units)),
        None => with_line_feeds(&String::from_utf8_lossy(bytes)),
    }
}

/// Encodes `text` so that it can be appended to a file with the content `bytes`.
pub fn encode_like(bytes: &[u8], text: &str) -> Vec<u8> {
    match Encoding::detect(bytes).0 {
        Encoding::Utf8 => text.into(),
        Encoding::Utf16Le => text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        Encoding::Utf16Be => text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
    }
}

#[derive(Clone, Copy)]
enum Encoding {
    Utf8,
    Utf16Le,
    Utf16Be,
}

impl Encoding {
    /// The encoding of a file, and its content without a byte-order mark.
    fn detect(bytes: &[u8]) -> (Self, &[u8]) {
        match bytes {
            [0xff, 0xfe, rest @ ..] | rest @ [1..=0x7f, 0, ..] => (Self::Utf16Le, rest),
            [0xfe, 0xff, rest @ ..] | rest @ [0, 1..=0x7f, ..] => (Self::Utf16Be, rest),
            [0xef, 0xbb, 0xbf, rest @ ..] | rest => (Self::Utf8, rest),
        }
    }

    /// The code units of UTF-16; `None` for UTF-8.
    fn utf16_units(self, bytes: &[u8]) -> Option<Vec<u16>> {
        let unit = match self {
            Self::Utf8 => return None,
            Self::Utf16Le => u16::from_le_bytes,
            Self::Utf16Be => u16::from_be_bytes,
        };
        Some(bytes.as_chunks::<2>().0.iter().copied().map(unit).collect())
    }
}

fn with_line_feeds(text: &str) -> String {
    text.replace("\r\n", "\n").replace('\r', "\n")
}

fn utf8(bytes: &[u8]) -> Result<&str, TextError> {
    str::from_utf8(bytes).map_err(|error| {
        let (valid, rest) = bytes.split_at_checked(error.valid_up_to()).unwrap_or((bytes, &[]));
        let (line, column) = position(&String::from_utf8_lossy(valid));
        TextError::Byte { line, column, byte: rest.first().copied().unwrap_or_default() }
    })
}

/// Line and column, from 1, of the character that follows `before`.
pub fn position(before: &str) -> (usize, usize) {
    let line = before.matches('\n').count() + 1;
    let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
    (line, column)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `text` in UTF-16, with the bytes of each unit in the order of `bytes`.
    fn in_utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn common_encodings_and_line_ends_are_decoded() {
        let text = "# é\nkey = 1\n";
        let (le, be) = (u16::to_le_bytes, u16::to_be_bytes);
        for (name, bytes) in [
            ("UTF-8", text.as_bytes().to_vec()),
            ("byte-order mark", [b"\xef\xbb\xbf", text.as_bytes()].concat()),
            ("Windows line ends", text.replace('\n', "\r\n").into_bytes()),
            ("old Macintosh line ends", text.replace('\n', "\r").into_bytes()),
            ("UTF-16, Windows", in_utf16(&format!("\u{feff}{text}"), le)),
            ("UTF-16, big-endian", in_utf16(&format!("\u{feff}{text}"), be)),
            ("UTF-16 without a mark", in_utf16(text, le)),
            ("UTF-16, big-endian, without a mark", in_utf16(text, be)),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{name}");
        }
        assert_eq!(decode(b"").as_deref(), Ok(""));
    }

    #[test]
    fn other_encodings_are_refused_with_their_place() {
        let latin_1 = decode(b"a = 1\nb = 'J\xf6rg'\n").unwrap_err();
        assert_eq!(latin_1, TextError::Byte { line: 2, column: 7, byte: 0xf6 });
        assert!(latin_1.to_string().starts_with("line 2, column 7: byte 0xF6"), "{latin_1}");
        assert_eq!(decode(b"\xff\xfea\0b"), Err(TextError::Utf16), "half a unit");
        assert_eq!(decode(b"\xff\xfe\x00\xd8a\0"), Err(TextError::Utf16), "half a surrogate pair");
    }

    #[test]
    fn position_counts_characters() {
        assert_eq!(position(""), (1, 1));
        assert_eq!(position("é\nöö"), (2, 3));
        assert_eq!(position("a\n"), (2, 1));
    }
}
