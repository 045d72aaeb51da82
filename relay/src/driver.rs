//! Lifecycle of the shard service: lock the stores, listen, serve while their indexes load, drain.
//!
//! The driver owns all tasks: the server with its connections and requests, the fills, the
//! announcer, the publisher and the maintenance of the stores. They end in the order of their
//! dependencies: the server drains first, while fills still deliver to waiting viewers.

use crate::{
    Config,
    announce::Announcer,
    cache::{self, Cache},
    catalogue::Catalogue,
    deny::DenyRunner,
    directory::Directory,
    error::RunError,
    fill,
    handle::{Phase, Relay},
    judge::Judge,
    keep::{self, StorageNode},
    live::{self, Live},
    lookup::{CacheAndFills, Lookup},
    metrics::Metrics,
    overlay::Overlay,
    prefetch,
    publisher::{PublishJob, Publisher},
    quota::{MemoryQuotas, SharedReservations},
    region,
    repair::Repairer,
    reputation::ViewerReputation,
    server::{self, Server, gateway::Gateway},
    store::{DiskExecutor, DiskHealth, Origin, films::Films, presence},
    transport,
    upstream::{Connector, MemoryBudget, Siblings, Upstream, search::Search},
    verifier::Verifier,
};
use futures::FutureExt;
use libp2p::identity::Keypair;
use nsn_base::Problems;
use nsn_shard::pool::Pool;
use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::{
    sync::{Notify, mpsc, watch},
    task::{AbortHandle, JoinSet},
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

/// Time for which a taken port is tried again. The connections of a service that has just ended in
/// this process keep its port for three of their timeouts, a fraction of a second for most.
const PORT_TIMEOUT: Duration = Duration::from_secs(3);
const PORT_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Divisor of `upstream.memory` for the bytes that one source may have in flight.
const RECEIVE_WINDOW_DIVISOR: u64 = 16;

/// Time for which the start waits for the indexes. It suffices for most stores, whose nodes then have all functions
/// from their first answer on.
const INDEX_WAIT: Duration = Duration::from_secs(2);

/// Runs the shard service. Created by [`build`](crate::build).
pub struct Driver {
    pub(crate) relay: Relay,
    pub(crate) config: Config,
    pub(crate) identity: Keypair,
    pub(crate) directory: Arc<dyn Directory>,
    pub(crate) reputation: Arc<dyn ViewerReputation>,
    pub(crate) siblings: Siblings,
    pub(crate) overlay: Option<Arc<dyn Overlay>>,
    /// Shared with the handle, which uses it to explain sources.
    pub(crate) upstream: Arc<OnceLock<Arc<Upstream>>>,
    /// Cancelled by the handle to drain the service.
    pub(crate) drain: CancellationToken,
    pub(crate) metrics: Metrics,
    pub(crate) disk: DiskExecutor,
    pub(crate) tls: quinn::ServerConfig,
    pub(crate) origin: Option<Arc<Origin>>,
    pub(crate) cache: Option<Arc<Cache>>,
    pub(crate) films: Arc<Films>,
    pub(crate) fills: fill::Fills,
    pub(crate) fill_runner: fill::Runner,
    pub(crate) local_region: region::LocalRegion,
    pub(crate) prefetcher: prefetch::PrefetchHandle,
    pub(crate) inbox: prefetch::PrefetchInbox,
    pub(crate) publishes: mpsc::Receiver<PublishJob>,
    pub(crate) phase: watch::Sender<Phase>,
    /// Access for servers of other protocols, while the server runs.
    pub(crate) gateway: watch::Sender<Option<Gateway>>,
    pub(crate) problems: Problems,
    pub(crate) judge: Arc<Judge>,
    pub(crate) catalogue: Option<Arc<dyn Catalogue>>,
    /// `None` if this node cannot be a storage node.
    pub(crate) storage: Option<(StorageNode, keep::Runner)>,
    pub(crate) misbehaviour: Option<crate::Misbehaviour>,
}

/// A part of the service with its own task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Subsystem {
    Server,
    Fills,
    Health,
    Delivery,
    Region,
    Verdicts,
    Prefetching,
    Announcer,
    Publisher,
    Cache,
    Origin,
    Presence,
    Verifier,
    Storage,
    DenyList,
    Live,
}

