//! The files of the live key and the stream key.

use std::{fs::File, path::Path};

use libp2p::identity::ed25519::{Keypair, SecretKey};
use nsn_base::{input::parse_hex_array, text_file};
use nsn_runtime::{AccountId, catalogue::Profile};

use crate::{
    Error, channel, node_key, parse_account, print_remark,
    rpc::ClientArgs,
    tx::{Chain, Signer},
};

/// The key that signs the streams of an account. Its file has the address of the account, and 64 hexadecimal
/// digits of an Ed25519 secret.
pub(super) struct LiveKey {
    pub(super) account: AccountId,
    pub(super) pair: Keypair,
}

impl LiveKey {
    pub(super) fn read(file: &Path) -> Result<Self, Error> {
        let fail = |cause: &str| {
            let advice =
                "`nsn-node live --account-key-file FILE` creates one if there is no such file";
            Error::Argument(format!(
                "cannot use the live key {}: {cause}; {advice}",
                file.display()
            ))
        };
        let bytes = File::open(file)
            .and_then(node_key::read_all)
            .map_err(|error| fail(&error.to_string()))?;
        Self::parse(&bytes)
            .ok_or_else(|| fail("it is not an address followed by 64 hexadecimal digits"))
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        let text = text_file::decode(bytes).ok()?;
        let (address, secret) = text.trim().split_once(char::is_whitespace)?;
        let secret = SecretKey::try_from_bytes(parse_hex_array::<32>(secret).ok()?).ok()?;
        Some(Self { account: parse_account(address).ok()?, pair: secret.into() })
    }

    /// Reads or creates the key, and makes it that of the account's channel, which is created if there is none.
    pub(super) async fn set_up(
        file: &Path,
        account: &Path,
        name: Option<&str>,
        node: &ClientArgs,
    ) -> Result<Self, Error> {
        let signer = Signer::from_file(account)?;
        let chain = Chain::connect(&node.rpc_url).await?;
        let account = signer.account();
        let known = channel::read(&chain, account).await?;
        if !file.exists() {
            node_key::write(
                file,
                format!("{account}\n{}\n", hex::encode(SecretKey::generate())).as_bytes(),
            )?;
            print_remark(format_args!("created the live key {}", file.display()));
        }
        let key = Self::read(file)?;
        let known = known.map(|channel| channel.profile);
        if key.account != *account {
            let file = file.display();
            let other = key.account;
            return Err(Error::Argument(format!(
                "{file} is the live key of {other}: name another file with --live-key-file"
            )));
        }
        let new_name = || format!("Channel {:.6}", account.to_string()).into();
        let profile = Profile {
            name: name
                .map(Into::into)
                .or_else(|| Some(known.as_ref()?.name.clone()))
                .unwrap_or_else(new_name),
            picture: known.as_ref().and_then(|it| it.picture),
            live_key: Some(key.pair.public().to_bytes()),
        };
        if known.as_ref() != Some(&profile) {
            print_remark("setting the channel on the chain, which usually takes 10 seconds");
            let (call, deposit) = channel::set_call(&chain, Some(profile), known.is_none());
            chain.submit(&signer, call, deposit).await?;
        }
        Ok(key)
    }
}

/// Reads the stream key in a file, which is created with a random one if it is missing.
pub(super) fn stream_key(file: &Path) -> Result<String, Error> {
    if !file.exists() {
        node_key::write(file, format!("{:032x}\n", rand::random::<u128>()).as_bytes())?;
    }

    let bytes = File::open(file).and_then(node_key::read_all);
    let bytes = bytes.map_err(|source| Error::File { path: file.display().to_string(), source })?;
    let text = text_file::decode_lossy(&bytes);
    let key = text.trim();
    if key.is_empty() || !key.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c)) {
        return Err(Error::Argument(format!(
            "{} must have one word of letters and digits; delete it to get a new stream key",
            file.display()
        )));
    }
    Ok(key.into())
}
