//! The options and steps that `network found` and `network join` have in common.

use std::{
    net::{SocketAddr, TcpListener},
    path::PathBuf,
};

use clap::Args;
use nsn_client::{
    Error,
    network::{Enrolment, Roles, Token, has_problem, running_peer},
    tx::Signer,
};
use sc_service::ChainSpec as _;

use super::{installation::Installation, settings::SettingsArgs};

/// Kinds of a node's problems: it cannot listen for HTTPS, or gets no certificate.
const PORT_PROBLEM: &str = "https_port";
const CERTIFICATE_PROBLEM: &str = "certificate";

/// How this machine takes part.
#[derive(Debug, Args)]
pub(super) struct Machine {
    #[command(flatten)]
    roles: Roles,

    #[command(flatten)]
    pub(super) settings: SettingsArgs,

    /// Key file of the account to bind the node to, or `-` for standard input. The node does not
    /// store the key.
    #[arg(long, value_name = "FILE")]
    pub(super) key_file: PathBuf,

    /// Keep settings, data and log in this folder, and run the node in the background [default: use
    /// the package's systemd service, or the folder `nsn` if the package is not installed].
    #[arg(long, value_name = "DIR")]
    pub(super) dir: Option<PathBuf>,

    /// Print JSON.
    #[arg(long)]
    json: bool,
}

impl Machine {
    pub(super) fn enrolment(&self, signer: Signer, token: Option<Token>) -> Enrolment {
        Enrolment {
            signer,
            roles: self.roles,
            takes_seat: false,
            token,
            funded_at: 0,
            json: self.json,
        }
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

    /// Finds mistakes before anything is written or paid. `is_local`: whether the chain uses private addresses.
    pub(super) async fn check(
        &self,
        installation: &Installation,
        roles: Roles,
        is_local: bool,
    ) -> Result<(), Error> {
        self.settings.check(is_local)?;
        self.check_https_port(installation, roles).await
    }

    /// Fails if the node could not listen for HTTPS. It has this command's rights, or those of the package.
    async fn check_https_port(
        &self,
        installation: &Installation,
        roles: Roles,
    ) -> Result<(), Error> {
        let present = installation.text("nsn.toml")?;
        let planned = self.settings.apply(&present, roles, "")?;
        let Some(addr) = https_addr(&planned) else { return Ok(()) };

        let is_overridden = installation.text("options")?.contains("--https-listen-addr");
        let is_held_by_node = https_addr(&present) == Some(addr)
            && running_peer().await.is_some()
            && !has_problem(PORT_PROBLEM).await;
        if is_overridden || is_held_by_node {
            return Ok(());
        }

        TcpListener::bind(addr).map(drop).map_err(|error| {
            let cure = nsn_http::https_port_cure(&error);
            Error::Argument(format!("cannot listen for HTTPS on TCP {addr}: {error}; {cure}"))
        })
    }

    /// Writes the roles and addresses into the settings, and returns whether that made a difference.
    pub(super) fn write_settings(
        &self,
        installation: &Installation,
        roles: Roles,
    ) -> Result<bool, Error> {
        let chain = installation.chain()?;
        installation.edit_settings(|text| self.settings.apply(text, roles, chain.name()))
    }

    /// Starts the node unless it runs well with its settings, and enrols it.
    pub(super) async fn start(
        installation: &Installation,
        enrolment: &Enrolment,
        needs_restart: bool,
    ) -> Result<(), Error> {
        let chain = installation.chain()?;

        // A running node waits up to an hour before it orders again, and cannot gain the right to a port.
        let lacks_https = has_problem(CERTIFICATE_PROBLEM).await || has_problem(PORT_PROBLEM).await;
        if needs_restart || lacks_https || running_peer().await.is_none() {
            installation.restart().await?;
            enrolment.remark(&installation.describe());
        }
        enrolment.run(&installation.data().join("chains").join(chain.id())).await
    }
}

/// The address for HTTPS in the text of a settings file.
fn https_addr(settings: &str) -> Option<SocketAddr> {
    let settings: toml::Table = settings.parse().ok()?;
    settings.get("http")?.get("https_listen_addr")?.as_str()?.parse().ok()
}
