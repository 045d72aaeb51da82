//! Configuration of the overlay. Each domain defines its own section.

use crate::{
    AddressPolicy, BuildError, IdleTimeouts, Multiaddr, bootstrap, connections, dht, gossip, nat,
    peers,
    setting_checks::{above_zero, require},
    shards,
};
use libp2p::multiaddr::Protocol;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    path::PathBuf,
    time::Duration,
};

/// Settings of the overlay. Durations are written like `10s` or `12h`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Addresses to listen on. `/ip6/::` stands for all IPv6 addresses and is skipped on a machine
    /// without IPv6. Default: `/ip4/0.0.0.0/udp/9000/quic-v1`, `/ip4/0.0.0.0/tcp/9000`,
    /// `/ip6/::/udp/9000/quic-v1` and `/ip6/::/tcp/9000`.
    #[schemars(with = "Vec<String>")]
    #[schemars(extend("operator" = true))]
    pub listen: Vec<Multiaddr>,
    /// Whether a free port replaces one that is taken, instead of an error. The node sets it for the
    /// default addresses on development and local chains, where several nodes share a machine.
    #[serde(skip)]
    pub free_port_if_taken: bool,
    /// External addresses that the node cannot discover itself, for example behind a router with a
    /// static port forwarding. They are advertised without dial-backs. One may begin with
    /// `/dns/NAME`; the node then also advertises the name's IP addresses until dial-backs fail, and
    /// follows changes of them. Listen addresses that `address_policy` allows need no entry: they
    /// are advertised until dial-backs fail. Port mappings and observed addresses are advertised once
    /// a dial-back confirms them. A node without any external address does
    /// not serve the directory. Default: none.
    #[schemars(with = "Vec<String>")]
    #[schemars(extend("operator" = true))]
    pub public_addrs: Vec<Multiaddr>,
    /// Which addresses are dialled and stored: `global` (only those of the public Internet) or
    /// `any`. Default: `global`; `any` on dev and local chains.
    #[schemars(with = "String")]
    #[schemars(extend("operator" = true))]
    pub address_policy: AddressPolicy,
    /// Agent version sent to peers by identify. Default: `nsn-node/<version>`.
    pub agent: String,
    /// Folder for state that survives a restart: peer book, bans and directory. Created if missing.
    /// Without a folder, nothing is saved. The node sets it to `overlay` under its base path.
    #[serde(skip)]
    pub dir: Option<PathBuf>,
    /// Whether peers learn by identify that this node keeps films. The node sets it for a super-node.
    #[serde(skip)]
    pub has_origin: bool,
    /// Period of housekeeping: scores, expiry and retries. Default: 1 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub tick: Duration,
    /// Maximum duration of a shutdown, including closing all connections. Closing a single
    /// connection takes at most half of it, also during operation. Default: 2 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub close_timeout: Duration,
    /// Capacity of the command queues of peers and of NAT traversal, and of the directory's unless
    /// `dht.max_waiting` is higher. Further calls are refused as busy. Gossip commands hold
    /// payloads and have a queue of their own, `gossip.publish_queue`. Default: 1,024, which is at
    /// most 1,024 * 1 KiB = 1 MiB for each queue.
    pub command_queue: usize,
    /// Gossip.
    pub gossip: gossip::Config,
    /// Directory (Kademlia DHT).
    pub dht: dht::Config,
    /// Connections, peer book and service records.
    pub peers: peers::Config,
    /// Streams for the shard service.
    pub shards: shards::Config,
    /// Admission of connections: limits, rates and address validation.
    pub admission: connections::Config,
    /// Discovery of the first peers.
    pub bootstrap: bootstrap::Config,
    /// NAT traversal and reachability.
    pub nat: nat::Config,
    /// Timeouts after which a connection without incoming data is closed.
    pub silence: IdleTimeouts,
}

impl Default for Config {
    fn default() -> Self {
        let any: [IpAddr; 2] = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
        let on_port_9000 = |ip| {
            let (quic, tcp) = (Multiaddr::from(ip), Multiaddr::from(ip));
            [quic.with(Protocol::Udp(9000)).with(Protocol::QuicV1), tcp.with(Protocol::Tcp(9000))]
        };
        Self {
            listen: any.into_iter().flat_map(on_port_9000).collect(),
            free_port_if_taken: false,
            public_addrs: Vec::new(),
            address_policy: AddressPolicy::Global,
            agent: concat!("nsn-node/", env!("CARGO_PKG_VERSION")).to_owned(),
            dir: None,
            has_origin: false,
            tick: Duration::from_secs(1),
            close_timeout: Duration::from_secs(2),
            command_queue: 1024,
            gossip: gossip::Config::default(),
            dht: dht::Config::default(),
            peers: peers::Config::default(),
            shards: shards::Config::default(),
            admission: connections::Config::default(),
            bootstrap: bootstrap::Config::default(),
            nat: nat::Config::default(),
            silence: IdleTimeouts::default(),
        }
    }
}

