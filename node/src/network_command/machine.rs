//! The options and steps that `network found` and `network join` have in common.

use std::path::PathBuf;

use clap::Args;
use nsn_client::{
    Error,
    network::{Enrolment, Roles, Token, running_peer},
    tx::Signer,
};
use sc_service::ChainSpec as _;

use super::{installation::Installation, settings::SettingsArgs};

/// How this machine takes part.
#[derive(Debug, Args)]
pub(super) struct Machine {
    #[command(flatten)]
    roles: Roles,

    #[command(flatten)]
    pub(super) settings: SettingsArgs,

    /// Bind the node to the account in this file; - is standard input. The key is not stored.
    #[arg(long, value_name = "FILE")]
    pub(super) key_file: PathBuf,

    /// Keep settings, data and log in this folder, and run the node in the background [default: the service
    /// of the package; without the package, the folder nsn].
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,

    /// Print JSON.
    #[arg(long)]
    json: bool,
}

impl Machine {
    pub(super) fn enrolment(&self, signer: Signer, token: Option<Token>) -> Enrolment {
        Enrolment { signer, roles: self.roles, token, funded_at: 0, json: self.json }
    }

    /// Where the node is set up. Fails if another node runs here, which the calls would reach instead.
    pub(super) async fn installation(&self) -> Result<Installation, Error> {
        let installation = Installation::find(self.dir.as_deref())?;
        match running_peer().await {
            Some(peer) if installation.peer_id().ok().as_ref() != Some(&peer) => {
                Err(Error::Argument(format!(
                    "another node ({peer}) has the default ports of this machine: stop it, or name its folder with --dir"
                )))
            }
            _ => Ok(installation),
        }
    }

    /// Writes the settings, starts the node unless it runs with them, and enrols it.
    pub(super) async fn start(
        &self,
        installation: &Installation,
        enrolment: &Enrolment,
        has_new_options: bool,
    ) -> Result<(), Error> {
        let name = installation.chain()?.name().to_owned();
        let edit = |text: &str| self.settings.apply(text, self.roles, &name);
        let has_new_settings = installation.edit_settings(edit)?;

        if has_new_settings || has_new_options || running_peer().await.is_none() {
            installation.restart().await?;
            enrolment.remark(&installation.describe());
        }
        enrolment.run().await
    }
}
