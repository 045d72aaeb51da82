//! The interface for a host: the node that carries the services.

use std::{sync::Arc, time::Duration};

use jsonrpsee::{Methods, RpcModule};
use nsn_base::Problems;
use nsn_chain_view::ClientChain;
use nsn_primitives::{AccountId, Block, Hash};
use sc_client_api::Backend;
use sc_network::{
    NetworkBackend, config::FullNetworkConfiguration, service::traits::NetworkService,
};
use sc_network_sync::SyncingService;
use sc_service::{ChainType, Configuration, Error, TaskManager};
use sc_transaction_pool_api::TransactionPool;
use sp_keystore::KeystorePtr;
use tokio::{signal::unix::Signal, sync::watch};

use crate::{
    OverlayHandle, block_peers,
    chain::{Adapter, ChainHandles, Client, HostClient},
    config::EffectiveSettings,
    first_peers::{AddressProtocol, bootnodes_of_spec},
    listen,
    reload::Reloader,
    rpc,
    start::{self, Running},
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
    if !settings.settings.no_overlay {
        let configured = &settings.settings.overlay.public_addrs;
        block_peers::add_public_addrs(&mut net_config.network_config, configured);
    }

    Ok(Prepared {
        settings,
        protocol: AddressProtocol::register(net_config, genesis),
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
    pub fn start<C, B, P>(
        mut self,
        config: &Configuration,
        host: Host<C, P>,
    ) -> Result<Services, Error>
    where
        C: HostClient<B>,
        B: Backend<Block> + 'static,
        P: TransactionPool<Block = Block> + 'static,
    {
        let Host { client, pool, keystore, network, sync, block_time } = host;
        let problems = match self.problems.take() {
            Some(problems) => problems,
            None => Problems::new(config.prometheus_registry())?,
        };

        let reputation = Box::new(ClientChain::new(Arc::clone(&client)));
        let client = Arc::new(Client::new(Arc::new(Adapter::<C, B>::new(client)), block_time));
        let silent_validators = self.silent_validators.clone();
        let chain =
            ChainHandles { client, pool, keystore, network, sync, silent_validators, problems };
        self.start_on(config, &chain, reputation)
    }

    fn start_on(
        self,
        config: &Configuration,
        chain: &ChainHandles,
        reputation: Box<dyn nsn_chain_view::Chain>,
    ) -> Result<Services, Error> {
        let Self { mut settings, protocol, is_temporary, .. } = self;
        let (reloader, live) = Reloader::new(settings.clone(), config)?;

        let overlay = &mut settings.settings.overlay;
        overlay
            .bootstrap
            .bootnodes
            .extend(bootnodes_of_spec(&*config.chain_spec).map_err(application)?);
        overlay.validate().map_err(application)?;
        if !nsn_base::host::has_ipv6() {
            listen::use_ipv4(&mut settings.settings);
        }

        let http = settings.settings.http.clone();
        let running =
            start::start(config, chain, reputation, settings, live, protocol, is_temporary)?;
        let handles = &running.handles;

        // Several nodes on one machine are common on test chains.
        let is_test_chain =
            matches!(config.chain_spec.chain_type(), ChainType::Development | ChainType::Local);
        if http.listen_addr.is_none() && !is_test_chain {
            handles
                .threads
                .spawn(listen::watch_http_port(handles.http.clone(), chain.problems.clone()));
        }

        let network = rpc::network::Network::new(handles.clone(), &http, &*config.chain_spec);
        let overlay = OverlayHandle::new(handles.clone());
        let all_methods =
            rpc::module(handles.clone(), overlay.clone(), network).map_err(application)?;
        let safe_methods = rpc::deny_unsafe(&all_methods).map_err(application)?;
        Ok(Services { running, reloader, overlay, all_methods, safe_methods })
    }
}

/// The running services. Dropping this drains and stops them.
#[must_use = "the services stop unless `attach` ties them to the node"]
pub struct Services {
    running: Running,
    reloader: Reloader,
    overlay: OverlayHandle,
    all_methods: RpcModule<()>,
    safe_methods: RpcModule<()>,
}

impl Services {
    /// The [JSON-RPC methods](rpc). The unsafe ones refuse each call, whatever `--rpc-methods` says.
    pub fn rpc(&self) -> RpcModule<()> {
        self.safe_methods.clone()
    }

    /// Like [`Self::rpc`], but the server decides which clients may call unsafe methods, by the extension
    /// [`sc_rpc_api::DenyUnsafe`]. `nsn-node content publish` and `peer bind` need them.
    ///
    /// The SDK's server does not check the `Origin` of a WebSocket. With it, each web page in a browser on the
    /// node's machine can call them too, and delete films.
    pub fn rpc_with_unsafe_methods(&self) -> RpcModule<()> {
        self.all_methods.clone()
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
        self.overlay.clone()
    }

    /// The Tokio runtime of the services, for a watchdog.
    pub fn runtime(&self) -> tokio::runtime::Handle {
        self.running.handles.threads.clone()
    }

    /// Ties the services to the node: they drain when it stops, and with `--service-failure=exit` it stops when
    /// one of them fails. Call it after `sc_service::spawn_tasks`, so that JSON-RPC answers while they drain.
    pub fn attach(self, task_manager: &mut TaskManager) {
        // An essential task stops the node when it returns.
        let failure = self.running.fatal.cancelled_owned();
        task_manager.spawn_essential_handle().spawn("nsn-services", None, failure);

        // The reloader keeps the channel of the live settings open.
        task_manager.keep_alive((self.running.guard, self.reloader));
    }
}

fn application(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::Application(Box::new(error))
}
