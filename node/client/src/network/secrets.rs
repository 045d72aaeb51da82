//! Reads a token and an account's key from files or standard input, so that neither has to be on a node's disk
//! or in its list of processes.

use std::{fs::File, io, path::Path};

use nsn_base::text_file;

use super::token::{PREFIX, Token};
use crate::{Error, node_key::read_all, secret::Input, tx::Signer};

/// Reads the account in a file; `-` is standard input.
///
/// # Errors
/// If it has no key of an account.
pub fn read_signer(file: &Path) -> Result<Signer, Error> {
    if is_stdin(file) { signer_in(&read(file)?) } else { Signer::from_file(file) }
}

/// Reads both. `token` is the token itself, a file, or `-`. If both are on standard input, the token is
/// the line that begins like one.
///
/// # Errors
/// If either cannot be read.
pub fn read_token_and_signer(token: &str, key_file: &Path) -> Result<(Token, Signer), Error> {
    let file = Path::new(token);
    // A damaged token is no name of a file, which an error would print.
    if !file.exists() && (token.contains(PREFIX) || token.contains('@')) {
        return Ok((token.parse()?, read_signer(key_file)?));
    }

    let text = read(file)?;
    if !(is_stdin(file) && is_stdin(key_file)) {
        return Ok((text.parse()?, read_signer(key_file)?));
    }
    let token =
        text.find(PREFIX).and_then(|start| text.get(start..)?.lines().next()).unwrap_or_default();
    Ok((token.parse()?, signer_in(&text.replace(token, ""))?))
}

fn is_stdin(file: &Path) -> bool {
    file == "-" || file == "/dev/stdin"
}

fn read(file: &Path) -> Result<String, Error> {
    let bytes =
        if is_stdin(file) { read_all(io::stdin()) } else { File::open(file).and_then(read_all) };
    let text = bytes.and_then(|bytes| text_file::decode(&bytes).map_err(io::Error::other));
    text.map_err(|source| Error::File { path: file.display().to_string(), source })
}

fn signer_in(stdin: &str) -> Result<Signer, Error> {
    Signer::from_input(
        Input::from_text("the key on standard input", stdin),
        "standard input".as_ref(),
    )
}