impl Config {
    /// The settings of admission control.
    pub(crate) fn gate(&self) -> connections::Settings<'_> {
        connections::Settings {
            admission: &self.admission,
            policy: self.address_policy,
            max_connections: self.peers.max_connections,
            max_per_peer: self.peers.max_per_peer,
            max_pending_inbound: self.peers.max_pending_inbound,
        }
    }

    /// Checks the values and how they fit together. [`build`](crate::build) does it too; call it
    /// earlier to reject bad settings before anything starts.
    ///
    /// # Errors
    /// Names the first invalid setting and the valid range.
    pub fn validate(&self) -> Result<(), BuildError> {
        above_zero(self.listen.len(), "listen")?;
        above_zero(self.command_queue, "command_queue")?;
        above_zero(self.tick, "tick")?;
        if let Some(bad) = self.public_addrs.iter().find(|a| !self.address_policy.allows(a)) {
            return Err(BuildError::Setting {
                setting: "public_addrs",
                problem: format!("{bad} is not an address that peers may dial on this chain"),
            });
        }
        self.gossip.validate()?;
        self.dht.validate()?;
        self.peers.validate()?;
        self.shards.validate()?;
        self.admission.validate()?;
        self.bootstrap.validate()?;
        self.silence.validate()?;
        self.nat.validate()?;
        // A shorter handshake timeout would abort the attempts of `nat.strategies`.
        require(
            self.peers.handshake_timeout >= self.nat.strategies.longest(),
            "peers.handshake_timeout",
            "must be at least each timeout of nat.strategies",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn config_round_trips_through_toml() {
        Config::default().validate().unwrap();
        let mut config = Config { address_policy: AddressPolicy::Any, ..Config::default() };
        let peer = crate::identity::peer_id_of(&[1; 32]).unwrap();
        let bootnode = "/dns/boot.example/tcp/9000".parse::<Multiaddr>().unwrap();
        config.bootstrap.bootnodes = vec![bootnode.with(Protocol::P2p(peer))];
        let text = toml::to_string(&config).unwrap();
        assert!(text.contains("query_timeout = \"10s\""), "{text}");
        assert_eq!(toml::from_str::<Config>(&text).unwrap(), config);
        assert_eq!(toml::from_str::<Config>("").unwrap(), Config::default());
        let error = toml::from_str::<Config>("[gossip]\nmesh_size = 3\n").unwrap_err();
        assert!(error.to_string().contains("mesh_size"), "{error}");
    }

    #[test]
    fn private_public_addr_is_rejected_on_public_networks() {
        let config = Config {
            public_addrs: vec!["/ip4/10.0.0.1/tcp/9000".parse().unwrap()],
            ..Config::default()
        };
        let text = config.validate().unwrap_err().to_string();
        assert!(text.contains("public_addrs") && text.contains("10.0.0.1"), "{text}");
        Config { address_policy: AddressPolicy::Any, ..config }.validate().unwrap();
    }

    #[test]
    fn oversized_responses_and_old_records_are_rejected() {
        let mut config = Config::default();
        config.dht.store.addresses = 3;
        let text = config.validate().unwrap_err().to_string();
        assert!(text.contains("dht.store.addresses"), "{text}");

        let mut config = Config::default();
        config.peers.service_max_age = Duration::MAX;
        let text = config.validate().unwrap_err().to_string();
        assert!(text.contains("peers.service_max_age"), "{text}");
    }

    #[test]
    fn handshake_timeout_must_cover_each_attempt() {
        let mut config = Config::default();
        config.nat.strategies.turn_timeout = Duration::from_secs(11);
        let text = config.validate().unwrap_err().to_string();
        assert!(text.contains("peers.handshake_timeout"), "{text}");
        config.peers.handshake_timeout = Duration::from_secs(11);
        config.validate().unwrap();
    }

    #[test]
    fn bootnode_without_peer_id_is_rejected() {
        let mut config = Config::default();
        config.bootstrap.bootnodes = vec!["/ip4/8.8.8.8/tcp/9000".parse().unwrap()];
        let text = config.validate().unwrap_err().to_string();
        assert!(text.contains("bootstrap.bootnodes") && text.contains("/p2p/"), "{text}");
    }
}
