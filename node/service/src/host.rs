//! The interface for a host: the node that carries the services.

use std::{sync::Arc, time::Duration};

use jsonrpsee::{Methods, RpcModule};
use nsn_base::Problems;
use nsn_overlay::extension::{AddressProtocol, Builder, register};
use nsn_primitives::{AccountId, Block, Hash};
use sc_client_api::Backend;
use sc_network::{
    NetworkBackend, config::FullNetworkConfiguration, service::traits::NetworkService,
};
use sc_network_sync::SyncingService;
use sc_service::{Configuration, Error, TaskManager};
use sc_transaction_pool_api::TransactionPool;
use sp_keystore::KeystorePtr;
use tokio::{signal::unix::Signal, sync::watch};

use crate::{
    audit::ChainHandles,
    chain::{Adapter, Client, HostClient},
    config::{
        EffectiveSettings,
        limits::{self, Machine},
        live::LiveSettings,
        reload::Reloader,
    },
    overlay_handle::OverlayHandle,
    rpc,
    serving::{
        listen,
        relay::{CACHE_DIR, ORIGIN_DIR},
    },
    start::{self, Metrics, Running, Setup},
};

/// The parts of a node that the services use.
pub struct Host<C, P> {
    /// The full client, a [`HostClient`].
    pub client: Arc<C>,
    /// The transaction pool, for the audit reports of a validator.
    pub pool: Arc<P>,
    /// Holds a validator's session key of the type `imon`, which signs these reports.
    pub keystore: KeystorePtr,
    /// The block network. It and the overlay find peers through each other.
    pub network: Arc<dyn NetworkService>,
    /// The synchronisation of blocks.
    pub sync: Arc<SyncingService<Block>>,
    /// The usual time between two blocks, by which audits are paced and dates estimated.
    pub block_time: Duration,
}

/// Adds the protocol of the services and the node's configured address to the block network. Call it before
/// `sc_service::build_network`.
///
/// # Errors
/// If a setting is invalid on this chain.
pub fn prepare<N: NetworkBackend<Block, Hash>>(
    config: &Configuration,
    settings: EffectiveSettings,
    genesis: Hash,
    net_config: &mut FullNetworkConfiguration<Block, Hash, N>,
) -> Result<Prepared, Error> {
    let settings = settings.for_node(config)?;
    Ok(Prepared {
        protocol: register(&settings.settings.of_overlay(), genesis, net_config),
        settings,
        problems: None,
        is_temporary: false,
        silent_validators: watch::Sender::new(None).subscribe(),
    })
}

/// The services before their start.
#[must_use = "the services run only after `start`"]
pub struct Prepared {
    settings: EffectiveSettings,
    protocol: AddressProtocol,
    problems: Option<Problems>,
    is_temporary: bool,
    silent_validators: watch::Receiver<Option<Vec<AccountId>>>,
}

impl Prepared {
    /// Uses the host's list of problems, so that `node_v1_problems` has those of the host too.
    pub fn with_problems(self, problems: Problems) -> Self {
        Self { problems: Some(problems), ..self }
    }

    /// Says whether the base path is deleted when the node stops. Publishers are warned then. Default: false.
    pub fn with_temporary_data(self, is_temporary: bool) -> Self {
        Self { is_temporary, ..self }
    }

    /// Passes on which validators do not vote on finality, or `None` while the host cannot see the votes.
    /// Without this, `network_v1_status` always says that they are unknown.
    pub fn with_silent_validators(self, accounts: watch::Receiver<Option<Vec<AccountId>>>) -> Self {
        Self { silent_validators: accounts, ..self }
    }

