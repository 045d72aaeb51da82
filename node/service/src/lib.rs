//! A video relay on the overlay of any Substrate node: storage, caches, audits and their JSON-RPC.
//!
//! It includes the overlay. For that alone, use [`nsn_overlay`].
//!
//! ```no_run
//! # use nsn_primitives::{Block, Hash};
//! # use sc_network::{Litep2pNetworkBackend, config::FullNetworkConfiguration};
//! use nsn_service::{EffectiveSettings, Host};
//!
//! #[derive(clap::Parser)]
//! struct Cli {
//!     // --relay, --super-node, --nsn-config and so on.
//!     #[command(flatten)]
//!     video: nsn_service::Args,
//! }
//!
//! # fn start<C, P>(
//! #     cli: Cli,
//! #     config: sc_service::Configuration,
//! #     mut net_config: FullNetworkConfiguration<Block, Hash, Litep2pNetworkBackend>,
//! #     Host { client, pool, keystore, network, sync, block_time }: Host<C, P>,
//! #     mut module: jsonrpsee::RpcModule<()>,
//! #     mut task_manager: sc_service::TaskManager,
//! # ) -> Result<(), Box<dyn std::error::Error>>
//! # where
//! #     C: nsn_service::HostClient<sc_service::TFullBackend<Block>>,
//! #     P: sc_transaction_pool_api::TransactionPool<Block = Block> + 'static,
//! # {
//! // Before `sc_service::build_network`:
//! let settings = EffectiveSettings::resolve(&cli.video)?;
//! let genesis = client.info().genesis_hash;
//! let video = nsn_service::prepare(&config, settings, genesis, &mut net_config)?;
//!
//! // After it:
//! let video = video.start(&config, Host { client, pool, keystore, network, sync, block_time })?;
//! module.merge(video.rpc())?;
//!
//! // After `sc_service::spawn_tasks`:
//! video.attach(&mut task_manager);
//! # Ok(())
//! # }
//! ```
//!
//! The runtime needs the pallets `Reputation`, `Audits` and `Catalogue` under these names, at any indices, and
//! their APIs ([`HostApi`]). `docs/video-library.md` is the guide, and `node/example` a whole chain.
//! [`Services::overlay`] gives your own services gossip, the directory and reputation.
//!
//! The chain never waits for the services. They run on a Tokio runtime of their own, each under a supervisor
//! that restarts it after a panic or an error.

#![warn(clippy::too_many_lines)]

mod audit;
mod catalogue;
mod chain;
pub mod config;
mod directory;
mod host;
mod network;
mod overlay_handle;
mod publish;
mod region;
pub mod rpc;
mod serving;
mod start;

pub use chain::{HostApi, HostClient};
pub use config::limits::available_memory;
pub use config::{Args, EffectiveSettings};
pub use host::{Host, Prepared, Services, prepare};
pub use nsn_base::Problems;
pub use nsn_overlay::{KeyProvider, PublishOptions, ReadOptions, Subscription};
pub use nsn_p2p::gossip::Topic;
pub use overlay_handle::{OverlayError, OverlayHandle};

/// The example of the manual's page on compatibility, which `cargo test --doc` compiles.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/reference/compatibility.md")]
struct CompatibilityPage;
