//! Builds the video services, and adds them to those of the overlay.
//!
//! ```text
//! catalogue    registered contents, their index, and the storage nodes that keep them, at the finalised block
//! relay        origin, cache and shard service (nsn_relay); owns files and viewers' connections
//! http         serves the same contents to browsers (nsn_http)
//! uploads      stores or passes on the films that were sent to the HTTP front (nsn_upload)
//! wiring       service record, region, siblings, announcements, changed settings
//! overview     all bound nodes, their reputation and missing copies
//! audit        validators only: audits peers that serve shards and reports on them
//! ```
//!
//! The catalogue follows the chain, so it stops last. All others stop before the overlay: wiring withdraws the service
//! record, and the relay drains its viewers.

mod methods;
mod metrics;
mod services;
mod shared;
mod wiring;

use std::sync::Arc;

use nsn_overlay::extension::{BoxError, Builder, Stage, supervise_task};
use sc_service::Configuration;

use self::shared::Shared;
pub(crate) use self::{metrics::Metrics, shared::Setup};
use crate::{
    rpc,
    serving::{listen::watch_http_port, public_rpc::PublicRpc},
};

/// The started services.
pub(crate) struct Running {
    pub(crate) overlay: nsn_overlay::Services,
    /// Needs the node's methods.
    pub(crate) public_rpc: Arc<PublicRpc>,
}

/// Whether a node audits. Without the overlay it has no peers for that.
pub(crate) fn audits(config: &Configuration, settings: &crate::config::Settings) -> bool {
    config.role.is_authority() && settings.audit.enabled && !settings.no_overlay
}

/// Starts the video services with those of the overlay.
///
/// # Errors
/// If the operating system refuses a thread. Later failures are handled by the supervisors.
pub(crate) fn start(
    config: &Configuration,
    mut builder: Builder,
    setup: Setup,
    metrics: Metrics,
) -> Result<Running, BoxError> {
    let shared = Shared::new(config, builder.parts().clone(), setup, &metrics);
    let settings = &shared.setup.settings.started;
    let serves_shards = settings.super_node || settings.relay;

    shared.add_catalogue(&mut builder);
    if serves_shards {
        let relay = shared.relay_service(metrics.relay);
        let fault = shared.setup.relay_fault.clone();
        builder.add(Stage::Applications, |policy, stop| relay.run(policy, fault, stop));
    }
    if serves_shards && settings.http.enabled {
        let http = shared.http_service(metrics.http);
        builder.add(Stage::Applications, |policy, stop| http.run(policy, stop));
    }
    shared.add_uploads(&mut builder);
    builder.add(Stage::Applications, |_, stop| shared.publisher.clone().clean_inbox(stop));

    let network = Arc::new(shared.network_service(config, metrics.network));
    let run_network = move |token| Box::pin(Arc::clone(&network).run(token));
    builder.add(Stage::Applications, |policy, stop| {
        supervise_task("overview", policy, stop, run_network)
    });
    if let Some(metrics) = metrics.audit {
        let audit = shared.audit_service(metrics);
        builder.add(Stage::Applications, |policy, stop| audit.run(policy, stop));
    }

    // Several nodes on one machine are common on test chains.
    let is_test_chain =
        nsn_overlay::extension::ChainDefaults::from(config.chain_spec.chain_type()).is_test_chain();
    if settings.http.listen_addr.is_none() && !is_test_chain {
        let problems = shared.base.problems.clone();
        shared.base.threads.spawn(watch_http_port(shared.http.subscribe(), problems));
    }

    builder.add_methods(shared.methods(&*config.chain_spec).into_module()?, rpc::describe)?;
    let wiring = Arc::new(shared.wiring());
    let overlay = builder.start(move |stop| Arc::clone(&wiring).run(stop))?;
    Ok(Running { overlay, public_rpc: shared.public_rpc })
}