    /// Starts the services on threads of their own. They use the node's network key, its base path and its
    /// Prometheus registry.
    ///
    /// # Errors
    /// If the chain's specification names a wrong bootnode, or the network key, a metric or the threads cannot
    /// be set up. A service that fails later is restarted.
    pub fn start<C, B, P>(self, config: &Configuration, host: Host<C, P>) -> Result<Services, Error>
    where
        C: HostClient<B>,
        B: Backend<Block> + 'static,
        P: TransactionPool<Block = Block> + 'static,
    {
        let Host { client, pool, keystore, network, sync, block_time } = host;
        let Self { settings, protocol, problems, is_temporary, silent_validators } = self;
        let problems = match problems {
            Some(problems) => problems,
            None => Problems::new(config.prometheus_registry())?,
        };
        let audits = start::audits(config, &settings.settings);
        let metrics = Metrics::register(config.prometheus_registry(), audits).map_err(|error| {
            Error::Application(format!("metrics cannot be registered: {error}").into())
        })?;

        let misbehaviour = settings.misbehaviour;
        let fault_of = |name: &str| settings.fault.clone().filter(|fault| fault.service == name);
        let [overlay_fault, relay_fault] = ["overlay", "relay"].map(fault_of);
        let (reloader, settings) = settings_in_effect(config, settings, &problems)?;

        let overlay_host =
            nsn_overlay::Host { client: Arc::clone(&client), network, sync: Arc::clone(&sync) };
        let overlay_settings = settings.started.of_overlay();
        let builder = Builder::new(
            config,
            overlay_host,
            overlay_settings,
            protocol,
            problems,
            overlay_fault,
        )?;

        let client = Arc::new(Client::new(Arc::new(Adapter::<C, B>::new(client)), block_time));
        let setup = Setup {
            chain: ChainHandles { client, pool, keystore, sync },
            settings: Arc::new(settings),
            silent_validators,
            is_temporary,
            relay_fault,
            misbehaviour,
        };
        Ok(Services { running: start::start(config, builder, setup, metrics)?, reloader })
    }
}

/// Adapts the settings to this machine, and makes the reloader that can change them later.
fn settings_in_effect(
    config: &Configuration,
    mut settings: EffectiveSettings,
    problems: &Problems,
) -> Result<(Reloader, LiveSettings), Error> {
    let (reloader, written) = Reloader::new(settings.clone(), config)?;
    if !nsn_base::host::has_ipv6() {
        listen::use_ipv4(&mut settings.settings);
    }

    let base_path = config.base_path.path();
    let is_validator = config.role.is_authority();
    let machine =
        Machine::of_node(&base_path.join(ORIGIN_DIR), &base_path.join(CACHE_DIR), is_validator);
    let explicit = settings.explicit_keys();
    let mut started = settings.settings;
    limits::apply(&mut started, &explicit, &machine, problems);
    Ok((reloader, LiveSettings { written, started, explicit, machine }))
}

/// The running services. Dropping this drains and stops them.
#[must_use = "the services stop unless `attach` ties them to the node"]
pub struct Services {
    running: Running,
    reloader: Reloader,
}

impl Services {
    /// The [JSON-RPC methods](rpc). The unsafe ones refuse each call, whatever `--rpc-methods` says.
    pub fn rpc(&self) -> RpcModule<()> {
        self.running.overlay.rpc()
    }

    /// Like [`Self::rpc`], but the server decides which clients may call unsafe methods, by the extension
    /// [`sc_rpc_api::DenyUnsafe`]. `nsn-node content publish` and `peer bind` need them.
    ///
    /// The SDK's server does not check the `Origin` of a WebSocket. With it, each web page in a browser on the
    /// node's machine can call them too, and delete films.
    pub fn rpc_with_unsafe_methods(&self) -> RpcModule<()> {
        self.running.overlay.rpc_with_unsafe_methods()
    }

    /// Passes all methods of the node to the HTTP front. With the setting `http.json_rpc`, it offers a fixed
    /// list of safe ones to publishers on other machines. Only the first call has an effect.
    pub fn set_front_rpc(&self, methods: &Methods) {
        self.running.public_rpc.connect(rpc::check_sdk_input(methods));
    }

    /// A task that reads the settings file again on each `signal`, and applies what can change while the node
    /// runs. The services catch no signal by themselves.
    pub fn reload_on(&self, signal: Signal) -> impl Future<Output = ()> + Send + use<> {
        self.reloader.clone().run(signal)
    }

    /// Gossip, the directory and reputation, for the host's own services.
    pub fn overlay(&self) -> OverlayHandle {
        OverlayHandle { inner: self.running.overlay.handle() }
    }

    /// The Tokio runtime of the services, for a watchdog.
    pub fn runtime(&self) -> tokio::runtime::Handle {
        self.running.overlay.runtime()
    }

    /// Ties the services to the node: they drain when it stops, and with `--service-failure=exit` it stops when
    /// one of them fails. Call it after `sc_service::spawn_tasks`, so that JSON-RPC answers while they drain.
    pub fn attach(self, task_manager: &mut TaskManager) {
        // The reloader keeps the channel of the live settings open. What is added later is dropped first.
        task_manager.keep_alive(self.reloader);
        self.running.overlay.attach(task_manager);
    }
}
