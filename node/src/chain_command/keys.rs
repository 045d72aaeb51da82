//! `nsn-node chain keys`: the keys of a validator before its chain exists.

use std::{
    fs,
    path::{Path, PathBuf},
};

use clap::Args;
use libp2p::Multiaddr;
use nsn_base::json_file;
use nsn_client::node_key;
use nsn_runtime::{AccountId, SessionKeys};
use sc_network::config::MultiaddrWithPeerId;
use sc_service::{BasePath, KeystoreContainer, config::KeystoreConfig};
use sp_core::crypto::key_types::{AURA, GRANDPA, IM_ONLINE};

use super::{Error, Validator, parse_account, parse_id, print_line};
use crate::chain_spec::network_key_file;

/// `chain keys`.
#[derive(Debug, Args)]
pub struct Keys {
    /// Id of the new chain, the same for all its validators: 1 to 32 characters of a-z, 0-9, - and _.
    #[arg(long, value_parser = parse_id)]
    id: String,

    /// Address of the validator's account. Keep the account's key file off this machine.
    #[arg(
        long = "account-address",
        visible_alias = "account",
        value_name = "ADDRESS",
        value_parser = parse_account
    )]
    account: AccountId,

    /// Data folder of the node that will use the keys.
    #[arg(long, value_name = "DIR")]
    base_path: PathBuf,

    /// Address at which other nodes reach this one, such as /ip4/203.0.113.7/tcp/30333. The
    /// specification will name it, so that nodes need no --bootnodes.
    #[arg(long, value_name = "MULTIADDR")]
    public_addr: Option<Multiaddr>,

    /// Print the JSON on one line.
    #[arg(long)]
    json: bool,
}

impl Keys {
    pub(super) fn run(&self) -> Result<(), Error> {
        let format = if self.json { serde_json::to_string } else { serde_json::to_string_pretty };
        let json = format(&self.create()?);
        let json = json.map_err(|error| Error::Argument(error.to_string()))?;
        Ok(print_line(json)?)
    }

    /// Creates the keys that do not exist yet.
    pub(super) fn create(&self) -> Result<Validator, Error> {
        create_keys(&self.base_path, &self.id, &self.account, self.public_addr.as_ref())
    }
}

/// Creates the keys of a validator of the chain `id` that do not exist yet.
pub(crate) fn create_keys(
    base_path: &Path,
    id: &str,
    account: &AccountId,
    public_addr: Option<&Multiaddr>,
) -> Result<Validator, Error> {
    let network_key = network_key(&network_key_file(Some(base_path), id))?;
    let boot_node = public_addr.map(|address| boot_node(address, network_key));
    let keystore = BasePath::new(base_path).config_dir(id).join("keystore");
    Ok(Validator {
        chain: id.to_owned(),
        account: account.clone(),
        keys: session_keys(&keystore)?,
        boot_node: boot_node.transpose()?,
    })
}

/// Reads or creates the network key of the node.
pub(crate) fn network_key(file: &Path) -> Result<[u8; 32], Error> {
    if file.exists() {
        return Ok(node_key::read(file)?);
    }
    if let Some(folder) = file.parent() {
        fs::create_dir_all(folder)
            .map_err(|source| Error::File { path: folder.display().to_string(), source })?;
    }
    let secret: [u8; 32] = rand::random();
    node_key::write(file, hex::encode(secret).as_bytes())?;
    Ok(secret)
}

fn boot_node(address: &Multiaddr, network_key: [u8; 32]) -> Result<MultiaddrWithPeerId, Error> {
    let invalid = |error: &dyn std::fmt::Display| {
        Error::Argument(format!("--public-addr {address} cannot be used: {error}"))
    };
    if address.iter().any(|part| matches!(part, libp2p::multiaddr::Protocol::P2p(_))) {
        return Err(invalid(&"leave out the PeerId, which this command adds"));
    }
    let peer =
        nsn_p2p::Identity::from_secret(network_key).map_err(|error| invalid(&error))?.peer_id();
    format!("{address}/p2p/{peer}").parse().map_err(|error| invalid(&error))
}

/// Reads or creates the session keys. Each has a phrase of its own, which only the keystore has.
fn session_keys(folder: &Path) -> Result<SessionKeys, Error> {
    let failed = |error: &dyn std::fmt::Display| {
        Error::Argument(format!("cannot create session keys in {}: {error}", folder.display()))
    };
    let config = KeystoreConfig::Path { path: folder.to_owned(), password: None };
    let keystore = KeystoreContainer::new(&config).map_err(|error| failed(&error))?.keystore();
    let only = |count: usize| match count {
        0 | 1 => Ok(()),
        _ => Err(failed(
            &"it has several keys of one type, so it was used already: choose another --id or --base-path",
        )),
    };
    let sr25519 = |key_type| {
        let keys = keystore.sr25519_public_keys(key_type);
        only(keys.len())?;
        match keys.first() {
            Some(key) => Ok(*key),
            None => keystore.sr25519_generate_new(key_type, None).map_err(|error| failed(&error)),
        }
    };
    let (aura, im_online) = (sr25519(AURA)?, sr25519(IM_ONLINE)?);
    let keys = keystore.ed25519_public_keys(GRANDPA);
    only(keys.len())?;
    let grandpa = match keys.first() {
        Some(key) => *key,
        None => keystore.ed25519_generate_new(GRANDPA, None).map_err(|error| failed(&error))?,
    };
    // The SDK does not sync them.
    json_file::sync_files(folder).map_err(|error| failed(&error))?;
    Ok(SessionKeys { aura: aura.into(), grandpa: grandpa.into(), im_online: im_online.into() })
}
