//! The chain's tasks beside consensus: transaction propagation, telemetry, metrics and JSON-RPC.
//!
//! They are those of `sc_service::spawn_tasks`, which cannot be used because it always starts a
//! JSON-RPC server of its own: see [`rpc_server`].

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
};

use jsonrpsee::RpcModule;
use nsn_runtime::opaque::Block;
use sc_client_api::UsageProvider;
use sc_network_transactions::TransactionsHandlerController;
use sc_rpc::{SubscriptionTaskExecutor, system::Request};
use sc_rpc_server::RpcSpawnHandle;
use sc_service::{
    Configuration, MetricsService, TaskManager, config::PrometheusConfig,
    error::Error as ServiceError,
};
use sc_telemetry::Telemetry;
use sc_utils::mpsc::TracingUnboundedSender;

use super::{Options, application, pool_events, ports, rpc_server};
use crate::{client::ChainHandles, rpc};

/// Dependencies of [`spawn`].
pub(super) struct Params<'a> {
    pub(super) transactions: TransactionsHandlerController<nsn_runtime::Hash>,
    pub(super) system_rpc: TracingUnboundedSender<Request<Block>>,
    pub(super) telemetry: Option<&'a mut Telemetry>,
    pub(super) task_manager: &'a mut TaskManager,
    /// Dependencies of the pallets' RPC methods.
    pub(super) rpc: rpc::Deps,
    pub(super) video: &'a nsn_service::Services,
    pub(super) options: &'a Options,
}

/// Starts the tasks. They stop with the task manager.
///
/// # Errors
/// If a metric cannot be registered, or an address of JSON-RPC cannot be bound.
pub(super) fn spawn(
    config: &mut Configuration,
    chain: &ChainHandles,
    params: Params<'_>,
) -> Result<(), ServiceError> {
    let ChainHandles { client, pool, keystore, network, sync, problems, .. } = chain.clone();
    let Params { task_manager, options, .. } = params;
    let best = client.usage_info().chain;
    sp_session::generate_initial_session_keys(
        client.clone(),
        best.best_hash,
        config.dev_key_seed.clone().into_iter().collect(),
        keystore,
    )
    .map_err(application)?;

    let sysinfo = sc_sysinfo::gather_sysinfo();
    sc_sysinfo::print_sysinfo(&sysinfo);
    let telemetry = params
        .telemetry
        .map(|telemetry| {
            sc_service::init_telemetry(
                config.network.node_name.clone(),
                config.impl_name.clone(),
                config.impl_version.clone(),
                config.chain_spec.name().to_string(),
                config.role.is_authority(),
                network.clone(),
                client.clone(),
                telemetry,
                Some(sysinfo),
            )
        })
        .transpose()?;
    tracing::info!(target: "sc_service", "📦 Highest known block at #{}", best.best_number);

    let spawner = task_manager.spawn_handle();
    spawner.spawn(
        "txpool-notifications",
        Some("transaction-pool"),
        pool_events::forward(
            &client,
            pool.clone(),
            config.transaction_pool.use_all_block_notifications(),
        ),
    );
    spawner.spawn(
        "on-transaction-imported",
        Some("transaction-pool"),
        sc_service::propagate_transaction_notifications(
            pool.clone(),
            params.transactions,
            telemetry.clone(),
        ),
    );

    let metrics = match config.prometheus_config.clone() {
        Some(PrometheusConfig { port, registry }) => {
            let metrics = MetricsService::with_prometheus(
                telemetry,
                &registry,
                config.role,
                &config.network.node_name,
                &config.impl_version,
            )?;
            if let Some(addr) =
                ports::choose_metrics_port(port, options.has_metrics_port, &problems)
            {
                let endpoint = prometheus_endpoint::init_prometheus(addr, registry);
                spawner.spawn("prometheus-endpoint", None, async move {
                    if let Err(error) = endpoint.await {
                        tracing::warn!(target: "nsn::services", %error, "metrics endpoint failed");
                    }
                });
            }
            metrics
        }
        None => MetricsService::new(telemetry),
    };
    spawner.spawn(
        "telemetry-periodic-send",
        None,
        metrics.run(client.clone(), pool, network.clone(), sync.clone()),
    );

    // Blocking calls use the threads of this runtime, not those of the chain.
    let runtime = sc_rpc_server::create_rpc_runtime(config.rpc.max_connections)?;
    let executor: SubscriptionTaskExecutor =
        Arc::new(RpcSpawnHandle::new(runtime.handle().clone()));
    let module = rpc::sdk::module(config, chain, params.system_rpc, &executor);
    let mut module = module.map_err(ServiceError::Application)?;
    let own = rpc::module(&params.rpc, executor).map_err(ServiceError::Application)?;
    module.merge(own).map_err(application)?;
    // This node's server keeps web pages away from unsafe methods.
    module.merge(params.video.rpc_with_unsafe_methods()).map_err(application)?;
    params.video.set_front_rpc(&module);
    let mut checked = RpcModule::new(());
    checked.merge(nsn_service::rpc::check_sdk_input(&module)).map_err(application)?;
    let registry = config.prometheus_registry().cloned();
    let server = rpc_server::start(
        &mut config.rpc,
        options.has_rpc_port,
        registry.as_ref(),
        checked,
        runtime,
    )?;

    if let Some(addr) = server.listen_addrs().first() {
        let host = if addr.ip().is_unspecified() {
            SocketAddr::from((Ipv4Addr::LOCALHOST, addr.port()))
        } else {
            *addr
        };
        tracing::info!(target: "nsn::services", "`nsn-node doctor --rpc ws://{host}` checks this node; --log nsn=debug logs details");
    }

    spawner.spawn("informant", None, sc_informant::build(client, network, sync));
    task_manager.keep_alive((config.base_path.clone(), server));
    Ok(())
}