impl Subsystem {
    fn name(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Fills => "fills",
            Self::Health => "health checks",
            Self::Delivery => "checks of delivery",
            Self::Region => "region selection",
            Self::Verdicts => "verdicts",
            Self::Prefetching => "prefetching",
            Self::Announcer => "announcer",
            Self::Publisher => "publisher",
            Self::Cache => "cache",
            Self::Origin => "origin",
            Self::Presence => "search for lost contents",
            Self::Verifier => "verification of last copies",
            Self::Storage => "storage node",
            Self::DenyList => "deny list",
            Self::Live => "live streams",
        }
    }
}

/// The running tasks, and the means to stop them.
struct RunningSubsystems {
    tasks: JoinSet<Subsystem>,
    server: AbortHandle,
    stop_server: CancellationToken,
    stop_rest: CancellationToken,
}

impl Driver {
    /// Runs the service until `shutdown`, then drains it. All of its tasks have ended when this
    /// returns. If the future is dropped, they end without draining.
    ///
    /// # Errors
    /// If the service could not start, or one of its subsystems failed.
    pub async fn run(self, shutdown: CancellationToken) -> Result<(), RunError> {
        let (phase, gateway) = (self.phase.clone(), self.gateway.clone());
        let result = Box::pin(self.serve(shutdown)).await;
        gateway.send_replace(None);
        let reason = result.as_ref().err().map(ToString::to_string);
        phase.send_replace(Phase::Stopped { reason });
        result
    }

    async fn serve(self, shutdown: CancellationToken) -> Result<(), RunError> {
        let phase = self.phase.clone();
        let drain = self.drain.clone();
        let relay = self.relay.clone();
        let stores = relay.stores();

        // It runs to the end, so that no other process uses the folders meanwhile.
        let problems = self.problems.clone();
        let mut watching = Box::pin(stores.watch_disks(&problems));
        let (upstream, mut subsystems) = tokio::select! {
            started = self.start() => started?,
            error = &mut watching => return Err(error.into()),
            () = shutdown.cancelled() => return Ok(()),
        };
        let result = tokio::select! {
            () = shutdown.cancelled() => Ok(()),
            () = drain.cancelled() => Ok(()),
            error = &mut watching => return Err(error.into()),
            failed = subsystems.failed() => Err(failed),
        };

        phase.send_replace(Phase::Draining);
        let stop_rest = subsystems.stop_rest.clone();
        let mut draining = Box::pin(subsystems.drain());
        let drained = async {
            // Viewers may still need a disk that spins up. A drained node keeps its disks.
            let stopping = async {
                stop_rest.cancelled().await;
                if result.is_ok() {
                    shutdown.cancelled().await;
                }
            };
            tokio::select! {
                () = &mut draining => return,
                () = stopping => stores.disks().for_each(DiskHealth::set_stopping),
            }
            draining.await;
        };
        tokio::select! {
            () = drained => {}
            error = &mut watching => return Err(error.into()),
        }
        upstream.close().await;
        drop(upstream);
        if result.is_ok() && !shutdown.is_cancelled() {
            tracing::info!(
                target: "nsn::shards",
                "shard service is drained and serves nothing"
            );
            phase.send_replace(Phase::Drained);
            // The contents of a drained node can be listed and removed, which needs the index.
            tokio::select! {
                () = shutdown.cancelled() => {}
                error = watching => return Err(error.into()),
            }
        }
        result
    }

