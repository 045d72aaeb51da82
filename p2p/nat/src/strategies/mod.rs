//! Connection strategies: direct dial, hole punching, TURN server or circuit relay.
//!
//! Each dial of a peer may use all of them. [`Behaviour`] adds the peer's known circuit addresses
//! to the dial, and the transport runs an [`Attempt`] for each address.
//! [`Paths`] is the pure state machine that decides when an attempt starts and which of several
//! connections to keep. Both share it behind a short lock ([`SharedPaths`]).
//!
//! ```text
//!   dial ── Behaviour: adds circuit addresses ── swarm ── transport: staggers the attempts
//!               │                                             │
//!               └──────────────── SharedPaths ────────────────┘
//! ```
//!
//! Hole punching ([`Punch`], DCUtR) needs an existing connection through a relay.

mod behaviour;
mod config;
mod dcutr;
mod happy_eyeballs;
mod paths;
mod strategy;
#[cfg(test)]
mod tests;

pub use self::{
    behaviour::{Behaviour, SharedPaths},
    config::Config,
    happy_eyeballs::Attempt,
    strategy::{AttemptView, Method, Strategy},
};
pub(crate) use self::{
    dcutr::Behaviour as Punch,
    strategy::{CONNECTED, REASONS, SILENT},
};
