//! `network_v1_*`: all nodes of the network, as this one sees them. Only the handover asks other nodes.

use std::{
    collections::HashSet,
    sync::{Arc, LazyLock},
};

use jsonrpsee::{core::RpcResult, proc_macros::rpc};
use nsn_base::{
    address::{is_circuit, strip_peer_id},
    input::parse_peer,
};
use nsn_overlay::extension::{Document, documented};
use nsn_overview::{Overview, State};
use nsn_primitives::api::{HandoverPage, MAX_SPECIFICATION, Relay, SpecificationPiece};
use nsn_relay::ContentId;
use sc_service::ChainSpec;
use sp_io::hashing::blake2_256;
use tokio::sync::Semaphore;

use super::{bad_argument, failed, page_limit, sites::SiteFinder};
use crate::network::Handovers;

/// Default and maximum number of nodes in an answer, which then has about 1 MB at most.
const MAX_NODES: usize = 256;

/// Default and maximum number of relays in an answer.
const DEFAULT_RELAYS: usize = 8;
const MAX_RELAYS: usize = 32;

/// Maximum bytes of a piece of the specification: 4 s at 0.5 Mbit/s.
const PIECE_LEN: usize = 256 << 10;

/// Maximum number of nodes that are named to a joining one, and of the addresses of each.
const MAX_BOOTNODES: usize = 8;
const MAX_BOOTNODE_ADDRS: usize = 2;

/// Maximum concurrent calls of `network_v1_handover`.
const MAX_HANDOVERS: usize = 2;

documented! {
    /// The `network_v1_*` methods.
    #[rpc(server)]
    pub trait NetworkApi {
        /// The bound nodes with their state and reputation, and the contents that lack copies. It has
        /// at most `limit` nodes after the first `offset`; `limit` is 256 by default and at most. An
        /// answer without nodes is the end.
        #[method(name = "network_v1_status")]
        async fn status(&self, offset: Option<u32>, limit: Option<u32>) -> RpcResult<Overview>;

        /// Relays of all regions that were up when they were last asked: the best of each region, then
        /// the second best, and so on. `limit` is 8 by default, at most 32. The region of a relay
        /// without one is empty.
        #[method(name = "network_v1_relays")]
        async fn relays(&self, limit: Option<u32>) -> RpcResult<Vec<Relay>>;

        /// The address of a content's watch page at this node, a partner, or else another relay. Null
        /// if none of them has HTTPS. For a private film, it names no other relay.
        #[method(name = "network_v1_link")]
        async fn link(&self, content_id: String) -> RpcResult<Option<String>>;

        /// A piece of the chain's specification from the byte `offset` on, for nodes that join. Needs
        /// the setting `http.json_rpc`.
        #[method(name = "network_v1_specification")]
        async fn specification(&self, offset: u32) -> RpcResult<SpecificationPiece>;

        /// The films of the node `peer_id`, which is leaving, of which no super-node or storage node that stays has a
        /// whole copy, or whose last copy is still being verified. Repeat it with `next` as `after` until that is null. It asks those nodes, which takes up
        /// to 20 s, and fails if the leaving one does not list its films.
        #[method(name = "network_v1_handover")]
        async fn handover(&self, peer_id: String, after: Option<String>) -> RpcResult<HandoverPage>;
    }
}

/// The raw specification of the chain.
struct Specification {
    json: String,
    hash: String,
}

type Lazy<T> = LazyLock<T, Box<dyn FnOnce() -> T + Send>>;

/// Implements the methods.
#[derive(Clone)]
pub struct Network {
    sites: SiteFinder,
    handovers: Handovers,
    /// Built at its first use, since it takes megabytes. `None` unless the node takes new members.
    specification: Option<Arc<Lazy<Result<Specification, String>>>>,
    permits: Arc<Semaphore>,
}

impl Network {
    pub(crate) fn new(sites: SiteFinder, handovers: Handovers, chain: &dyn ChainSpec) -> Self {
        let specification = sites.http_config.json_rpc.then(|| {
            let chain = chain.cloned_box();
            Arc::new(Lazy::new(Box::new(move || Specification::of(&*chain))))
        });
        Self { sites, handovers, specification, permits: Arc::new(Semaphore::new(MAX_HANDOVERS)) }
    }

