//! Bytes as hexadecimal digits: in either case, with or without `0x`, and with the white space of tools such as
//! `xxd -p` and `od`.

/// Why a text is not hexadecimal bytes. The messages contain nothing of it, since it may be a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HexError {
    /// The text is too long.
    #[error("it has {found} characters, but at most {max} hexadecimal digits are allowed")]
    TooLong {
        /// Its characters, without `0x` and white space.
        found: usize,
        /// The maximum number of digits.
        max: usize,
    },
    /// The text is too short for a value of a fixed length.
    #[error("it has {found} hexadecimal digits; {expected} are expected")]
    TooShort {
        /// Its digits.
        found: usize,
        /// The digits of the value.
        expected: usize,
    },
    /// The character at this position, counted from 1, is neither a digit nor white space.
    #[error("character {0} is not a hexadecimal digit")]
    Character(usize),
    /// Half a byte is missing, at either end.
    #[error("it has an odd number of hexadecimal digits, {0}: write each byte with two")]
    OddDigits(usize),
    /// White space lies within a byte. `1 2` may mean one byte or two.
    #[error(
        "white space separates the two digits of a byte: write each byte as a pair, such as 0a"
    )]
    SplitByte,
}

/// Parses at most `max_len` bytes.
///
/// # Errors
/// See [`HexError`].
pub fn parse_hex(text: &str, max_len: usize) -> Result<Vec<u8>, HexError> {
    let digits = digits_of(text, max_len)?;
    if is_odd(&digits) {
        return Err(HexError::OddDigits(digits.len()));
    }
    if without_prefix(text).split_whitespace().any(is_odd) {
        return Err(HexError::SplitByte);
    }
    decode(&digits)
}

/// Parses the bytes of a JSON-RPC parameter, which the size of the request limits. As in the SDK's methods, an odd
/// number of digits gets a zero in front, but only if the text has no white space.
///
/// # Errors
/// See [`HexError`].
pub fn parse_padded_hex(text: &str) -> Result<Vec<u8>, HexError> {
    match parse_hex(text, usize::MAX) {
        Err(HexError::OddDigits(_)) if !text.contains(char::is_whitespace) => {
            decode(&format!("0{}", without_prefix(text)))
        }
        parsed => parsed,
    }
}

/// Parses exactly `N` bytes. White space may be anywhere, since the length leaves only one meaning.
///
/// # Errors
/// See [`HexError`].
pub fn parse_hex_array<const N: usize>(text: &str) -> Result<[u8; N], HexError> {
    let digits = digits_of(text, N)?;
    let mut bytes = [0; N];
    hex::decode_to_slice(&digits, &mut bytes)
        .map_err(|_| HexError::TooShort { found: digits.len(), expected: 2 * N })?;
    Ok(bytes)
}

/// Whether a text has white space, and otherwise only `0x` and hexadecimal digits.
pub fn is_spaced_hex(text: &str) -> bool {
    text.contains(char::is_whitespace) && without_prefix(text).chars().all(is_allowed)
}

/// The digits of a text of at most `max_len` bytes.
fn digits_of(text: &str, max_len: usize) -> Result<String, HexError> {
    let body = without_prefix(text);
    let max = max_len.saturating_mul(2);
    let found = body.chars().filter(|character| !character.is_whitespace()).count();
    if found > max {
        return Err(HexError::TooLong { found, max });
    }
    if let Some(index) = body.chars().position(|character| !is_allowed(character)) {
        let skipped = text.chars().count() - body.chars().count();
        return Err(HexError::Character(skipped + index + 1));
    }
    Ok(body.split_whitespace().collect())
}

/// The end of a text, after white space and `0x`. Programs that add `0x` to the output of a library have it twice.
fn without_prefix(text: &str) -> &str {
    let text = text.trim_start().trim_start_matches("0x");
    text.strip_prefix("0X").unwrap_or(text)
}

fn is_allowed(character: char) -> bool {
    character.is_ascii_hexdigit() || character.is_whitespace()
}

fn is_odd(digits: &str) -> bool {
    !digits.len().is_multiple_of(2)
}

/// Decodes a text that has only digits.
fn decode(digits: &str) -> Result<Vec<u8>, HexError> {
    hex::decode(digits).map_err(|_| HexError::OddDigits(digits.len()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn output_of_common_tools_gives_the_same_bytes() {
        for text in [
            "68656c6c6f",
            "0x68656c6c6f",
            "0X68656C6C6F",
            "0x0x68656c6c6f",
            "68656c6c6f\n",
            " 68 65 6c 6c 6f\r\n",
            "0x 6865\t6c6c\u{a0}6f",
        ] {
            assert_eq!(parse_hex(text, 5).unwrap(), b"hello", "{text:?}");
            assert_eq!(parse_padded_hex(text).unwrap(), b"hello", "{text:?}");
            assert_eq!(&parse_hex_array(text).unwrap(), b"hello", "{text:?}");
        }
    }

    #[test]
    fn ambiguous_text_is_refused_with_its_cause() {
        for (text, cause) in [
            ("686\n", HexError::OddDigits(3)),
            ("68 6", HexError::OddDigits(3)),
            ("1 2", HexError::SplitByte),
            ("a ff 3", HexError::SplitByte),
            (" 0x68 0x65", HexError::Character(8)),
            ("é6", HexError::Character(1)),
        ] {
            assert_eq!(parse_hex(text, 8), Err(cause), "{text:?}");
            assert_eq!(parse_padded_hex(text), Err(cause), "{text:?}");
        }
    }

    #[test]
    fn odd_digits_are_padded_only_for_json_rpc() {
        assert_eq!(parse_padded_hex("0x686").unwrap(), [0x06, 0x86]);
        assert_eq!(parse_hex("0x686", 8), Err(HexError::OddDigits(3)));
    }

    #[test]
    fn length_is_checked_first() {
        assert_eq!(parse_hex("zz zz z", 2), Err(HexError::TooLong { found: 5, max: 4 }));
        assert_eq!(parse_hex_array::<2>("a b c d"), Ok([0xab, 0xcd]));
        assert_eq!(parse_hex_array::<2>("abc"), Err(HexError::TooShort { found: 3, expected: 4 }));
    }

    proptest! {
        #[test]
        fn white_space_between_bytes_changes_nothing(pieces: Vec<(u8, bool)>) {
            let bytes: Vec<u8> = pieces.iter().map(|(byte, _)| *byte).collect();
            let spell = |(byte, has_space): &(u8, bool)| {
                format!("{byte:02x}{}", if *has_space { " \n" } else { "" })
            };
            let text: String = pieces.iter().map(spell).collect();
            prop_assert_eq!(parse_padded_hex(&text), Ok(bytes));
        }

        #[test]
        fn accepted_text_has_exactly_the_digits_of_its_bytes(text in "[0-9a-fA-Fxé \\n]{0,12}") {
            if let Ok(bytes) = parse_hex(&text, 4) {
                let digits: String = without_prefix(&text).split_whitespace().collect();
                prop_assert_eq!(hex::encode(bytes), digits.to_lowercase());
            }
        }
    }
}
