//! Secrets of accounts and session keys: phrases, seeds and derivations of them, from files and
//! arguments.
//!
//! The SDK derives a publicly known key from an empty text, and from a text that begins with `/`, so
//! from the path of a missing file too. Here both are errors.
//!
//! It also takes a note such as `// root of the club` for a derivation. That gives a warning instead, since the
//! account that results may hold money.

use std::{fs::File, io, path::Path};

use nsn_base::text_file::{self, TextError};
use serde::{Deserialize, de::IgnoredAny};
use sp_core::{Pair as _, sr25519};

use crate::{node_key::read_all, print_remark};

/// A secret of which a key pair can be made.
pub struct Secret {
    /// Secret URI, as `Pair::from_string` takes it.
    pub uri: String,
    /// Public key that the file states, `0x` and hexadecimal digits. It shows which scheme the key
    /// was made for.
    pub(crate) public_key: Option<String>,
    /// Whether its derivation seems to be a note.
    has_stray_text: bool,
}

/// Why something is no secret. The messages contain nothing of it.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SecretError {
    /// The file cannot be read.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file is binary or damaged.
    #[error(transparent)]
    Text(#[from] TextError),
    /// A wallet's export, which only its password opens.
    #[error(
        "it is the encrypted export of a wallet; save the account's secret phrase in a file instead"
    )]
    Encrypted,
    /// JSON that is damaged, or has text after it.
    #[error("its JSON has a mistake or stray text in line {line}")]
    Json { line: usize },
    /// Anything else.
    #[error("it is neither a secret phrase of 12 to 24 words nor a seed of 64 hexadecimal digits")]
    Other,
}

/// A key file or argument that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("cannot use {name}: {cause}")]
pub struct InputError {
    name: String,
    cause: SecretError,
}

/// A text that should be a secret.
pub struct Input {
    /// For errors: the file, or what else the text is.
    name: String,
    /// The text.
    pub text: String,
}

/// Fields of the JSON that `key generate` and `key inspect` print.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Generated {
    secret_phrase: Option<String>,
    secret_key_uri: Option<String>,
    /// `n/a` if the key is derived in a way that has no seed.
    secret_seed: Option<String>,
    public_key: Option<String>,
    /// Only in exports of wallets.
    encoded: Option<IgnoredAny>,
}

impl Input {
    /// Reads a key file: a phrase, a seed, or the JSON of `key generate`.
    pub(crate) fn from_file(path: &Path) -> Result<Self, InputError> {
        let name = format!("the key file {}", path.display());
        let read = || {
            let bytes = File::open(path).and_then(read_all)?;
            Ok(text_file::decode(&bytes)?.trim().to_owned())
        };
        match read() {
            Ok(text) => Ok(Self { name, text }),
            Err(cause) => Err(InputError { name, cause }),
        }
    }

    /// A text that was read elsewhere. `name` says where, for errors.
    pub(crate) fn from_text(name: &str, text: &str) -> Self {
        Self { name: name.to_owned(), text: text.trim().to_owned() }
    }

    /// Reads the file that the argument names, which can also be a pipe such as `/dev/stdin`, or
    /// takes the argument itself.
    ///
    /// # Errors
    /// If the file cannot be read as text.
    pub fn from_argument(argument: &str) -> Result<Self, InputError> {
        let path = Path::new(argument);
        if path.exists() {
            return Self::from_file(path);
        }
        // Anything else may be a secret with a mistake.
        let is_path = argument.starts_with(['/', '.']) && !has_stray_text(argument);
        let shown = if is_path { argument } else { "the argument" };
        let name = format!("{shown}, which names no file");
        Ok(Self { name, text: argument.trim().to_owned() })
    }

    /// The secret. Warns on standard error if stray text has become a part of it.
    ///
    /// # Errors
    /// If the text is none.
    pub fn secret(self) -> Result<Secret, InputError> {
        let Self { name, text } = self;
        let secret = parse(&text).map_err(|cause| InputError { name: name.clone(), cause })?;
        if secret.has_stray_text {
            print_remark(format_args!(
                "warning: stray text in {name}. A note that begins with / counts as part of the secret, so the \
                 secret alone gives another account. Do not edit the note while you use this one: see \
                 docs/accounts.md#a-note-in-a-key-file"
            ));
        }
        Ok(secret)
    }
}

