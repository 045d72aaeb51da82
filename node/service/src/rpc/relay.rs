//! `relay_v1_*`: the shard service of this node, as relay or super-node, and the relays of a
//! region.

use std::{
    collections::HashSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::{Duration, Instant},
};

use jsonrpsee::{Extensions, core::RpcResult, proc_macros::rpc};
use libp2p::multiaddr::Protocol;
use nsn_base::address::{ip_of, quic_addr};
use nsn_overlay::extension::{Accounts, Document, ServiceSlot, documented, overlay_down};
use nsn_p2p::peers;
use nsn_primitives::{api::Relay, limits::Limits};
use nsn_relay::{BlobId, ContentId, DenyError, DenyStatus, gateway, traffic};
use sc_rpc_api::check_if_safe;
use schemars::JsonSchema;
use serde::Serialize;
use std::sync::Arc;
use tokio::sync::{Semaphore, watch};

use super::{bad_argument, failed, indexed_cache, page_limit, shard_service};
use crate::{
    catalogue::Catalogue,
    config::live::LiveSettings,
    region::{Finder, LocalRegion, find},
};

/// Default and maximum number of relays in an answer of `relay_v1_find`.
const DEFAULT_RELAYS: usize = 8;
const MAX_RELAYS: usize = 32;

/// Maximum number of concurrent `relay_v1_explain` calls.
const MAX_EXPLANATIONS: usize = 4;

/// Answer of `relay_v1_status`.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "ShardServiceStatus")]
pub struct Status {
    /// Addresses of the shard service, each with `/p2p/`; empty until it listens.
    pub listen_addrs: Vec<String>,
    /// Region of this node; null if none is set and none was found yet.
    pub region: Option<Region>,
    /// Where the HTTP front listens; null if it is disabled or starting.
    pub http: Option<nsn_http::Status>,
    /// The traffic of this month, and its limits.
    pub traffic: traffic::Status,
    /// What the operator denies.
    pub denied: DenyStatus,
    /// Whether the index of the origin or the cache is still loading. Their figures are too low until then.
    pub indexing: bool,
    /// Calls of `relay_v1_resume` since the node started. A program that waits for a drain ends if this rises.
    pub resumptions: u32,
    /// Whether the node has seen its own unbinding, and so takes no new films until `relay_v1_stay`.
    pub leaving: bool,
    /// Status of the shard service.
    #[serde(flatten)]
    pub service: nsn_relay::Status,
}

/// The region of this node.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Region {
    /// Name of the region.
    pub name: String,
    /// Whether the operator set it; otherwise it is the region of the nearest super-node.
    pub set: bool,
    /// Whether this node is announced as a provider of the region, so that viewers find it.
    pub listed: bool,
}

/// Answer of `relay_v1_explain`.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Explanation {
    /// Where this node has the blob, and why.
    #[serde(flatten)]
    pub blob: nsn_relay::cache::Explanation,
    /// Sources that a fill would use, in order of preference.
    pub sources: Vec<nsn_relay::upstream::SourceView>,
    /// Whether viewers get it, or why not, as far as this node has had to find out.
    pub verdict: nsn_relay::Verdict,
}

