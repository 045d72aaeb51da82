//! `nsn-node network found`.

use clap::Args;
use libp2p::multiaddr::Protocol;
use nsn_client::{Error, amount::parse_units, network::read_signer, parse_account};
use nsn_runtime::{AccountId, Balance};
use nsn_service::config::STUN_PROPERTY;
use sc_service::ChainSpec as _;

use super::{
    installation::{Installation, VALIDATOR_OPTION},
    machine::Machine,
};
use crate::chain_command::{Charter, create_keys, parse_id};

/// Default port of the block network.
const CHAIN_PORT: u16 = 30333;

/// `network found`.
#[derive(Debug, Args)]
pub struct Found {
    /// Name of the network: 1 to 32 characters of a-z, 0-9, - and _.
    #[arg(value_parser = parse_id)]
    name: String,

    /// Address of the root account, which administers the chain. Keep its key file off this
    /// machine.
    #[arg(long, value_name = "ADDRESS", value_parser = parse_account)]
    root: AccountId,

    /// Initial balance of the root account and of this node's account, in UNIT. The chain creates
    /// no more money later.
    #[arg(long, value_name = "AMOUNT", default_value = "1000000", value_parser = parse_units)]
    units: Balance,

    /// Allow private addresses, for nodes in a private network. By default, nodes use only public
    /// addresses.
    #[arg(long)]
    local: bool,

    /// STUN server that nodes ask for their public address, unless their settings name others; can be
    /// repeated. It learns the addresses of all nodes.
    #[arg(long, value_name = "HOST:PORT")]
    stun_server: Vec<String>,

    #[command(flatten)]
    machine: Machine,
}

impl Found {
    pub(super) async fn run(&self) -> Result<(), Error> {
        let enrolment = self.machine.enrolment(read_signer(&self.machine.key_file)?, None);
        let installation = self.machine.installation().await?;
        self.machine.check(&installation, enrolment.roles, self.local).await?;

        let account = enrolment.signer.account();
        match installation.specification()? {
            Some(present) => {
                self.check_same(&present, account, &installation)?;
                self.check_stun_servers(&installation)?;
            }
            None => {
                installation.write_specification(&self.create(account, &installation)?)?;
                enrolment.remark(&format!("created the chain {}", self.name));
            }
        }

        let mut needs_restart = self.machine.write_settings(&installation, enrolment.roles)?;
        needs_restart |= installation.add_option(VALIDATOR_OPTION)?;
        Machine::start(&installation, &enrolment, needs_restart).await
    }

    /// Creates the validator's keys, and returns the specification.
    fn create(&self, account: &AccountId, installation: &Installation) -> Result<String, Error> {
        let addr = self.machine.settings.host.multiaddr().with(Protocol::Tcp(CHAIN_PORT));
        let validator = create_keys(&installation.data(), &self.name, account, Some(&addr))?;
        let charter = Charter {
            id: &self.name,
            name: &self.name,
            root: &self.root,
            units: self.units,
            balances: &[],
            is_local: self.local,
            stun_servers: &self.stun_server,
        };
        charter.specification(&[validator]).and_then(|it| it.as_json(true)).map_err(Error::Argument)
    }

    /// Fails unless the same command has made the `present` specification here. Another version of the
    /// program would make another one, so the two cannot be compared as a whole.
    fn check_same(
        &self,
        present: &str,
        account: &AccountId,
        installation: &Installation,
    ) -> Result<(), Error> {
        let host = self.machine.settings.host.multiaddr();
        let is_same = installation.chain()?.id() == self.name
            && present
                .contains(&format!("{host}/tcp/{CHAIN_PORT}/p2p/{}", installation.peer_id()?))
            && [&self.root, account].iter().all(|it| present.contains(&hex::encode(it)));
        if is_same {
            Ok(())
        } else {
            Err(installation.other_chain("another name, root, account or host"))
        }
    }

    /// Fails if the command names other STUN servers than the present specification, which it never changes.
    fn check_stun_servers(&self, installation: &Installation) -> Result<(), Error> {
        let listed = installation.chain()?.properties().remove(STUN_PROPERTY);
        if self.stun_server.is_empty() || listed == Some(self.stun_server.clone().into()) {
            return Ok(());
        }

        Err(Error::Argument(format!(
            "the chain exists, and does not name these STUN servers. Edit properties.{STUN_PROPERTY} in {}, and restart the node",
            installation.file("chain.json").display()
        )))
    }
}