fn parse(text: &str) -> Result<Secret, SecretError> {
    let text = text.trim();
    let (uri, public_key) = match serde_json::from_str::<Generated>(text) {
        Ok(Generated { encoded: Some(_), .. }) => return Err(SecretError::Encrypted),
        Ok(key) => {
            // The seed includes the password with which the key was generated, the phrase does not.
            let seed = key.secret_seed.filter(|seed| seed.starts_with("0x"));
            let uri = seed.or(key.secret_key_uri).or(key.secret_phrase);
            (uri.ok_or(SecretError::Other)?, key.public_key)
        }
        Err(error) if text.starts_with('{') => {
            return Err(SecretError::Json { line: error.line() });
        }
        Err(_) => (text.to_owned(), None),
    };
    let has_stray_text = has_stray_text(&uri);
    let uri = normalise(&uri).ok_or(SecretError::Other)?;
    sr25519::Pair::from_string(&uri, None).map_err(|_| SecretError::Other)?;
    Ok(Secret { uri, public_key, has_stray_text })
}

/// Whether the derivation of a secret URI looks like a note: it stands apart from the phrase, or has white space. A
/// password may have spaces, except at its beginning.
fn has_stray_text(uri: &str) -> bool {
    let Some((secret, derivation)) = uri.trim().split_once('/') else { return false };
    let derivation = format!("/{derivation}");
    let (path, password) = derivation.split_once("///").unwrap_or((&derivation, ""));

    secret.ends_with(char::is_whitespace)
        || path.contains(char::is_whitespace)
        || password.starts_with(char::is_whitespace)
        || password.contains(['\n', '\r'])
}

/// The secret URI without line breaks, capitals and other things that people add to a phrase or a
/// seed. `None` if there is neither, unless the text names a test account such as `//Alice`.
fn normalise(text: &str) -> Option<String> {
    let (secret, path) = text.split_at(text.find('/').unwrap_or(text.len()));
    let words: Vec<&str> = secret.split_whitespace().collect();
    let secret = words.join(" ").to_lowercase();
    if secret.is_empty() && !is_test_account(path) {
        return None;
    }
    let is_seed = secret.len() == 64 && secret.bytes().all(|digit| digit.is_ascii_hexdigit());
    Some(format!("{}{secret}{path}", if is_seed { "0x" } else { "" }))
}