documented! {
    /// The `relay_v1_*` methods.
    #[rpc(server)]
    pub trait RelayApi {
        /// Status of the shard service: addresses, region, cache, origin, viewers, fills.
        #[method(name = "relay_v1_status")]
        async fn status(&self) -> RpcResult<Status>;

        /// How many viewers and bytes this node can carry, and which limits bind first. Unsafe, since it
        /// describes the machine.
        #[method(name = "relay_v1_limits", with_extensions)]
        async fn limits(&self) -> RpcResult<Limits>;

        /// Finds the reachable relays of `region` that are bound to an account with sufficient
        /// reputation, in order of preference. The default region is that of this node; `limit` is
        /// 8 by default, at most 32. The list is empty if there is none. Results are cached for ten
        /// seconds.
        #[method(name = "relay_v1_find")]
        async fn find(&self, region: Option<String>, limit: Option<u32>) -> RpcResult<Vec<Relay>>;

        /// Explains where this node has the shard or manifest `blob`, why it was stored or evicted,
        /// and which sources a fill would use, in order of preference. Looks up the directory. The
        /// sources' addresses are included only if unsafe methods are allowed, since they may name
        /// private nodes of the operator.
        #[method(name = "relay_v1_explain", with_extensions)]
        async fn explain(&self, blob: String) -> RpcResult<Explanation>;

        /// Pins a cached blob: it is neither evicted nor expired until it is unpinned or purged.
        /// Pins survive restarts. Unsafe.
        #[method(name = "relay_v1_pin", with_extensions)]
        async fn pin(&self, blob: String) -> RpcResult<()>;

        /// Unpins a blob; false if it was not pinned. If pinned films have it, their other blobs stay
        /// pinned one by one. Unsafe.
        #[method(name = "relay_v1_unpin", with_extensions)]
        async fn unpin(&self, blob: String) -> RpcResult<bool>;

        /// Pins a film whose manifest is cached. Returns the ids of its blobs that are not cached yet:
        /// each is pinned when a request has fetched it. Fails if the whole film exceeds the limit for
        /// pinned blobs. Unsafe.
        #[method(name = "relay_v1_pinFilm", with_extensions)]
        async fn pin_film(&self, content_id: String) -> RpcResult<Vec<String>>;

        /// Unpins a film, except for the shards of other pinned films; false if none of it was pinned.
        /// Unsafe.
        #[method(name = "relay_v1_unpinFilm", with_extensions)]
        async fn unpin_film(&self, content_id: String) -> RpcResult<bool>;

        /// Removes a blob, or all blobs of a content, from the cache, even if they are pinned, and
        /// withdraws their provider records; false if nothing was cached. A content's shards stay if
        /// another pinned film has them. The next request fetches the others again. Unsafe.
        #[method(name = "relay_v1_purge", with_extensions)]
        async fn purge(&self, blob: String) -> RpcResult<bool>;

        /// Denies a content, or all contents that an account has registered on the chain: they are
        /// not served, fetched or announced any more, and leave the cache. `target` is a content id
        /// or an SS58 address. It is added to the node's deny list, with the `reason` as a comment.
        /// Returns the path of the list, from which the operator can remove it. Unsafe.
        #[method(name = "relay_v1_deny", with_extensions)]
        async fn deny(&self, target: String, reason: Option<String>) -> RpcResult<String>;

        /// What this node has served in the last minute, in total and by content; null while the
        /// shard service does not serve. Unsafe, since it shows what is watched.
        #[method(name = "relay_v1_served", with_extensions)]
        async fn served(&self) -> RpcResult<Option<gateway::Summary>>;

        /// Drains the shard service and keeps the node running. The service withdraws its records,
        /// names other relays to its viewers, completes responses in progress, and then stays
        /// closed until `relay_v1_resume` or a restart. Returns at once; `phase` of `relay_v1_status`
        /// becomes `draining`, then `drained`. Unsafe.
        #[method(name = "relay_v1_drain", with_extensions)]
        async fn drain(&self) -> RpcResult<()>;

        /// Refuses new viewers, or sends them to partners, and drains the shard service when it has sent
        /// nothing for 30 seconds, or after `seconds`. Returns at once. Unsafe.
        #[method(name = "relay_v1_drainWithin", with_extensions)]
        async fn drain_within(&self, seconds: u32) -> RpcResult<()>;

        /// Undoes `relay_v1_drain` and `relay_v1_drainWithin`. Returns at once; `phase` of
        /// `relay_v1_status` becomes `serving`. Fails while the month's traffic is used up. Unsafe.
        #[method(name = "relay_v1_resume", with_extensions)]
        async fn resume(&self) -> RpcResult<()>;

        /// Lets a node that has seen its own unbinding take new films again; false if it was not
        /// leaving. With `undo` it is leaving again, which fails if it was not unbound. Unsafe.
        #[method(name = "relay_v1_stay", with_extensions)]
        async fn stay(&self, undo: Option<bool>) -> RpcResult<bool>;
    }
}

/// What the methods use.
pub(crate) struct Deps {
    pub(crate) relay: ServiceSlot<nsn_relay::Relay>,
    pub(crate) overlay: ServiceSlot<nsn_p2p::Overlay>,
    pub(crate) accounts: Accounts,
    pub(crate) region: LocalRegion,
    pub(crate) relays: Finder,
    pub(crate) settings: Arc<LiveSettings>,
    pub(crate) http: watch::Receiver<nsn_http::Status>,
    pub(crate) traffic: watch::Receiver<traffic::Status>,
    pub(crate) catalogue: Catalogue,
}

/// Implements the methods.
pub struct RelayRpc {
    services: Deps,
    /// Limits concurrent explanations, since each one looks up the directory.
    explanations: Semaphore,
    resumptions: AtomicU32,
}

impl RelayRpc {
    pub(crate) fn new(services: Deps) -> Self {
        Self {
            services,
            explanations: Semaphore::new(MAX_EXPLANATIONS),
            resumptions: AtomicU32::new(0),
        }
    }