    async fn start(self) -> Result<(Arc<Upstream>, RunningSubsystems), RunError> {
        if timeout(INDEX_WAIT, self.relay.stores().indexed()).await.is_err() {
            tracing::info!(
                target: "nsn::shards",
                "serving while the index of the stored files loads; until then, publishing waits and nothing new is stored"
            );
        }

        let listeners = self.listen().await?;
        let listen_addr = listeners.local_addr().map_err(RunError::Socket)?;
        let upstream = self.upstream()?;
        let connector = match &self.storage {
            Some(_) => Some(self.connector()?),
            None => None,
        };
        // Streams have connections of their own, so that their parts do not wait behind films.
        let to_parents = self.cache.as_ref().map(|_| self.connector()).transpose()?;
        let phase = self.phase.clone();
        let misbehaviour = self.misbehaviour;

        // Nothing is announced or served before the deny list is in effect.
        let own_list = self.config.own_deny_list.clone();
        let list = &self.judge.sources.deny;
        let other_list = self.config.deny_list.clone();
        let has_files = list.open(own_list, other_list, self.relay.local_manifests()).await;
        list.load_index().await;
        list.load_stored(self.relay.stores()).await;
        self.judge.load().await;

        let subsystems =
            self.spawn(listeners, Arc::clone(&upstream), connector, to_parents, has_files);
        tracing::info!(target: "nsn::shards", addr = %listen_addr, "shard service is listening");
        match misbehaviour {
            Some(crate::Misbehaviour::Withhold) => tracing::warn!(
                target: "nsn::shards",
                "test mode --test-withhold: every blob request is answered with \"not found\""
            ),
            Some(crate::Misbehaviour::Corrupt) => tracing::warn!(
                target: "nsn::shards",
                "test mode --test-corrupt: every response has wrong bytes"
            ),
            None => {}
        }
        phase.send_replace(Phase::Serving { listen_addr });
        Ok((upstream, subsystems))
    }

    async fn listen(&self) -> Result<transport::Listeners, RunError> {
        let deadline = Instant::now() + PORT_TIMEOUT;
        loop {
            match server::listen(&self.config.server, &self.tls, &self.identity) {
                Err(RunError::InUse { .. }) if Instant::now() < deadline => {
                    sleep(PORT_RETRY_INTERVAL).await;
                }
                bound => return bound,
            }
        }
    }

    fn connector(&self) -> Result<Connector, RunError> {
        let config = &self.config.upstream;
        let endpoint = transport::client_endpoint(self.config.server.socket_buffer)
            .map_err(RunError::Socket)?;
        let pool =
            Pool::new(endpoint, self.identity.clone(), config.pool.clone(), config.max_connections)
                .with_window(config.memory / RECEIVE_WINDOW_DIVISOR);
        Ok(Connector::new(pool, self.overlay.clone(), config, self.metrics.upstream.clone()))
    }

    fn search(&self) -> Search {
        Search {
            local_peer: self.identity.public().to_peer_id(),
            directory: Arc::clone(&self.directory),
            directory_timeout: self.config.upstream.directory_timeout,
            catalogue: self.catalogue.clone(),
            metrics: self.metrics.upstream.clone(),
        }
    }

    fn upstream(&self) -> Result<Arc<Upstream>, RunError> {
        let upstream = Upstream::new(
            self.search(),
            self.siblings.clone(),
            (self.connector()?, Arc::clone(&self.films)),
            self.config.upstream.clone(),
            self.metrics.upstream.clone(),
        );
        let upstream = Arc::new(upstream);
        if self.cache.is_some() {
            self.upstream.get_or_init(|| Arc::clone(&upstream));
        }
        Ok(upstream)
    }

