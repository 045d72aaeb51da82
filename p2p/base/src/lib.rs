//! What the crates of the overlay share: keys, addresses, protocol names, errors, the creation of
//! metrics, and small helpers.

pub mod address;
pub mod arrivals;
mod auto_switch;
pub mod backoff;
pub mod clock;
pub mod coturn;
pub mod dial_error;
pub mod error;
pub mod error_chain;
pub mod fair_pool;
pub mod host;
pub mod human_duration;
pub mod identity;
pub mod input;
pub mod json_file;
pub mod metrics_builder;
pub mod poll_on_wake;
pub mod problems;
pub mod protocols;
pub mod rate_limiter;
pub mod region;
pub mod relay_error;
pub mod reputation;
pub mod reset_secrets;
pub mod routes;
pub mod scale_codec;
pub mod send_budget;
pub mod setting_checks;
pub mod simulated_chain;
pub mod sync;
mod tasks;
pub mod tcp_info;
pub mod text_file;
pub mod token_bucket;
pub mod uplink;

pub use address::AddressPolicy;
pub use auto_switch::AutoSwitch;
pub use error::{BuildError, Closed, RunError};
pub use identity::{Identity, OverlayKey};
pub use libp2p::{Multiaddr, PeerId};
pub use problems::{Problem, Problems};
pub use protocols::Protocols;
pub use reputation::{GRAYLIST_BELOW, Reputation, Standing};
pub use reset_secrets::ResetSecrets;
pub use tasks::Tasks;
