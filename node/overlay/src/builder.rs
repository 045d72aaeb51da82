//! Builds the overlay, lets applications add their services, and starts all of them.
//!
//! ```text
//! chain_view   snapshot of reputation at the best and the finalised block (nsn_chain_view)
//! overlay      libp2p network (nsn_p2p); owns the swarm
//! wiring       finds peers for the overlay and the block network; an application can add tasks
//! ```
//!
//! The services have [threads](crate::threads) of their own. Each runs under a [supervisor](crate::supervisor), which
//! restarts it after a panic or an error. Its handle is therefore kept in a [`ServiceSlot`], which is empty while the
//! service is down.

use std::{
    io,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::FutureExt as _;
use jsonrpsee::{RpcModule, core::RegisterMethodError};
use libp2p::Multiaddr;
use nsn_base::Problems;
use nsn_chain_view::{ChainView, Driver};
use nsn_p2p::{Identity, Overlay, gossip::Logs};
use nsn_types::{Block, Hash};
use prometheus_endpoint::{PrometheusError, Registry};
use sc_client_api::Backend;
use sc_service::Configuration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::{
    chain::{Accounts, Chain, Host, HostClient},
    discovery::{AddressProtocol, Discovery, bootnodes_of_spec},
    handle::{OverlayHandle, keys::ApplicationKeys},
    rpc::{methods::MethodsBuilder, node::Node, openrpc::Document, p2p::P2p},
    service::Service,
    services::Services,
    settings::Settings,
    stages::{Stage, Stages},
    supervisor::{self, BoxError, PanicInjection, Policy, ServiceSlot, supervise_task},
    threads::Threads,
    users::{self, Intake, Senders},
};

/// Upper limit for draining a validator's services. After a restart it misses its blocks until this process has ended.
const VALIDATOR_DRAIN_LIMIT: Duration = Duration::from_secs(5);

/// What further services can use. Each field is cheap to clone.
#[derive(Clone)]
pub struct Parts {
    /// Network key of this node, which is also that of the overlay.
    pub identity: Identity,
    /// Hash of block 0.
    pub genesis: Hash,
    /// Reputation and validators by overlay key.
    pub view: ChainView,
    /// The accounts of overlay keys.
    pub accounts: Accounts,
    /// The overlay, while it runs.
    pub overlay: ServiceSlot<Overlay>,
    /// The recent messages of gossip.
    pub logs: Logs,
    /// Takes the overlay's bootnodes after a reload of the settings.
    pub bootnodes: watch::Sender<Vec<Multiaddr>>,
    /// Lasting problems that the operator can fix.
    pub problems: Problems,
    /// The services' runtime, also for calls that would block the chain's threads too long.
    pub threads: tokio::runtime::Handle,
    /// The time in which all services must have stopped.
    pub drain_limit: Duration,
}

/// The metrics of these services. They are kept across restarts of a service.
pub struct Metrics {
    chain_view: nsn_chain_view::Metrics,
    supervisor: supervisor::Metrics,
    overlay: nsn_p2p::Metrics,
    users: users::Metrics,
}

impl Metrics {
    /// Registers them.
    ///
    /// # Errors
    /// If a name is taken.
    pub fn register(registry: &Registry) -> Result<Self, PrometheusError> {
        Ok(Self {
            chain_view: nsn_chain_view::Metrics::register(registry)?,
            supervisor: supervisor::Metrics::register(registry)?,
            overlay: nsn_p2p::Metrics::register(registry)?,
            users: users::Metrics::register(registry)?,
        })
    }
}

/// The services before their start.
pub struct Builder {
    parts: Parts,
    handle: OverlayHandle,
    discovery: Discovery,
    methods: MethodsBuilder,
    policy: Policy,
    stages: Stages,
    threads: Threads,
}

impl Builder {
    /// Builds the overlay with settings that are adjusted to the chain. It panics once if there is a `fault`.
    ///
    /// # Errors
    /// If the chain's specification names a wrong bootnode, or the network key, a metric or the threads cannot be set up.
    pub fn new<C: HostClient<B>, B: Backend<Block> + 'static>(
        config: &Configuration,
        host: Host<C>,
        settings: Settings,
        protocol: AddressProtocol,
        problems: Problems,
        fault: Option<PanicInjection>,
    ) -> Result<Self, BoxError> {
        Self::on_chain(config, Chain::of(host), settings, protocol, problems, fault)
    }

    fn on_chain(
        node: &Configuration,
        chain: Chain,
        settings: Settings,
        protocol: AddressProtocol,
        problems: Problems,
        fault: Option<PanicInjection>,
    ) -> Result<Self, BoxError> {
        let config = overlay_config(node, settings.overlay)?;
        // With `--no-prometheus`, the metrics go to a registry that is never exported.
        let registry = node.prometheus_registry().cloned().unwrap_or_default();
        let metrics = Metrics::register(&registry)
            .map_err(|error| format!("metrics cannot be registered: {error}"))?;
        let identity = network_identity(node)?;
        let threads = Threads::new(settings.service_threads).map_err(no_threads)?;

        let Chain { reputation, state, genesis, blocks } = chain;
        let (view, view_driver) = nsn_chain_view::prepare(reputation, metrics.chain_view);
        let overlay = ServiceSlot::empty();
        let sync = Arc::clone(&blocks.sync);
        let discovery = Discovery::new(
            blocks,
            &node.network,
            overlay.clone(),
            &config,
            protocol,
            identity.peer_id(),
        );
        let longest_drain =
            if node.role.is_authority() { VALIDATOR_DRAIN_LIMIT } else { Duration::MAX };
        let parts = Parts {
            identity,
            genesis,
            accounts: Accounts { view: view.clone(), state },
            view,
            overlay,
            logs: Logs::new(&config.gossip, &metrics.overlay.gossip, config.dir.as_deref()),
            bootnodes: discovery.bootnodes.clone(),
            problems,
            threads: threads.handle(),
            drain_limit: settings.drain_limit.min(longest_drain),
        };

        let keys = Arc::new(ApplicationKeys::new(config.dht.record_ttl));
        let logs = (!settings.no_overlay).then(|| parts.logs.clone());
        let senders = Senders::new(parts.accounts.clone(), genesis);
        let handle = OverlayHandle::new(parts.overlay.clone(), logs, Arc::clone(&keys), senders);
        let methods = own_methods(&parts, &handle, &discovery, &config, metrics.users)?;
        let policy = Policy {
            on_failure: settings.service_failure,
            fatal: CancellationToken::new(),
            metrics: metrics.supervisor,
            problems: parts.problems.clone(),
            first_pause: supervisor::FIRST_PAUSE,
        };
        let service = Service {
            config,
            identity: parts.identity.clone(),
            genesis,
            view: parts.view.clone(),
            sync,
            logs: parts.logs.clone(),
            keys,
            metrics: metrics.overlay,
            problems: parts.problems.clone(),
            slot: parts.overlay.clone(),
            fault,
        };

        let mut this =
            Self { parts, handle, discovery, methods, policy, stages: Stages::default(), threads };
        this.follow_chain(Arc::new(view_driver));
        if !settings.no_overlay {
            this.add(Stage::Overlay, |policy, stop| service.run(policy, stop));
        }
        Ok(this)
    }

    fn follow_chain(&mut self, driver: Arc<Driver<Box<dyn nsn_chain_view::Chain>>>) {
        let first = Arc::clone(&driver);
        self.read_first(move || _ = first.advance());
        let run = move |token| Arc::clone(&driver).run(token).map(Ok);
        self.add(Stage::Chain, |policy, stop| supervise_task("chain_view", policy, stop, run));
    }

    /// What further services can use.
    pub fn parts(&self) -> &Parts {
        &self.parts
    }

    /// Adds a blocking read that precedes the start of all services.
    pub fn read_first(&mut self, read: impl FnOnce() + Send + 'static) {
        self.stages.first_reads.push(Box::new(read));
    }

    /// Adds a service. It supervises itself by the policy, and must end after its token is cancelled.
    pub fn add<F: Future<Output = ()> + Send + 'static>(
        &mut self,
        stage: Stage,
        service: impl FnOnce(Policy, CancellationToken) -> F,
    ) {
        self.stages.add(stage, |stop| Box::pin(service(self.policy.clone(), stop)));
    }

    /// Adds JSON-RPC methods, and their description to `rpc.discover`.
    ///
    /// # Errors
    /// If a name is taken.
    pub fn add_methods(
        &mut self,
        module: RpcModule<()>,
        describe: fn(&mut Document),
    ) -> Result<(), RegisterMethodError> {
        self.methods.add(module, describe)
    }

    /// Starts the services. `wiring` runs in the service of that name, and must end after its token is cancelled.
    ///
    /// # Errors
    /// If the operating system refuses a thread. Later failures are handled by the supervisors.
    pub fn start<F: Future<Output = ()> + Send + 'static>(
        self,
        wiring: impl Fn(CancellationToken) -> F + Send + 'static,
    ) -> Result<Services, BoxError> {
        let Self { parts, handle, discovery, methods, policy, mut stages, threads } = self;
        let discovery = Arc::new(discovery);
        let run_wiring = move |token: CancellationToken| {
            let discovery = Arc::clone(&discovery);
            let further = wiring(token.clone());
            async move {
                tokio::join!(token.run_until_cancelled(Box::pin(discovery.run())), further);
                Ok(())
            }
        };
        let fatal = policy.fatal.clone();
        stages.add(Stage::Applications, |stop| {
            Box::pin(supervise_task("wiring", policy, stop, run_wiring))
        });

        let methods = methods.finish()?;
        let shutdown = CancellationToken::new();
        let running = stages.run(shutdown.clone());
        let guard = threads.run(parts.drain_limit, shutdown, running).map_err(no_threads)?;
        Ok(Services { handle, methods, threads: parts.threads, guard, fatal })
    }
}