    fn spawn(
        self,
        listeners: transport::Listeners,
        upstream: Arc<Upstream>,
        connector: Option<Connector>,
        to_parents: Option<Connector>,
        has_deny_files: bool,
    ) -> RunningSubsystems {
        let mut tasks = JoinSet::new();
        let stop_server = CancellationToken::new();
        let stop_rest = CancellationToken::new();
        let search = self.search();
        let config = self.config;

        let published = Arc::new(Notify::new());
        let deps = live::Deps {
            catalogue: self.catalogue.clone(),
            directory: Arc::clone(&self.directory),
            connector: to_parents,
            super_nodes: upstream.configured().to_vec(),
            local_peer: self.identity.public().to_peer_id(),
            origin: self.origin.clone(),
            cache: self.cache.clone(),
            judge: Arc::clone(&self.judge),
            published: Arc::clone(&published),
            metrics: self.metrics.clone(),
            problems: self.problems.clone(),
        };
        let live = Live::new(config.live, deps);
        tasks.spawn(Arc::clone(&live).run(stop_rest.clone()).map(|()| Subsystem::Live));
        let announcer = Announcer {
            live: Arc::clone(&live),
            config: config.announce,
            directory: Arc::clone(&self.directory),
            origin: self.origin.clone(),
            cache: self.cache.clone().filter(|_| config.fill.announce),
            judge: Arc::clone(&self.judge),
            published: Arc::clone(&published),
            metrics: self.metrics.clone(),
            problems: self.problems.clone(),
        };
        let runner = announcer.run(stop_rest.clone(), self.drain.clone());
        tasks.spawn(runner.map(|()| Subsystem::Announcer));

        let checks = crate::delivery::watch(
            Arc::clone(&upstream),
            self.metrics.clone(),
            self.problems.clone(),
            stop_rest.clone(),
        );
        tasks.spawn(checks.map(|()| Subsystem::Delivery));

        tasks.spawn(Arc::clone(&self.judge).run(stop_rest.clone()).map(|()| Subsystem::Verdicts));

        let mut relay = None;
        if let Some(cache) = self.cache.clone() {
            let checks = Arc::clone(&upstream).watch_health(stop_rest.clone());
            tasks.spawn(checks.map(|()| Subsystem::Health));
            if !self.local_region.is_set() {
                let region_runner = region::Runner {
                    upstream: Arc::clone(&upstream),
                    local_region: self.local_region,
                    config: config.region,
                };
                let region_runner = region_runner.run(stop_rest.clone());
                tasks.spawn(region_runner.map(|()| Subsystem::Region));
            }
            let prefetcher = self.prefetcher.clone();
            let deps = fill::Deps {
                upstream: Arc::clone(&upstream),
                cache: Arc::clone(&cache),
                on_fetched: Box::new(move |blob| prefetcher.fetched(blob)),
                metrics: self.metrics.clone(),
            };
            let cache_runner = cache::runner::Runner::new(Arc::clone(&cache), &config.cache);
            let cache_runner = cache_runner.run(stop_rest.clone());
            tasks.spawn(cache_runner.map(|()| Subsystem::Cache));

            relay = Some(CacheAndFills { cache, fills: self.fills });
            let runner = self.fill_runner.run(deps, stop_rest.clone());
            tasks.spawn(runner.map(|()| Subsystem::Fills));
        }

        let mut storage = None;
        if let (Some((node, runner)), Some(connector)) = (self.storage, connector) {
            let running = runner.run(connector, search, stop_rest.clone());
            tasks.spawn(running.map(|()| Subsystem::Storage));
            storage = Some(node);
        }

        let verifier = self.origin.clone().map(|origin| Arc::new(Verifier::new(origin)));
        if let Some(verifier) = verifier.clone() {
            let running = async move { verifier.run().await };
            let running = stop_rest.clone().run_until_cancelled_owned(running);
            tasks.spawn(running.map(|_| Subsystem::Verifier));
        }
        if let Some(origin) = &self.origin {
            let publisher = Publisher {
                origin: Arc::clone(origin),
                disk: self.disk,
                published,
                config: config.publish,
            };
            let running = publisher.run(self.publishes, stop_rest.clone());
            tasks.spawn(running.map(|()| Subsystem::Publisher));
            let watching =
                presence::watch(Arc::clone(origin), self.problems.clone(), stop_rest.clone());
            tasks.spawn(watching.map(|()| Subsystem::Presence));
            let repairer = Repairer {
                origin: Arc::clone(origin),
                cache: self.cache,
                upstream,
                films: Arc::clone(&self.films),
                problems: self.problems.clone(),
                metrics: self.metrics.store.clone(),
                check_rate: config.cache.scrub_rate,
                check_every: config.cache.scrub_every,
            };
            let running = repairer.run(stop_rest.clone());
            tasks.spawn(running.map(|()| Subsystem::Origin));
        }

        let prefetch_origin = self.origin.clone();
        let cache_and_fills =
            relay.as_ref().map(|relay| (Arc::clone(&relay.cache), relay.fills.clone()));
        if has_deny_files || self.catalogue.is_some() {
            let runner = DenyRunner {
                list: self.judge.sources.deny.clone(),
                origin: self.origin.clone(),
                relay: cache_and_fills.clone(),
                films: Arc::clone(&self.films),
                overlay: self.overlay.clone(),
            };
            let running = runner.run(stop_rest.clone());
            tasks.spawn(running.map(|()| Subsystem::DenyList));
        }
        let memory = MemoryBudget::new(config.server.body_memory);
        let lookup = Lookup {
            films: Arc::clone(&self.films),
            origin: self.origin,
            relay,
            live,
            shares: MemoryQuotas::new(memory.clone()),
            memory,
            reservations: SharedReservations::default(),
            memory_wait: config.server.memory_wait,
            fill_wait: config.server.fill_wait,
            metrics: self.metrics.clone(),
            judge: Arc::clone(&self.judge),
            intake: Arc::clone(&self.relay.shared.intake),
            verifier,
            checks: Arc::new(tokio::sync::Semaphore::new(crate::lookup::MAX_CHECKS)),
        };
        let deps = server::Deps {
            lookup,
            standing: self.reputation,
            others: self.siblings,
            overlay: self.overlay,
            warmer: cache_and_fills.is_some().then_some(self.prefetcher),
            metrics: self.metrics.clone(),
            problems: self.problems.clone(),
            storage,
            misbehaviour: self.misbehaviour,
        };
        let server = Server::new(listeners, config.server, deps);
        if let Some((cache, fills)) = cache_and_fills {
            let prefetch_runner = prefetch::runner::Runner {
                inbox: self.inbox,
                films: self.films,
                fills,
                cache,
                origin: prefetch_origin,
                pressure: server.pressure(),
                config: config.warm,
                metrics: self.metrics,
                judge: self.judge,
            };
            let prefetch_runner = prefetch_runner.run(stop_rest.clone());
            tasks.spawn(prefetch_runner.map(|()| Subsystem::Prefetching));
        }
        self.gateway.send_replace(Some(server.gateway()));
        let running = server.run(stop_server.clone(), self.drain);
        let server = tasks.spawn(running.map(|()| Subsystem::Server));
        RunningSubsystems { tasks, server, stop_server, stop_rest }
    }
}

