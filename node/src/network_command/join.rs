//! `nsn-node network join`.

use clap::Args;
use nsn_client::{
    Error,
    network::{has_block_peer, read_token_and_signer},
};
use serde::Deserialize;
use serde_json::Value;

use super::{
    installation::{Installation, VALIDATOR_OPTION},
    machine::Machine,
    settings::{UPLOAD_SPACE, add_bootnodes, parse_upload_space, takes_uploads},
};
use crate::chain_command::parse_id;

/// Why `--uploads` and `--validator` exclude each other.
const CONFLICT: &str = "a validator takes no uploads, since they could make it miss blocks";

/// `network join`.
#[derive(Debug, Args)]
pub struct Join {
    /// The token that `network invite` printed, a file with the token, or `-` for standard input.
    /// With `--key-file -`, standard input can carry both token and key.
    token: String,

    /// Run a validator, which produces and finalises blocks once the node is synced and healthy.
    /// The invitation must name your account, with `network invite --validator`.
    #[arg(long, group = "Roles")]
    validator: bool,

    /// Take uploads, with this much disk space for unfinished ones, such as 20GiB. A file can have
    /// half of this size. A validator cannot take uploads.
    ///
    /// The node becomes a super-node and a relay. People upload with an invitation from `upload
    /// invite`. The node is also a gateway for all accounts: it passes the films that they have paid
    /// for on to the storage nodes. The setting http.upload.accounts restricts that.
    #[arg(long, value_name = "SIZE", group = "Roles", value_parser = parse_upload_space)]
    uploads: Option<u64>,

    #[command(flatten)]
    machine: Machine,
}

/// The fields of a specification that make a chain. Boot nodes may differ.
#[derive(Deserialize, PartialEq)]
#[serde(rename_all = "camelCase")]
struct ChainIdentity {
    id: String,
    #[serde(default)]
    chain_type: Value,
    genesis: Value,
}

impl ChainIdentity {
    fn of(specification: &str) -> Result<Self, Error> {
        let invalid =
            |error| Error::Argument(format!("the chain's specification cannot be used: {error}"));
        let chain: Self =
            serde_json::from_str(specification).map_err(|it| invalid(it.to_string()))?;
        // Another machine has chosen it, and it becomes the name of a folder.
        parse_id(&chain.id).map_err(|error| invalid(format!("its id: {error}")))?;
        Ok(chain)
    }

    fn is_local(&self) -> bool {
        self.chain_type == "Local" || self.chain_type == "Development"
    }
}

impl Join {
    pub(super) async fn run(&self) -> Result<(), Error> {
        self.check_roles()?;

        let (token, signer) = read_token_and_signer(&self.token, &self.machine.key_file)?;
        let mut enrolment = self.machine.enrolment(signer, Some(token.clone()));
        enrolment.takes_seat = self.validator;
        enrolment.roles.uploads = self.uploads;
        let installation = self.machine.installation().await?;

        let present = installation.specification()?;
        let specification = match present.clone().filter(|present| token.names(present)) {
            Some(present) => present,
            None => {
                enrolment.remark(&format!("fetching the chain from {}", token.url()));
                token.fetch_specification().await?
            }
        };
        let chain = ChainIdentity::of(&specification)?;
        self.machine.check(&installation, enrolment.roles, chain.is_local()).await?;

        match present {
            Some(present) if ChainIdentity::of(&present)? == chain => {
                if self.validator && !installation.has_option(VALIDATOR_OPTION)? {
                    enrolment.check_seat().await?;
                }
            }
            Some(_) => return Err(installation.other_chain("another first block")),
            None => {
                enrolment.prepare().await?;
                installation.write_specification(&specification)?;
            }
        }

        // Before any other edit, since the operator's own settings may be valid only with the new roles.
        let mut needs_restart = self.machine.write_settings(&installation, enrolment.roles)?;
        if self.validator {
            // The SDK creates no network key for a validator.
            installation.peer_id()?;
            needs_restart |= installation.add_option(VALIDATOR_OPTION)?;
        }
        if !has_block_peer().await {
            let living = token.fetch_bootnodes().await;
            needs_restart |= installation
                .edit_settings(|text| add_bootnodes(text, &living, chain.is_local()))?;
        }
        Machine::start(&installation, &enrolment, needs_restart).await
    }

    /// Fails if the new roles and those that the node keeps would make a validator that takes uploads.
    fn check_roles(&self) -> Result<(), Error> {
        if self.validator && self.uploads.is_some() {
            return Err(Error::Usage(format!(
                "{CONFLICT}: use --uploads and --validator on different machines"
            )));
        }

        let installation = Installation::find(self.machine.dir.as_deref())?;
        let conflict = |file, entry| {
            let file = installation.file(file);
            Error::Argument(format!(
                "{CONFLICT}, and {} has {entry}: use another machine",
                file.display()
            ))
        };

        if self.uploads.is_some() && installation.has_option(VALIDATOR_OPTION)? {
            return Err(conflict("options", VALIDATOR_OPTION));
        }
        if self.validator && takes_uploads(&installation.text("nsn.toml")?)? {
            return Err(conflict("nsn.toml", UPLOAD_SPACE));
        }
        Ok(())
    }
}