/// The overlay's own JSON-RPC methods.
fn own_methods(
    parts: &Parts,
    handle: &OverlayHandle,
    discovery: &Discovery,
    config: &nsn_p2p::Config,
    metrics: users::Metrics,
) -> Result<MethodsBuilder, RegisterMethodError> {
    let Parts { identity, threads, .. } = parts;
    let node = Node {
        problems: parts.problems.clone(),
        failed_block_dials: discovery.failed_dials.clone(),
        overlay: parts.overlay.clone(),
    };
    let users = Intake {
        config: config.gossip.clone(),
        own_key: identity.key(),
        senders: handle.senders.clone(),
        overlay: parts.overlay.clone(),
        logs: parts.logs.clone(),
        threads: threads.clone(),
        metrics,
        state: Mutex::default(),
    };
    MethodsBuilder::new(node, P2p::new(handle.clone(), identity.clone(), users, threads.clone()))
}

/// Completes the overlay's settings with the node's folder and the bootnodes of its chain.
fn overlay_config(
    node: &Configuration,
    mut config: nsn_p2p::Config,
) -> Result<nsn_p2p::Config, BoxError> {
    config.dir = Some(node.base_path.path().join("overlay"));
    config.bootstrap.bootnodes.extend(bootnodes_of_spec(&*node.chain_spec)?);
    config.validate()?;
    Ok(config)
}

/// The node's network key. The overlay uses it too, so a node has one PeerId.
fn network_identity(node: &Configuration) -> Result<Identity, BoxError> {
    let pair = node.network.node_key.clone().into_keypair();
    let pair = pair.map_err(|error| format!("the node's network key cannot be read: {error}"))?;
    Ok(Identity::from_secret(pair.secret().as_ref().try_into()?)?)
}

fn no_threads(error: io::Error) -> String {
    format!("the threads of the off-chain services could not be started: {error}")
}