    /// Expands an unspecified listen IP to loopback and the IPs that the overlay listens on.
    async fn sockets(&self, listen_addr: SocketAddr) -> Vec<SocketAddr> {
        if !listen_addr.ip().is_unspecified() {
            return vec![listen_addr];
        }
        let mut ips = Vec::new();
        if let Some(overlay) = self.services.overlay.current()
            && let Ok(status) = overlay.peers.status().await
        {
            let listen_addrs = status.listen_addrs.iter();
            ips.extend(listen_addrs.filter_map(|addr| ip_of(&addr.parse().ok()?)));
        }
        expand(listen_addr, ips)
    }

    /// The region in the request, by default that of this node.
    fn region(&self, requested: Option<String>) -> RpcResult<peers::Region> {
        match requested {
            Some(requested) => requested.parse().map_err(bad_argument),
            None => self.services.region.name().ok_or_else(|| {
                bad_argument("this node has no region: pass one, or start the node with --region")
            }),
        }
    }
}

fn blob_id(blob: &str) -> RpcResult<BlobId> {
    blob.parse().map_err(bad_argument)
}

/// The addresses of a service on the unspecified address `listen_addr`, where this machine has the
/// IPs `others` beside loopback. `[::]` stands for both families.
fn expand(listen_addr: SocketAddr, others: Vec<IpAddr>) -> Vec<SocketAddr> {
    let loopback = [IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()];
    let is_reached = |ip: &IpAddr| !ip.is_unspecified() && (ip.is_ipv4() || listen_addr.is_ipv6());
    let mut seen = HashSet::new();
    let ips = loopback.into_iter().chain(others).filter(is_reached);
    ips.filter(|ip| seen.insert(*ip)).map(|ip| SocketAddr::new(ip, listen_addr.port())).collect()
}

#[jsonrpsee::core::async_trait]
impl RelayApiServer for RelayRpc {
    async fn status(&self) -> RpcResult<Status> {
        let relay = shard_service(&self.services.relay)?;
        let sockets = match relay.local_addr() {
            Some(listen_addr) => self.sockets(listen_addr).await,
            None => Vec::new(),
        };
        let peer = relay.peer_id();
        let listen_addrs = sockets
            .into_iter()
            .map(|socket| quic_addr(socket).with(Protocol::P2p(peer)).to_string())
            .collect();
        let local_region = &self.services.region;
        let region = local_region.name().map(|name| Region {
            name: name.to_string(),
            set: local_region.is_set(),
            listed: local_region.is_listed(),
        });
        let http = Some(self.services.http.borrow().clone()).filter(|http| http.http.is_some());
        let traffic = self.services.traffic.borrow().clone();
        let indexing = !relay.is_indexed();
        // After the region, so that the measurements include those that it was chosen by.
        let (denied, service) = (relay.deny_status(), relay.status());
        let resumptions = self.resumptions.load(Relaxed);
        let leaving = self.services.catalogue.is_leaving().await;
        Ok(Status {
            listen_addrs,
            region,
            http,
            traffic,
            denied,
            indexing,
            resumptions,
            leaving,
            service,
        })
    }

    async fn limits(&self, ext: &Extensions) -> RpcResult<Limits> {
        check_if_safe(ext)?;
        shard_service(&self.services.relay)?;
        Ok(self.services.settings.limits())
    }

    async fn find(&self, region: Option<String>, limit: Option<u32>) -> RpcResult<Vec<Relay>> {
        let region = self.region(region)?;
        let limit = page_limit(limit, DEFAULT_RELAYS, MAX_RELAYS).map_err(bad_argument)?;
        let found = self.services.relays.find(&region).await.map_err(|error| match error {
            find::FindError::Down => overlay_down(&self.services.overlay),
            find::FindError::Busy | find::FindError::Directory(_) => failed(error),
        })?;
        let relays = found.iter().take(limit).map(|relay| Relay {
            peer_id: relay.peer.to_string(),
            account: self.services.accounts.account_of(&relay.key),
            seeder_score: relay.seeder_score,
            region: region.to_string(),
            shard_addrs: relay
                .shard_addrs
                .iter()
                .map(|addr| addr.clone().with(Protocol::P2p(relay.peer)).to_string())
                .collect(),
            urls: relay.urls.clone(),
            load: relay.load,
        });
        Ok(relays.collect())
    }

    async fn explain(&self, ext: &Extensions, blob: String) -> RpcResult<Explanation> {
        let id = blob_id(&blob)?;
        let relay = shard_service(&self.services.relay)?;
        let busy = "too many relay_v1_explain calls in progress: try again in a few seconds";
        let _permit = self.explanations.try_acquire().map_err(|_| failed(busy))?;
        let mut sources = relay.explain_sources(id).await;
        if check_if_safe(ext).is_err() {
            sources.iter_mut().for_each(|source| source.addresses.clear());
        }
        relay.discover(id).await.map_err(failed)?;
        Ok(Explanation { blob: relay.explain(id), sources, verdict: relay.verdict(id) })
    }

