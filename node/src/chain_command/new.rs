//! `nsn-node chain new`: the specification of a new chain.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use clap::Args;
use codec::Encode as _;
use nsn_base::json_file;
use nsn_client::amount::parse_units;
use nsn_runtime::{
    AccountId, Balance, EXISTENTIAL_DEPOSIT, SESSION_LENGTH, SLOT_DURATION_MS, WINDOW_LENGTH,
};
use nsn_service::config::{ChainDefaults, STUN_PROPERTY};
use sc_service::{ChainSpec as _, ChainType};
use serde_json::json;
use sp_core::crypto::Ss58Codec as _;

use super::{Error, Validator, parse_account, print_as, print_remark};
use crate::chain_spec::{self, Genesis, Specification};

/// `chain new`.
#[derive(Debug, Args)]
pub struct New {
    /// Files with the output of `chain keys`, one for each validator.
    #[arg(required = true, value_name = "FILE")]
    validators: Vec<PathBuf>,

    /// Address of the root account, which administers the chain: it adds validators and replaces
    /// the runtime.
    #[arg(long, value_name = "ADDRESS", value_parser = parse_account)]
    root: AccountId,

    /// Display name of the chain [default: its id].
    #[arg(long)]
    name: Option<String>,

    /// Initial balance of the root account and of each validator, in UNIT. The chain creates no
    /// more money later.
    #[arg(long, value_name = "AMOUNT", default_value = "1000", value_parser = parse_units)]
    units: Balance,

    /// Initial balance of an account, in UNIT; can be repeated.
    #[arg(long, value_name = "ADDRESS=AMOUNT", value_parser = parse_balance)]
    balance: Vec<(AccountId, Balance)>,

    /// Allow private addresses, for nodes on one machine or in a private network. By default, the
    /// overlay uses only public addresses.
    #[arg(long)]
    local: bool,

    /// STUN server that nodes ask for their public address, unless their settings name others; can be
    /// repeated. It learns the addresses of all nodes.
    #[arg(long, value_name = "HOST:PORT")]
    stun_server: Vec<String>,

    /// Write a specification that can be edited. `nsn-node export-chain-spec --chain FILE --raw`
    /// completes it.
    #[arg(long)]
    plain: bool,

    /// File to write [default: ID.json].
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,

    /// Print JSON.
    #[arg(long)]
    json: bool,
}

impl New {
    pub(super) fn run(&self) -> Result<(), Error> {
        let validators =
            self.validators.iter().map(|file| Ok((file.as_path(), Validator::read(file)?)));
        let validators = validators.collect::<Result<Vec<_>, Error>>()?;
        check(&validators)?;
        let validators: Vec<Validator> = validators.into_iter().map(|(_, keys)| keys).collect();
        let id = validators.first().map_or("", |first| first.chain.as_str());
        let file = self.output.clone().unwrap_or_else(|| format!("{id}.json").into());
        let charter = Charter {
            id,
            name: self.name.as_deref().unwrap_or(id),
            root: &self.root,
            units: self.units,
            balances: &self.balance,
            is_local: self.local,
            stun_servers: &self.stun_server,
        };
        let spec = charter.specification(&validators).map_err(Error::Argument)?;
        write(&file, &spec.as_json(!self.plain).map_err(Error::Argument)?)?;

        // More than two thirds have to vote.
        let spare = validators.len().saturating_sub(1) / 3;
        if spare == 0 {
            print_remark(
                "with fewer than four validators, no block is finalised while one of them is off",
            );
        }
        let file = file.display().to_string();
        Ok(print_as(self.json, json!({ "chain": id, "file": file }), &file)?)
    }
}

/// What the founders decide about a new chain.
pub(crate) struct Charter<'a> {
    pub(crate) id: &'a str,
    pub(crate) name: &'a str,
    pub(crate) root: &'a AccountId,
    /// Balance of root and of each validator.
    pub(crate) units: Balance,
    /// Balances of further accounts.
    pub(crate) balances: &'a [(AccountId, Balance)],
    /// Whether private addresses count.
    pub(crate) is_local: bool,
    pub(crate) stun_servers: &'a [String],
}

