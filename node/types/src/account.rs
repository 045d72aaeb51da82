//! The parser of accounts, for commands, JSON-RPC and HTTP alike.

use sp_core::crypto::{PublicError, Ss58Codec as _};

use crate::AccountId;

/// Maximum length of a text that is decoded, in bytes. Base58 takes time by the square of the length, and an address
/// has at most 50 characters.
const MAX_LEN: usize = 128;

/// Parses an SS58 address. White space around it is ignored.
///
/// # Errors
/// The cause, which contains nothing of the text: people paste secret phrases by mistake.
pub fn parse_account(text: &str) -> Result<AccountId, String> {
    let text = text.trim();
    let refusal = |cause: &str| format!("it is not an SS58 address: {cause}");
    let wrong_length = || {
        refusal(&format!(
            "its length is {}, and that of an address about 48 characters",
            text.chars().count()
        ))
    };
    if text.len() > MAX_LEN {
        return Err(wrong_length());
    }

    AccountId::from_ss58check(text).map_err(|error| match error {
        _ if text.contains(char::is_whitespace) => refusal("it has white space inside"),
        _ if text.starts_with("0x") => {
            refusal("it is hexadecimal; `nsn-node key inspect --public KEY` prints a key's address")
        }
        PublicError::BadBase58 => {
            refusal("it has a character that base58 lacks, such as 0, O, I or l")
        }
        PublicError::BadLength => wrong_length(),
        PublicError::InvalidChecksum => refusal("its checksum is wrong, so copy it again"),
        _ => refusal("it begins with the prefix of no known chain"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALICE: &str = "5GrwvaEF5zXb26Fz9rcQpDWS57CtERHpNehXCPcNoHGKutQY";
    const ALICE_ON_POLKADOT: &str = "15oF4uVJwmo4TdGW7VfQxNLavjCXviqxT9S1MgbjMNHr6Sp5";

    #[test]
    fn white_space_around_it_and_the_prefix_of_another_chain_change_nothing() {
        for text in [ALICE, &format!(" {ALICE}\r\n"), ALICE_ON_POLKADOT] {
            assert_eq!(parse_account(text).unwrap().to_ss58check(), ALICE);
        }
    }

    #[test]
    fn refusal_names_the_cause_and_not_the_text() {
        for (text, cause) in [
            ("0".repeat(10_000), "length is 10000"),
            (ALICE[..40].to_owned(), "length is 40"),
            (format!("{ALICE} {ALICE}"), "white space"),
            (format!("0x{}", "ab".repeat(32)), "hexadecimal"),
            (ALICE.replace('Q', "O"), "base58"),
            (ALICE.replace('Y', "Z"), "checksum"),
        ] {
            let error = parse_account(&text).unwrap_err();
            assert!(error.contains(cause) && !error.contains(&text), "{error}");
        }
    }
}
