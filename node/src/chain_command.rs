//! `nsn-node chain`: creates a chain, and replaces its runtime.
//!
//! Each validator creates its keys on its own machine (`keys`), and one person joins the public ones
//! into the chain's specification (`new`). So no secret ever leaves the machine that needs it.

mod keys;
mod new;
mod runtime_file;
mod upgrade;

use std::{fs, path::Path};

use clap::Subcommand;
use nsn_base::text_file;
use nsn_client::{Error, parse_account, print_as, print_line, print_remark};
use nsn_runtime::{AccountId, SessionKeys};
use sc_network::config::MultiaddrWithPeerId;
use serde::{Deserialize, Serialize};

pub(crate) use self::{
    keys::{create_keys, network_key},
    new::Charter,
};

/// Subcommands of `nsn-node chain`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a validator's keys for a new chain, and print the public keys for `chain new`.
    ///
    /// Run the command on the validator's machine. Keys that exist already are kept.
    Keys(keys::Keys),

    /// Create the specification of a new chain: the file that its nodes take as --chain.
    New(new::New),

    /// Replace the runtime (the rules) of a running chain. The root account must authorise it.
    ///
    /// Before it signs or sends anything, the command runs a block with the new runtime on a copy of the
    /// chain's state.
    Upgrade(upgrade::Upgrade),
}

impl Command {
    /// Runs the command.
    pub(crate) async fn run(&self) -> Result<(), Error> {
        match self {
            Self::Keys(command) => command.run(),
            Self::New(command) => command.run(),
            Self::Upgrade(command) => command.run().await,
        }
    }
}

/// Public keys of a validator: what `chain keys` prints and `chain new` reads.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Validator {
    /// Id of the chain. The node's keys are in a folder of this name.
    chain: String,
    /// Account that the session keys belong to.
    account: AccountId,
    keys: SessionKeys,
    /// Address at which other nodes reach this one, with its PeerId.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    boot_node: Option<MultiaddrWithPeerId>,
}

impl Validator {
    fn read(file: &Path) -> Result<Self, Error> {
        let invalid = |error: &dyn std::fmt::Display| {
            Error::Argument(format!(
                "{} is not the output of `nsn-node chain keys`: {error}",
                file.display()
            ))
        };
        let bytes = fs::read(file)
            .map_err(|source| Error::File { path: file.display().to_string(), source })?;
        let text = text_file::decode(&bytes).map_err(|error| invalid(&error))?;
        serde_json::from_str(&text).map_err(|error| invalid(&error))
    }
}

/// Parses the id of a chain, which is also the name of a folder.
pub(crate) fn parse_id(text: &str) -> Result<String, String> {
    let allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '-' | '_');
    if (1..=32).contains(&text.len()) && text.chars().all(allowed) {
        Ok(text.to_owned())
    } else {
        Err("use 1 to 32 characters of a-z, 0-9, - and _".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use sp_core::crypto::Ss58Codec as _;
    use sp_keyring::Sr25519Keyring::{Alice, Bob, Charlie};

    use super::*;

    #[derive(Parser)]
    struct Cli {
        #[command(subcommand)]
        command: Command,
    }

    fn keys(folder: &Path, account: &AccountId, options: &[&str]) -> Result<Validator, Error> {
        let (base, account) = (folder.to_str().unwrap(), account.to_ss58check());
        let args = ["", "keys", "--id", "mine", "--base-path", base, "--account", &account];
        let cli = Cli::parse_from([&args, options].concat());
        let Command::Keys(command) = cli.command else { panic!() };
        command.create()
    }

    #[test]
    fn keys_are_created_only_once() {
        let folder = tempfile::tempdir().unwrap();
        let account = Alice.to_account_id();
        let created = keys(folder.path(), &account, &[]).unwrap();
        let address = ["--public-addr", "/ip4/127.0.0.1/tcp/30333"];
        let again = keys(folder.path(), &account, &address).unwrap();
        let boot_node = again.boot_node.clone().unwrap().to_string();
        assert!(boot_node.starts_with("/ip4/127.0.0.1/tcp/30333/p2p/12D3"), "{boot_node}");
        assert_eq!(Validator { boot_node: None, ..again }, created);

        let error = keys(folder.path(), &account, &["--public-addr", &boot_node]).unwrap_err();
        assert!(error.to_string().contains("leave out the PeerId"), "{error}");
        let second = folder.path().join("chains/mine/keystore").join(format!("61757261{:064}", 7));
        fs::write(second, "\"//Alice\"").unwrap();
        let error = keys(folder.path(), &account, &[]).unwrap_err().to_string();
        assert!(error.contains("several keys"), "{error}");
    }

    #[test]
    fn specification_joins_distinct_validators() {
        let folder = tempfile::tempdir().unwrap();
        let file = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
        let validators = [("one", Alice), ("two", Bob)].map(|(name, account)| {
            let keys = keys(&folder.path().join(name), &account.to_account_id(), &[]).unwrap();
            fs::write(file(&format!("{name}.json")), serde_json::to_vec(&keys).unwrap()).unwrap();
            keys
        });
        let [root, funded] = [Charlie, Bob].map(|key| key.to_account_id().to_ss58check());
        let (output, balance) = (file("out.json"), format!("{funded}=2.5"));
        let new = |files: [&str; 2]| {
            let files = files.map(&file);
            let options = ["--root", &root, "--plain", "--output", &output, "--balance", &balance];
            let files = files.each_ref().map(String::as_str);
            let cli = Cli::parse_from([&["", "new"], &options[..], &files].concat());
            let Command::New(command) = cli.command else { panic!() };
            command.run()
        };
        new(["one.json", "two.json"]).unwrap();
        let spec: serde_json::Value = serde_json::from_slice(&fs::read(&output).unwrap()).unwrap();
        assert_eq!((&spec["id"], &spec["chainType"]), (&"mine".into(), &"Live".into()));
        let genesis = &spec["genesis"]["runtimeGenesis"]["patch"];
        let balances = genesis["balances"]["balances"].as_array().unwrap();
        assert_eq!(balances.len(), 3);
        assert!(balances.contains(&serde_json::json!([funded, 2_500_000_000_000_u64])));
        assert_eq!(genesis["validators"]["sessionLength"], nsn_runtime::SESSION_LENGTH);
        let account = &validators[1].account;
        let expected = serde_json::json!([account, account, &validators[1].keys]);
        assert_eq!(genesis["session"]["keys"][1], expected);

        new(["one.json", "two.json"]).unwrap();
        let error = new(["two.json", "one.json"]).unwrap_err().to_string();
        assert!(error.contains("another specification"), "{error}");
        let error = new(["one.json", "one.json"]).unwrap_err().to_string();
        assert!(error.contains("the same account"), "{error}");
        let error = new(["one.json", "out.json"]).unwrap_err().to_string();
        assert!(error.contains("out.json is not the output"), "{error}");
        let other = Validator { chain: "other".to_owned(), ..validators[1].clone() };
        fs::write(file("other.json"), serde_json::to_vec(&other).unwrap()).unwrap();
        let error = new(["one.json", "other.json"]).unwrap_err().to_string();
        assert!(error.contains("the same --id"), "{error}");
    }
}