impl RunningSubsystems {
    /// Completes when a subsystem has ended unexpectedly.
    async fn failed(&mut self) -> RunError {
        match self.tasks.join_next().await {
            Some(Ok(part)) => RunError::Part { part: part.name() },
            Some(Err(_)) => RunError::Part { part: "task" },
            None => RunError::Part { part: "driver" },
        }
    }

    async fn drain(mut self) {
        self.stop_server.cancel();
        while !self.server.is_finished() && self.tasks.join_next().await.is_some() {}
        self.stop_rest.cancel();
        while let Some(ended) = self.tasks.join_next().await {
            if let Err(error) = ended {
                tracing::error!(target: "nsn::shards", %error, "shard service task failed");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The server as `server`, and another subsystem that ends when it is stopped.
    fn subsystems(server: impl Future<Output = ()> + Send + 'static) -> RunningSubsystems {
        let (stop_server, stop_rest) = (CancellationToken::new(), CancellationToken::new());
        let mut tasks = JoinSet::new();
        let stop = stop_rest.clone();
        tasks.spawn(async move {
            stop.cancelled().await;
            Subsystem::Fills
        });
        let server = tasks.spawn(server.map(|()| Subsystem::Server));
        RunningSubsystems { tasks, server, stop_server, stop_rest }
    }

    #[tokio::test]
    async fn ended_subsystem_is_named() {
        let mut subsystems = subsystems(std::future::ready(()));
        assert_eq!(subsystems.failed().await.to_string(), "shard service task failed: server");
        subsystems.drain().await;
    }

    #[tokio::test]
    async fn panic_in_a_subsystem_ends_the_service() {
        let mut subsystems = subsystems(async { panic!("on purpose") });
        assert!(matches!(subsystems.failed().await, RunError::Part { .. }));
        subsystems.drain().await;
    }

    #[tokio::test]
    async fn other_subsystems_stop_after_the_server_drained() {
        let stop_rest = Arc::new(OnceLock::<CancellationToken>::new());
        let stop_in_server = Arc::clone(&stop_rest);
        let subsystems = subsystems(async move {
            tokio::task::yield_now().await;
            assert!(!stop_in_server.wait().is_cancelled());
        });
        stop_rest.set(subsystems.stop_rest.clone()).unwrap();
        subsystems.drain().await;
        assert!(stop_rest.wait().is_cancelled());
    }
}
