//! Finds the first peers of the overlay through the chain.
//!
//! A node of the overlay is also a node of the chain, under the same PeerId. So while the overlay
//! has few peers, this node asks its chain peers for their overlay addresses, by a request-response
//! protocol of the block network. Peers that do not speak it are skipped. A chain specification can
//! name bootnodes of the overlay too.
//!
//! The block network limits the size and the number of the requests, and neither side of the
//! protocol waits for the other one.

mod addresses;

use std::time::{Duration, Instant};

use futures::future::join_all;
use libp2p::{Multiaddr, PeerId};
use nsn_base::{clock::tick, resolver::Resolver};
use nsn_p2p::{AddressPolicy, Overlay};
use nsn_types::Block;
use sc_network::{
    IfDisconnected, NetworkBackend, ProtocolName,
    config::{FullNetworkConfiguration, IncomingRequest, MultiaddrWithPeerId, OutgoingResponse},
};

use crate::{chain::BlockNetwork, discovery::schedule::Schedule, supervisor::ServiceSlot};
pub(crate) use addresses::bootnodes_of_spec;
use addresses::{decode_answer, dialable_addrs, encode_answer, own_addrs};

/// Interval at which the number of overlay peers is checked.
const CHECK_EVERY: Duration = Duration::from_secs(3);

/// Time for which an answer of this node is reused, so that requests cost the overlay nothing.
const KEEP_ANSWER: Duration = Duration::from_secs(2);

/// Timeout of a request.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum length of a request, whose content is reserved, and of an answer, in bytes.
const MAX_REQUEST: u64 = 16;
const MAX_ANSWER: u64 = 8 * 1024;

/// Maximum number of requests that wait for an answer; the block network refuses more.
const MAX_WAITING: usize = 16;

/// The protocol, as registered with the block network.
pub struct AddressProtocol {
    name: ProtocolName,
    requests: async_channel::Receiver<IncomingRequest>,
}

impl AddressProtocol {
    /// Registers the protocol in `config`. Its name contains the genesis hash, as those of the
    /// chain's other protocols do.
    pub(crate) fn register<N: NetworkBackend<Block, nsn_types::Hash>>(
        config: &mut FullNetworkConfiguration<Block, nsn_types::Hash, N>,
        genesis: nsn_types::Hash,
    ) -> Self {
        let name = ProtocolName::from(format!("/{}/overlay-addrs/1", hex::encode(genesis)));
        let (sender, requests) = async_channel::bounded(MAX_WAITING);
        config.add_request_response_protocol(N::request_response_config(
            name.clone(),
            Vec::new(),
            MAX_REQUEST,
            MAX_ANSWER,
            TIMEOUT,
            Some(sender),
        ));
        Self { name, requests }
    }
}

/// Asks chain peers for overlay addresses, and answers their requests.
pub(crate) struct FirstPeers {
    pub(crate) blocks: BlockNetwork,
    pub(crate) protocol: AddressProtocol,
    /// Bootnodes of the chain. Their addresses complete answers of nodes that do not know their
    /// own.
    pub(crate) bootnodes: Vec<MultiaddrWithPeerId>,
    pub(crate) overlay: ServiceSlot<Overlay>,
    pub(crate) policy: AddressPolicy,
    /// Number of overlay peers below which chain peers are asked.
    pub(crate) min_peers: usize,
}

impl FirstPeers {
    /// Runs until it is dropped.
    pub(crate) async fn run(&self) {
        tokio::join!(self.answer_requests(), self.ask_peers());
    }

    async fn answer_requests(&self) {
        let mut last: Option<(Instant, Vec<u8>)> = None;
        while let Ok(request) = self.protocol.requests.recv().await {
            let answer = match &last {
                Some((at, answer)) if at.elapsed() < KEEP_ANSWER => answer.clone(),
                _ => encode_answer(&self.own_addrs().await),
            };
            last = Some((Instant::now(), answer.clone()));
            // Fails if the peer has disconnected.
            let _ = request.pending_response.send(OutgoingResponse {
                result: Ok(answer),
                reputation_changes: Vec::new(),
                sent_feedback: None,
            });
        }
    }

