//! The network behaviours of the overlay's swarm.

// `derive(NetworkBehaviour)` also passes on the events of behaviours that have none.
#![allow(unreachable_code)]

use crate::{
    Config, Deps, PeerId, Protocols, RunError, block_addrs,
    connections::{self, ConnectionGate},
    dht, gossip, nat,
    peers::{Codec, origin_protocol},
    poll_on_wake::PollOnWake,
    shards,
};
use libp2p::{
    identify, mdns, ping,
    request_response::{self, ProtocolSupport},
    swarm::{NetworkBehaviour, behaviour::toggle::Toggle},
};

/// The behaviours of the swarm. `gate` comes first, so that connections it refuses
/// cost the others nothing. Behaviours whose handlers do work on connections are wrapped in
/// [`PollOnWake`]. gossipsub's handler relies on being polled along with others while it has no
/// outbound stream; the instrumented gossipsub wakes it in that case.
#[derive(NetworkBehaviour)]
pub(crate) struct Behaviour {
    pub(crate) gate: connections::Behaviour,
    pub(crate) path_selection: nat::PathSelection,
    identify: PollOnWake<identify::Behaviour>,
    ping: PollOnWake<ping::Behaviour>,
    pub(crate) kad: PollOnWake<dht::KadServer>,
    pub(crate) kad_client: PollOnWake<dht::client::Behaviour>,
    gossip_control: PollOnWake<gossip::InstrumentedGossipsub>,
    gossip_bulk: PollOnWake<gossip::InstrumentedGossipsub>,
    gossip_pull: PollOnWake<gossip::PullBehaviour>,
    pub(crate) services: PollOnWake<request_response::Behaviour<Codec>>,
    pub(crate) block_addrs: PollOnWake<block_addrs::Behaviour>,
    pub(crate) shards: PollOnWake<shards::Behaviour>,
    mdns: Toggle<mdns::tokio::Behaviour>,
    pub(crate) nat: nat::Behaviour,
}

impl Behaviour {
    pub(crate) fn new(
        config: &Config,
        deps: &Deps,
        gate: ConnectionGate,
        paths: nat::SharedPaths,
        acceptor: shards::StreamAcceptor,
        nat: nat::Behaviour,
    ) -> Result<Self, RunError> {
        let Deps { identity, genesis_hash, reputation, metrics, .. } = deps;
        let protocols = &Protocols::new(genesis_hash);
        let local = identity.peer_id();
        let policy = config.address_policy;
        let gossip = |channel| {
            let limits = gossip::params::ControlLimits::OURS;
            let config = &config.gossip;
            gossip::params::behaviour(channel, config, protocols, identity, &metrics.gossip, limits)
        };
        // No address cache in identify: the routing table and this crate decide what is dialled.
        let identify =
            identify::Config::new(protocols.chain().to_owned(), identity.keypair().public())
                .with_agent_version(config.agent.clone())
                .with_push_listen_addr_updates(true)
                // Listen addresses that are reachable are external addresses too. A listen address
                // at a circuit relay is chosen by the relay.
                .with_hide_listen_addrs(true)
                .with_cache_size(0);
        // mDNS is optional: without multicast, a dev chain still has its bootnodes.
        let mdns = if config.bootstrap.mdns {
            mdns::tokio::Behaviour::new(mdns::Config::default(), local)
                .inspect_err(|error| {
                    tracing::warn!(
                        target: "nsn::overlay",
                        %error,
                        "mDNS disabled: cannot discover peers on the local network",
                    )
                })
                .ok()
        } else {
            None
        };
        let origin = origin_protocol(protocols)
            .filter(|_| config.has_origin)
            .map(|name| (name, ProtocolSupport::Inbound));

        Ok(Self {
            path_selection: nat::PathSelection::new(paths, gate.clone()),
            gate: connections::Behaviour::new(
                gate.clone(),
                &config.peers.breaker,
                reputation.clone(),
            ),
            identify: PollOnWake(identify::Behaviour::new(identify)),
            ping: PollOnWake(ping::Behaviour::new(ping::Config::new())),
            kad: PollOnWake(dht::KadServer::new(
                dht::behaviour(local, &config.dht, policy, protocols),
                metrics.dht.kad_records_refused.clone(),
            )),
            kad_client: PollOnWake(dht::client::Behaviour::new(
                &config.dht,
                policy,
                protocols,
                &metrics.dht,
            )),
            gossip_control: PollOnWake(gossip(gossip::Channel::Control)?),
            gossip_bulk: PollOnWake(gossip(gossip::Channel::Bulk)?),
            gossip_pull: PollOnWake(gossip::PullBehaviour::new(protocols)),
            services: PollOnWake(request_response::Behaviour::new(
                [(protocols.services(), ProtocolSupport::Full)].into_iter().chain(origin),
                request_response::Config::default()
                    .with_request_timeout(config.peers.service_timeout),
            )),
            block_addrs: PollOnWake(block_addrs::behaviour(protocols)),
            shards: PollOnWake(shards::Behaviour::new(
                local,
                &config.shards,
                protocols,
                acceptor,
                gate,
                metrics,
            )),
            mdns: mdns.into(),
            nat,
        })
    }

    pub(crate) fn dht(&mut self) -> dht::Behaviours<'_> {
        dht::Behaviours { kad: &mut self.kad, client: &mut self.kad_client }
    }

    /// Sends these peers an identify push with the current addresses.
    pub(crate) fn push_identify(&mut self, peers: Vec<PeerId>) {
        self.identify.push(peers);
    }

    /// Peers in any mesh of either gossip behaviour, possibly repeated.
    pub(crate) fn mesh_peers(&self) -> impl Iterator<Item = &PeerId> {
        self.gossip_control
            .inner()
            .all_mesh_peers()
            .chain(self.gossip_bulk.inner().all_mesh_peers())
    }

    pub(crate) fn gossip(&mut self) -> gossip::Behaviours<'_> {
        gossip::Behaviours {
            control: &mut self.gossip_control,
            bulk: &mut self.gossip_bulk,
            pull: &mut self.gossip_pull,
        }
    }
}