    async fn pin(&self, ext: &Extensions, blob: String) -> RpcResult<()> {
        check_if_safe(ext)?;
        indexed_cache(&self.services.relay).await?.pin(blob_id(&blob)?).await.map_err(failed)
    }

    async fn unpin(&self, ext: &Extensions, blob: String) -> RpcResult<bool> {
        check_if_safe(ext)?;
        Ok(indexed_cache(&self.services.relay).await?.unpin(blob_id(&blob)?).await)
    }

    async fn pin_film(&self, ext: &Extensions, content_id: String) -> RpcResult<Vec<String>> {
        check_if_safe(ext)?;
        let id: ContentId = content_id.parse().map_err(bad_argument)?;
        let missing = indexed_cache(&self.services.relay).await?.pin_film(id).await;
        Ok(missing.map_err(failed)?.iter().map(ToString::to_string).collect())
    }

    async fn unpin_film(&self, ext: &Extensions, content_id: String) -> RpcResult<bool> {
        check_if_safe(ext)?;
        let id: ContentId = content_id.parse().map_err(bad_argument)?;
        Ok(indexed_cache(&self.services.relay).await?.unpin_film(id).await)
    }

    async fn stay(&self, ext: &Extensions, undo: Option<bool>) -> RpcResult<bool> {
        check_if_safe(ext)?;
        let catalogue = &self.services.catalogue;
        let stays = undo != Some(true);
        let saved = catalogue.set_staying(stays).await;
        let was_leaving = saved
            .map_err(|error| failed(format!("cannot save whether the node stays: {error}")))?;

        if !stays && !catalogue.is_leaving().await {
            return Err(failed("this node was not unbound: `nsn-node network remove` does that"));
        }
        Ok(was_leaving)
    }

    async fn purge(&self, ext: &Extensions, blob: String) -> RpcResult<bool> {
        check_if_safe(ext)?;
        let purged = indexed_cache(&self.services.relay).await?.purge(blob_id(&blob)?).await;
        let message = "removed from the cache, but its file cannot be deleted and will be found again at the next start";
        purged.map_err(|error| failed(format!("{message}: {error}")))
    }

    async fn deny(
        &self,
        ext: &Extensions,
        target: String,
        reason: Option<String>,
    ) -> RpcResult<String> {
        check_if_safe(ext)?;
        let denied = shard_service(&self.services.relay)?
            .deny(&target, reason.as_deref().unwrap_or_default())
            .await;
        match denied {
            Ok(file) => Ok(file.display().to_string()),
            Err(error @ (DenyError::Peer | DenyError::NoEntry)) => Err(bad_argument(error)),
            Err(error) => Err(failed(error)),
        }
    }

    async fn served(&self, ext: &Extensions) -> RpcResult<Option<gateway::Summary>> {
        check_if_safe(ext)?;
        let gateway = shard_service(&self.services.relay)?.gateway();
        let served = gateway.borrow().as_ref().map(gateway::Gateway::recent);
        Ok(served)
    }

    async fn drain(&self, ext: &Extensions) -> RpcResult<()> {
        check_if_safe(ext)?;
        shard_service(&self.services.relay)?.drain();
        Ok(())
    }

    async fn drain_within(&self, ext: &Extensions, seconds: u32) -> RpcResult<()> {
        check_if_safe(ext)?;
        let service = shard_service(&self.services.relay)?;
        match service.gateway().borrow().as_ref() {
            Some(gateway) => gateway.drain_by(Instant::now() + Duration::from_secs(seconds.into())),
            None => service.drain(),
        }
        Ok(())
    }

    async fn resume(&self, ext: &Extensions) -> RpcResult<()> {
        check_if_safe(ext)?;
        if self.services.traffic.borrow().capped {
            return Err(failed(
                "cannot serve again: this month's traffic is used up; raise monthly_bytes in [shards.traffic], and reload the settings",
            ));
        }

        shard_service(&self.services.relay)?.resume();
        self.resumptions.fetch_add(1, Relaxed);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unspecified_ipv6_address_stands_for_both_families() {
        let others: Vec<IpAddr> =
            ["10.0.0.5", "127.0.0.1", "::", "2001:db8::1"].map(|ip| ip.parse().unwrap()).to_vec();
        let expanded = |listen_addr: &str| -> Vec<String> {
            let sockets = expand(listen_addr.parse().unwrap(), others.clone());
            sockets.iter().map(ToString::to_string).collect()
        };
        assert_eq!(expanded("0.0.0.0:9003"), ["127.0.0.1:9003", "10.0.0.5:9003"]);
        let both = ["127.0.0.1:9003", "[::1]:9003", "10.0.0.5:9003", "[2001:db8::1]:9003"];
        assert_eq!(expanded("[::]:9003"), both);
    }
}
