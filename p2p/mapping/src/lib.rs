//! What a node learns about the NAT in front of it without the overlay, and what it asks of the
//! router.
//!
//! ```text
//!   STUN servers ── stun::Worker ────┐
//!   router ──────── router::Worker ──┴── BackgroundTasks ── events ──▶ the overlay's NAT traversal
//!                                                        ◀── STUN rounds, ports to map, the uplink
//! ```
//!
//! [`BackgroundTasks`] runs the tasks. `stun` determines the public address and the [`NatType`], and
//! `router` maps listen ports by UPnP IGD, PCP and NAT-PMP. Nothing is proven by their results: the
//! overlay decides what it advertises. [`probe()`] does the same once, without a running node and
//! without mapping a port.
//!
//! Depends on `nsn-base` only. The settings are sections of the overlay's: `nat.stun` and
//! `nat.mapping`.

mod background;
mod config;
mod metrics;
mod nat_type;
mod probe;
mod router;
mod stun;

pub use background::{BackgroundTasks, Event};
pub use config::{MappingConfig, StunConfig};
pub use metrics::MappingMetrics;
pub use nat_type::{FilteringBehaviour, MappingBehaviour, NatType, infer_mapping};
pub use nsn_base::AutoSwitch;
use nsn_base::{AddressPolicy, BuildError, Identity, Multiaddr, human_duration, metrics_builder};
pub use probe::{Probe, probe};
pub use router::{MappingAskView, MappingProtocol, MappingView, Port, RouterView, Transport};
pub use stun::{StunOutcome, StunReport, StunServerResult, StunView};

/// The settings that the tasks need.
#[derive(Clone, Copy, Debug)]
pub struct Settings<'a> {
    /// STUN.
    pub stun: &'a StunConfig,
    /// Port mapping.
    pub mapping: &'a MappingConfig,
    /// Which public addresses are possible.
    pub policy: AddressPolicy,
}