    /// Advertised addresses of this node and its bound peers; `None` while the overlay is down or busy.
    async fn overlay_bootnodes(&self) -> Option<Vec<String>> {
        let overlay = self.sites.overlay.current()?;
        let own = overlay.peers.status().await.ok()?;
        let mut peers = overlay.peers.connected_peers().await.ok()?;
        // A validator that serves no video has announced no address to the public.
        let overview = self.overview();
        let public =
            overview.nodes.iter().filter(|it| it.state == State::Up && !it.shard_addrs.is_empty());
        let public: HashSet<_> = public.map(|node| &node.peer_id).collect();
        peers.retain(|peer| public.contains(&peer.peer_id));

        let named = |addrs: &[String], peer: &str| -> Vec<String> {
            let direct =
                addrs.iter().filter_map(|addr| addr.parse().ok()).filter(|it| !is_circuit(it));
            // On a local chain, loopback addresses are advertised too. They are of no use to another machine.
            let mut direct: Vec<_> = direct.collect();
            direct.sort_by_key(|addr| {
                nsn_base::address::ip_of(addr).is_some_and(|ip| ip.is_loopback())
            });
            direct
                .into_iter()
                .take(MAX_BOOTNODE_ADDRS)
                .map(|it| format!("{}/p2p/{peer}", strip_peer_id(&it)))
                .collect()
        };
        let others =
            peers.iter().take(MAX_BOOTNODES - 1).flat_map(|it| named(&it.addresses, &it.peer_id));
        Some(named(&own.external_addrs, &own.peer_id).into_iter().chain(others).collect())
    }

    fn overview(&self) -> Arc<Overview> {
        Arc::clone(&self.sites.overview.borrow())
    }
}

impl Specification {
    fn of(chain: &dyn ChainSpec) -> Result<Self, String> {
        let json = chain.as_json(true).map_err(|error| {
            // It may name a path.
            tracing::warn!(target: "nsn::services", %error, "cannot read the chain's specification");
            "the node cannot read its specification; see its log"
        })?;
        if json.len() > MAX_SPECIFICATION {
            return Err("the specification has more than 64 MiB: copy its file instead".into());
        }
        Ok(Self { hash: hex::encode(blake2_256(json.as_bytes())), json })
    }

    fn piece(
        &self,
        offset: usize,
        url: Option<String>,
        overlay_bootnodes: Vec<String>,
    ) -> Option<SpecificationPiece> {
        let rest = self.json.get(offset..)?;
        let text = rest.get(..rest.floor_char_boundary(PIECE_LEN))?.to_owned();
        Some(SpecificationPiece { hash: self.hash.clone(), text, url, overlay_bootnodes })
    }
}

#[jsonrpsee::core::async_trait]
impl NetworkApiServer for Network {
    async fn status(&self, offset: Option<u32>, limit: Option<u32>) -> RpcResult<Overview> {
        let limit = page_limit(limit, MAX_NODES, MAX_NODES).map_err(bad_argument)?;
        let overview = self.overview();
        if overview.validators.is_empty() {
            return Err(failed("the node has not read the chain yet: try again soon"));
        }
        Ok(overview.page(offset.unwrap_or(0) as usize, limit))
    }

    async fn relays(&self, limit: Option<u32>) -> RpcResult<Vec<Relay>> {
        let limit = page_limit(limit, DEFAULT_RELAYS, MAX_RELAYS).map_err(bad_argument)?;
        let overview = self.overview();
        let relays = overview.relays().into_iter().take(limit).map(|node| Relay {
            peer_id: node.peer_id.clone(),
            account: node.account.parse().ok(),
            seeder_score: overview.seeder_score(node),
            region: node.region.clone().unwrap_or_default(),
            shard_addrs: node.shard_addrs.clone(),
            urls: node.urls.clone(),
            load: node.load.unwrap_or_default(),
        });
        Ok(relays.collect())
    }

    async fn link(&self, content_id: String) -> RpcResult<Option<String>> {
        let id: ContentId = content_id.parse().map_err(bad_argument)?;
        Ok(self.sites.film_site(id).await.map(|site| format!("{site}/watch/{id}")))
    }

    async fn handover(&self, peer_id: String, after: Option<String>) -> RpcResult<HandoverPage> {
        let peer = parse_peer(&peer_id).map_err(bad_argument)?;
        let after = after.map(|id| id.parse::<ContentId>()).transpose().map_err(bad_argument)?;
        let busy = "too many handovers are being checked: try again in a few seconds";
        let permit = Arc::clone(&self.permits).try_acquire_owned().map_err(|_| failed(busy))?;

        let handovers = self.handovers.clone();
        let task = self.sites.threads.spawn(async move {
            let _permit = permit;
            crate::network::handover(&handovers, peer, after).await
        });
        task.await.map_err(failed)?.map_err(failed)
    }

    async fn specification(&self, offset: u32) -> RpcResult<SpecificationPiece> {
        let specification = self.specification.clone().ok_or_else(|| {
            failed("it passes its specification on only with json_rpc = true in [http] of its settings")
        })?;
        let url = self.sites.own_url().await;
        let bootnodes = match offset {
            0 => self.overlay_bootnodes().await.unwrap_or_default(),
            _ => Vec::new(),
        };

        let read = move || {
            let whole = specification.as_ref().as_ref().map_err(failed)?;
            whole
                .piece(offset as usize, url, bootnodes)
                .ok_or_else(|| bad_argument("no piece begins at this offset"))
        };
        self.sites.threads.spawn_blocking(read).await.map_err(failed)?
    }
}