impl Charter<'_> {
    pub(crate) fn specification(&self, validators: &[Validator]) -> Result<Specification, String> {
        let founders = validators.iter().map(|validator| &validator.account).chain([self.root]);
        let mut balances: BTreeMap<AccountId, Balance> =
            founders.map(|account| (account.clone(), self.units)).collect();
        balances.extend(self.balances.iter().cloned());
        if balances.values().try_fold(0, |sum: Balance, units| sum.checked_add(*units)).is_none() {
            return Err(
                "the sum of all balances is too large: lower --units or --balance".to_owned()
            );
        }
        if let Some((account, _)) = balances.iter().find(|(_, units)| **units < EXISTENTIAL_DEPOSIT)
        {
            let account = account.to_ss58check();
            return Err(format!("the balance of {account} is below the minimum of 0.001 UNIT"));
        }
        let keys: Vec<_> = validators
            .iter()
            .map(|Validator { account, keys, .. }| (account, account, keys))
            .collect();
        let genesis = json!({
            "balances": { "balances": Vec::from_iter(balances) },
            "session": { "keys": keys },
            "sudo": { "key": self.root },
            // The defaults of what can never be changed, so that --plain shows where to edit them.
            "audits": { "windowLength": WINDOW_LENGTH },
            "validators": { "sessionLength": SESSION_LENGTH, "slotDuration": SLOT_DURATION_MS },
        });
        let boot_nodes = validators.iter().filter_map(|validator| validator.boot_node.clone());
        let kind = if self.is_local { ChainType::Local } else { ChainType::Live };
        let mut properties = chain_spec::token_properties();
        if !self.stun_servers.is_empty() {
            properties.insert(STUN_PROPERTY.to_owned(), self.stun_servers.into());
        }

        let builder = chain_spec::builder(self.name, self.id, kind)?;
        let builder = builder.with_boot_nodes(boot_nodes.collect()).with_properties(properties);
        let spec = builder.with_genesis_config_patch(genesis).build();
        ChainDefaults::of(&spec).map_err(|error| error.to_string())?;
        Ok(Specification { spec, genesis: Genesis::Wasm })
    }
}

/// Checks that the files belong to one chain, and that no account or key is in two of them.
fn check(validators: &[(&Path, Validator)]) -> Result<(), Error> {
    let mut files: BTreeMap<(&str, Vec<u8>), &Path> = BTreeMap::new();
    for (file, validator) in validators {
        if let Some((first, other)) = validators.first()
            && other.chain != validator.chain
        {
            return Err(Error::Argument(format!(
                "{} is for the chain {}, and {} for the chain {}: use the same --id for all",
                first.display(),
                other.chain,
                file.display(),
                validator.chain
            )));
        }
        let keys = &validator.keys;
        let parts = [
            ("account", validator.account.encode()),
            ("AURA key", keys.aura.encode()),
            ("GRANDPA key", keys.grandpa.encode()),
            ("key for audit reports", keys.im_online.encode()),
        ];
        for part in parts {
            let what = part.0;
            if let Some(other) = files.insert(part, file) {
                return Err(Error::Argument(format!(
                    "{} and {} have the same {what}: each validator needs its own",
                    other.display(),
                    file.display()
                )));
            }
        }
    }
    Ok(())
}

/// Writes the specification. Nodes that have another file already could not join, so a file with
/// other content is not replaced.
fn write(file: &Path, json: &str) -> Result<(), Error> {
    let failed = |source| Error::File { path: file.display().to_string(), source };
    match fs::read(file) {
        Ok(present) if present == json.as_bytes() => Ok(()),
        Ok(_) => Err(Error::Argument(format!(
            "{} exists and is another specification: delete it, or choose another --output",
            file.display()
        ))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            fs::write(file, json).and_then(|()| json_file::sync(file)).map_err(|error| {
                // Not half a file.
                let _ = fs::remove_file(file);
                failed(error)
            })
        }
        Err(error) => Err(failed(error)),
    }
}

fn parse_balance(text: &str) -> Result<(AccountId, Balance), String> {
    let (account, units) =
        text.split_once('=').ok_or("it has no =; write ADDRESS=AMOUNT, such as 5Grw...=50")?;
    Ok((parse_account(account)?, parse_units(units)?))
}
