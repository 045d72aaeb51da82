//! An overlay for any Substrate node: gossip, a directory and NAT traversal, with reputation from its chain.
//!
//! ```no_run
//! # use nsn_types::{Block, Hash};
//! # use sc_network::{Litep2pNetworkBackend, config::FullNetworkConfiguration};
//! use nsn_overlay::{Host, Settings};
//!
//! #[derive(clap::Parser)]
//! struct Cli {
//!     // --overlay-bootnodes, --nsn-config and so on.
//!     #[command(flatten)]
//!     overlay: nsn_overlay::Args,
//! }
//!
//! # fn start<C: nsn_overlay::HostClient<sc_service::TFullBackend<Block>>>(
//! #     cli: Cli,
//! #     config: sc_service::Configuration,
//! #     mut net_config: FullNetworkConfiguration<Block, Hash, Litep2pNetworkBackend>,
//! #     Host { client, network, sync }: Host<C>,
//! #     mut module: jsonrpsee::RpcModule<()>,
//! #     mut task_manager: sc_service::TaskManager,
//! # ) -> Result<(), Box<dyn std::error::Error>> {
//! // Before `sc_service::build_network`:
//! let settings = Settings::resolve(&cli.overlay)?;
//! let overlay = nsn_overlay::prepare(&config, settings, client.info().genesis_hash, &mut net_config)?;
//!
//! // After it:
//! let overlay = overlay.start(&config, Host { client, network, sync })?;
//! module.merge(overlay.rpc())?;
//! let handle = overlay.handle();
//!
//! // After `sc_service::spawn_tasks`:
//! overlay.attach(&mut task_manager);
//! # Ok(())
//! # }
//! ```
//!
//! The runtime needs `pallet-reputation` under the name `Reputation`, at any index, and its runtime API. The
//! [`OverlayHandle`] gives your own services gossip, the directory and reputation. `docs/library.md` is the guide.
//!
//! The chain never waits for the overlay. That runs on a Tokio runtime of its own, under a supervisor that restarts it
//! after a panic or an error.

#![warn(clippy::too_many_lines)]

mod builder;
mod chain;
mod discovery;
mod error;
mod handle;
mod host;
pub mod rpc;
mod service;
mod services;
mod settings;
mod stages;
mod supervisor;
mod threads;
mod users;

pub use chain::{Host, HostClient};
pub use error::{Error, ErrorKind};
pub use handle::{
    KeyProvider, OverlayHandle,
    messages::{PublishOptions, ReadOptions, Subscription, TopicMessage},
};
pub use host::{Prepared, prepare};
pub use nsn_p2p::gossip::Topic;
pub use services::Services;
pub use settings::{Args, Settings, SettingsError};
pub use supervisor::ServiceFailure;

/// For services that share the overlay's threads, supervision and order of stopping, such as those of `nsn-service`.
///
/// These items name the types of internal crates, and can change in any release.
pub mod extension {
    pub use crate::{
        builder::{Builder, Metrics, Parts},
        chain::{Accounts, map_key, value_key},
        discovery::{AddressProtocol, register},
        documented,
        rpc::{
            errors::{bad_argument, failed, overlay_down, service_down},
            methods::document,
            openrpc::Document,
            parameters::refused,
        },
        settings::{ChainDefaults, STUN_PROPERTY, has_mdns},
        stages::Stage,
        supervisor::{
            BoxError, PanicInjection, Policy, ServiceFuture, ServiceSlot, next_change, supervise,
            supervise_task, with_fault,
        },
    };
}
