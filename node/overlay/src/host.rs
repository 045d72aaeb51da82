//! The two steps by which a host starts the overlay: one before its block network, and one after it.

use std::future::ready;

use nsn_base::Problems;
use nsn_types::{Block, Hash};
use sc_client_api::Backend;
use sc_network::{NetworkBackend, config::FullNetworkConfiguration};
use sc_service::{Configuration, Error};

use crate::{
    builder::Builder,
    chain::{Host, HostClient},
    discovery::{AddressProtocol, register},
    services::Services,
    settings::{ChainDefaults, Settings, has_mdns},
};

/// Adjusts the settings to the chain, and adds the overlay's protocol to the block network. Call it before
/// `sc_service::build_network`.
///
/// # Errors
/// If a setting is invalid on this chain.
pub fn prepare<N: NetworkBackend<Block, Hash>>(
    config: &Configuration,
    mut settings: Settings,
    genesis: Hash,
    net_config: &mut FullNetworkConfiguration<Block, Hash, N>,
) -> Result<Prepared, Error> {
    ChainDefaults::of(&*config.chain_spec)?.apply(&mut settings.overlay, has_mdns(config));
    settings.check()?;
    let protocol = register(&settings, genesis, net_config);
    Ok(Prepared { settings, protocol })
}

/// The overlay before its start.
#[must_use = "the overlay runs only after `start`"]
pub struct Prepared {
    settings: Settings,
    protocol: AddressProtocol,
}

impl Prepared {
    /// Starts the overlay on threads of its own. It uses the node's network key, its base path and its Prometheus
    /// registry.
    ///
    /// # Errors
    /// If the chain's specification names a wrong bootnode, or the network key, a metric or the threads cannot
    /// be set up. After a later failure the overlay is restarted.
    pub fn start<C, B>(self, config: &Configuration, host: Host<C>) -> Result<Services, Error>
    where
        C: HostClient<B>,
        B: Backend<Block> + 'static,
    {
        let problems = Problems::new(config.prometheus_registry())?;
        let builder = Builder::new(config, host, self.settings, self.protocol, problems, None)?;
        Ok(builder.start(|_| ready(()))?)
    }
}
