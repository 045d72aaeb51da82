//! What a chain's specification contributes to the settings.

use nsn_p2p::{AddressPolicy, Config};
use sc_network::config::TransportConfig;
use sc_service::{ChainSpec, ChainType, Configuration};

use super::SettingsError;

/// Name of the property of a chain specification that lists STUN servers as `host:port`.
pub const STUN_PROPERTY: &str = "stunServers";

/// The parts of a chain's specification on which settings depend.
#[derive(Clone, Debug)]
pub struct ChainDefaults {
    /// Whether it is a development, a local or a public chain.
    pub kind: ChainType,
    stun_servers: Vec<String>,
}

impl ChainDefaults {
    /// Reads them from a specification.
    ///
    /// # Errors
    /// If its [`STUN_PROPERTY`] is no list of at most 16 servers.
    pub fn of(spec: &dyn ChainSpec) -> Result<Self, SettingsError> {
        let Some(listed) = spec.properties().remove(STUN_PROPERTY) else {
            return Ok(spec.chain_type().into());
        };

        let invalid = || {
            SettingsError(format!(
                "the chain's STUN servers ({STUN_PROPERTY}) must be a list of at most 16, each as host:port, not {listed}"
            ))
        };
        let mut stun = Config::default().nat.stun;
        stun.servers = serde_json::from_value(listed.clone()).map_err(|_| invalid())?;
        stun.validate().map_err(|_| invalid())?;
        Ok(Self { kind: spec.chain_type(), stun_servers: stun.servers })
    }

    /// Whether it is a development or a local chain, all of whose nodes may run on one machine.
    pub fn is_test_chain(&self) -> bool {
        matches!(self.kind, ChainType::Development | ChainType::Local)
    }

    /// Adjusts the overlay's settings to the chain. On a development chain, nodes also find each other by mDNS if
    /// `mdns` is true.
    pub fn apply(&self, config: &mut Config, mdns: bool) {
        let stun = &mut config.nat.stun;
        if stun.from_chain && stun.servers.is_empty() {
            stun.servers.clone_from(&self.stun_servers);
        }

        if self.is_test_chain() {
            config.address_policy = AddressPolicy::Any;
            // Several nodes on one machine find each other without fixed ports.
            config.free_port_if_taken = config.listen == Config::default().listen;
        }
        config.bootstrap.mdns |= self.kind == ChainType::Development && mdns;
    }
}

impl From<ChainType> for ChainDefaults {
    fn from(kind: ChainType) -> Self {
        Self { kind, stun_servers: Vec::new() }
    }
}

/// Whether the node may use mDNS.
pub fn has_mdns(config: &Configuration) -> bool {
    matches!(config.network.transport, TransportConfig::Normal { enable_mdns: true, .. })
}
