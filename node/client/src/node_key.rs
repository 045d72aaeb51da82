//! Files with network keys. They are read as people save them, by the node and by all commands.

use std::{
    fs::{File, OpenOptions},
    io::{self, Read as _, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use nsn_base::{
    input::{HexError, parse_hex_array},
    json_file, text_file,
};

/// Maximum size of a key file in bytes. A key takes 67 at most, or twice that in UTF-16.
const MAX_FILE: u64 = 4096;

/// A file that is not a network key, or cannot be written.
#[derive(Debug, thiserror::Error)]
#[error("cannot use the network key file {}: {cause}", .path.display())]
pub struct FileError {
    path: PathBuf,
    cause: KeyError,
}

/// Why something is not a network key. The messages contain nothing of it.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// The file cannot be read.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file is binary or damaged.
    #[error("it contains neither 64 hexadecimal digits nor 32 raw bytes")]
    Binary,
    /// The text is not 64 hexadecimal digits.
    #[error(transparent)]
    Digits(#[from] HexError),
}

/// Writes a key file. A new file is readable only for its owner.
///
/// # Errors
/// Names the file and why it cannot be written.
pub fn write(file: &Path, content: &[u8]) -> Result<(), FileError> {
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o600);
    let written = options.open(file).and_then(|mut file| file.write_all(content));
    written
        .and_then(|()| json_file::sync(file))
        .map_err(|error| FileError { path: file.to_owned(), cause: error.into() })
}

/// Reads the secret from a key file: 64 hexadecimal digits, or 32 raw bytes.
///
/// # Errors
/// Names the file and what is wrong with it.
pub fn read(file: &Path) -> Result<[u8; 32], FileError> {
    let content = File::open(file).and_then(read_all);
    let secret = content.map_err(KeyError::Io).and_then(|bytes| parse(&bytes));
    secret.map_err(|cause| FileError { path: file.to_owned(), cause })
}

/// Reads as many bytes as a key file can have, and one more, so that a longer input is refused.
///
/// # Errors
/// Those of `from`.
pub fn read_all(from: impl io::Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    from.take(MAX_FILE + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Parses the content of a key file.
///
/// # Errors
/// See [`KeyError`].
pub fn parse(content: &[u8]) -> Result<[u8; 32], KeyError> {
    // The SDK takes 32 bytes as they are, even if they are text.
    if let Ok(secret) = content.try_into() {
        return Ok(secret);
    }
    Ok(parse_hex_array(&text_file::decode(content).map_err(|_| KeyError::Binary)?)?)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use proptest::prelude::*;

    use super::*;

    /// The content of key files with this secret, as programs and people write them.
    fn variants(secret: [u8; 32]) -> Vec<(&'static str, Vec<u8>)> {
        let key = hex::encode(secret);
        let (first, second) = key.split_at(32);
        let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        vec![
            ("32 bytes", secret.to_vec()),
            ("generate-node-key", key.clone().into()),
            ("line end", format!("{key}\n").into()),
            ("Windows line end", format!("{key}\r\n").into()),
            ("empty lines and spaces", format!("\n  {key} \n\n").into()),
            ("two lines", format!("{first}\n{second}\n").into()),
            ("byte-order mark", format!("\u{feff}{key}\r\n").into()),
            ("UTF-16 of PowerShell", utf16(&format!("\u{feff}{key}\r\n"))),
            ("UTF-16 without a mark", utf16(&key)),
            ("0x", format!("0x{key}").into()),
            ("upper case", format!("0X{}", key.to_uppercase()).into()),
        ]
    }

    #[test]
    fn bad_key_is_refused_with_its_cause() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("key");
        for (content, cause) in [
            (&b""[..], "0 hexadecimal digits"),
            (&b"abcd\n"[..], "4 hexadecimal digits"),
            (&[b'a'; 65][..], "65 characters"),
            (&b"correct horse battery staple"[..], "character 2 is not"),
            (&[0xff; 33][..], "neither 64 hexadecimal digits nor 32 raw bytes"),
        ] {
            fs::write(&file, content).unwrap();
            let error = read(&file).unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
            assert!(error.contains(file.to_str().unwrap()) && !error.contains("horse"), "{error}");
        }
        fs::write(&file, vec![b' '; 1 << 20]).unwrap();
        read(&file).unwrap_err();
        assert!(matches!(read(folder.path()), Err(FileError { cause: KeyError::Io(_), .. })));
    }

    proptest! {
        #[test]
        fn all_forms_of_a_key_are_the_same(secret: [u8; 32]) {
            for (name, content) in variants(secret) {
                prop_assert_eq!(parse(&content).ok(), Some(secret), "{}", name);
            }
        }

        #[test]
        fn arbitrary_content_never_panics(content: Vec<u8>, text in "[0-9a-fxX \\PC]{0,80}") {
            let _ = parse(&content);
            let _ = parse(text.as_bytes());
        }
    }
}