    /// Addresses of this node's overlay; none while it does not run.
    async fn own_addrs(&self) -> Vec<Multiaddr> {
        let Some(overlay) = self.overlay.current() else { return Vec::new() };
        let Ok(status) = overlay.peers.status().await else { return Vec::new() };
        let parse = |addrs: &[String]| -> Vec<Multiaddr> {
            addrs.iter().filter_map(|addr| addr.parse().ok()).collect()
        };
        let chain_addrs = self.blocks.network.external_addresses();
        let chain_addrs: Vec<_> = chain_addrs.iter().filter_map(overlay_addr).collect();
        own_addrs(
            &parse(&status.external_addrs),
            &parse(&status.listen_addrs),
            &chain_addrs,
            self.policy,
        )
    }

    async fn ask_peers(&self) {
        let mut schedule = Schedule::default();
        loop {
            tick(CHECK_EVERY).await;
            let Some(overlay) = self.overlay.current() else { continue };
            let Ok(status) = overlay.peers.status().await else { continue };
            if status.connected_peers >= self.min_peers {
                continue;
            }
            // An error means that the node is stopping.
            let Ok(connected) = self.blocks.sync.peers_info().await else { continue };
            let connected: Vec<_> = connected.into_iter().map(|(peer, _)| peer).collect();
            let due = schedule.due(&connected, Instant::now());
            for (peer, found) in join_all(due.into_iter().map(|peer| self.ask(peer))).await {
                schedule.answered(peer, found.as_ref().map(Vec::is_empty), Instant::now());
                if let Some(found) = found.filter(|found| !found.is_empty()) {
                    tracing::debug!(target: "nsn::services", %peer, ?found, "overlay addresses from a chain peer");
                    overlay.add_bootnodes(found);
                }
            }
        }
    }

    /// The overlay addresses of a chain peer; `None` if it does not answer.
    async fn ask(&self, peer: sc_network::PeerId) -> (sc_network::PeerId, Option<Vec<Multiaddr>>) {
        let request = self.blocks.network.request(
            peer,
            self.protocol.name.clone(),
            // Some implementations take an empty message for a closed stream.
            vec![0],
            None,
            IfDisconnected::ImmediateError,
        );
        let addrs = match request.await {
            Ok((answer, _)) => decode_answer(&answer),
            Err(error) => {
                tracing::trace!(target: "nsn::services", %peer, %error, "a chain peer names no overlay address");
                None
            }
        };
        let known = self.bootnode_addrs(peer).await;
        let found = addrs.zip(overlay_id(&peer));
        let found = found.map(|(addrs, id)| dialable_addrs(addrs, id, &known, self.policy));
        (peer, found)
    }

    /// The configured addresses of a chain peer, and in place of a `/dnsaddr` those that it lists.
    async fn bootnode_addrs(&self, peer: sc_network::PeerId) -> Vec<Multiaddr> {
        let known = self.bootnodes.iter().filter(|bootnode| bootnode.peer_id == peer);
        let known: Vec<_> = known.filter_map(|it| overlay_addr(&it.concat())).collect();
        let listed =
            join_all(known.iter().map(|it| Resolver::for_settings().expand_dnsaddr(it))).await;
        listed.into_iter().flatten().flatten().collect()
    }
}

/// The PeerId of a chain peer in the overlay. Both networks use the same key, but different
/// versions of libp2p.
pub(crate) fn overlay_id(peer: &sc_network::PeerId) -> Option<PeerId> {
    PeerId::from_bytes(&peer.to_bytes()).ok()
}

/// An address of the block network in the overlay's type.
pub(crate) fn overlay_addr(addr: &sc_network::Multiaddr) -> Option<Multiaddr> {
    Multiaddr::try_from(addr.to_vec()).ok()
}