/// Whether a derivation without a phrase looks like `//Alice` or `//Alice//stash`, not like a path.
fn is_test_account(path: &str) -> bool {
    let derivation = path.split_once("///").map_or(path, |(derivation, _password)| derivation);
    derivation
        .strip_prefix("//")
        .is_some_and(|names| names.split("//").all(|name| !name.is_empty() && !name.contains('/')))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use proptest::prelude::*;

    use super::*;

    const PHRASE: &str =
        "remember fiber forum demise paper uniform squirrel feel access exclude casual effort";
    const SEED: &str = "ad1fb77243b536b90cfe5f0d351ab1b1ac40e3890b41dc64f766ee56340cfca5";

    fn public(uri: &str) -> [u8; 32] {
        sr25519::Pair::from_string(uri, None).unwrap().public().0
    }

    #[test]
    fn all_forms_of_a_secret_are_read() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("key");
        let (first, second) = PHRASE.split_at(PHRASE.find(" paper").unwrap());
        let seed = format!("0x{SEED}");
        let json = serde_json::json!({ "secretPhrase": "not used", "secretSeed": seed });
        let soft = format!("{PHRASE}//one/soft");
        let derived = serde_json::json!({ "secretKeyUri": soft, "secretSeed": "n/a" });
        let marked = format!("\u{feff}{PHRASE}\r\n");
        let utf16 = marked.encode_utf16().flat_map(u16::to_le_bytes);
        for (content, uri) in [
            (PHRASE.as_bytes().to_vec(), PHRASE),
            (format!("\u{feff}{}\r\n", PHRASE.to_uppercase()).into(), PHRASE),
            (format!("{first}\n {second}\n\n").into(), PHRASE),
            (utf16.collect(), PHRASE),
            (format!("{PHRASE}//one///Secret\n").into(), &format!("{PHRASE}//one///Secret")),
            (SEED.into(), &seed),
            (format!("0X{}\r\n", SEED.to_uppercase()).into(), &seed),
            (json.to_string().into(), &seed),
            (derived.to_string().into(), &soft),
            (b"//Alice\n".to_vec(), "//Alice"),
            (b"//Alice//stash".to_vec(), "//Alice//stash"),
        ] {
            fs::write(&file, &content).unwrap();
            let secret = Input::from_file(&file).and_then(Input::secret);
            let secret = secret.unwrap_or_else(|error| panic!("{uri}: {error}"));
            assert_eq!(public(&secret.uri), public(uri), "{uri}");
            assert!(!secret.has_stray_text, "{uri}");
        }
    }

    #[test]
    fn note_is_recognised_and_keeps_its_account() {
        let json = serde_json::json!({ "secretPhrase": PHRASE });
        for (text, uri) in [
            (format!("// root\n{PHRASE}"), format!("// root\n{PHRASE}")),
            (format!("//root\n{json}"), format!("//root\n{json}")),
            (format!("{PHRASE}\n// root"), format!("{PHRASE}// root")),
            (format!("{PHRASE} //root"), format!("{PHRASE}//root")),
            (format!("{PHRASE}/// root"), format!("{PHRASE}/// root")),
            (format!("{PHRASE}//one (cold)"), format!("{PHRASE}//one (cold)")),
            (format!("{PHRASE}//one //root"), format!("{PHRASE}//one //root")),
        ] {
            let secret = parse(&text).unwrap_or_else(|error| panic!("{text:?}: {error}"));
            assert!(secret.has_stray_text, "{text:?}");
            assert_eq!(public(&secret.uri), public(&uri), "{text:?}");
        }
        for derivation in ["///my password", "//one///my password"] {
            assert!(!parse(&format!("{PHRASE}{derivation}")).unwrap().has_stray_text);
        }
        let below_json = parse(&format!("{json}\n// root"));
        assert!(matches!(below_json, Err(SecretError::Json { line: 2 })));
    }

    /// The SDK makes a publicly known key of most of these.
    #[test]
    fn paths_and_damaged_secrets_are_refused() {
        let no_json = "{\"account\": \"5…\"}";
        let short = PHRASE.split_at(30).0;
        for text in [
            "",
            " \n",
            "/",
            "//",
            "///",
            "///password",
            "/no/such/file",
            "//no/such/file",
            "no/such/file",
            "./key",
            "key.json",
            short,
            &SEED[1..],
            &format!("0x{SEED}0"),
            no_json,
            "[]",
        ] {
            let Err(error) = parse(text) else { panic!("{text:?} is a secret") };
            assert!(matches!(error, SecretError::Other), "{text:?}: {error}");
        }
        let export = r#"{"encoded": "c2VjcmV0", "encoding": {"type": ["scrypt"]}, "address": "5"}"#;
        assert!(matches!(parse(export), Err(SecretError::Encrypted)));

        let missing = Input::from_file(Path::new("/no/such/file")).err().unwrap().to_string();
        assert!(missing.contains("/no/such/file"), "{missing}");
    }

    proptest! {
        #[test]
        fn arbitrary_text_never_becomes_the_public_key(text in "[/a-z0-9. \\n]{0,40}") {
            if let Ok(secret) = parse(&text) {
                prop_assert!(text.trim().starts_with("//"), "{text:?}");
                prop_assert!(public(&secret.uri) != public(sp_core::crypto::DEV_PHRASE));
            }
        }
    }
}
