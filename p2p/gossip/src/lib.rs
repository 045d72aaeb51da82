//! Gossip: six topics over two gossipsub behaviours.
//!
//! A received message passes gossipsub's duplicate check, then the
//! [`ValidationQueue`](validation_queue) beside the swarm's task ([`validate`]: author, envelope,
//! age, signature; then the author's rate limit). It is accepted, ignored or rejected. An accepted
//! message goes into the [`Logs`], and to the mesh (`forward_queue`).
//! `instrumented` wraps gossipsub and reports what gossipsub itself refuses. This node's own
//! messages wait in the `outbox` until peers accept them. Each message also goes to the direct peers
//! of the [`ring`], and a small one to the `near` peers.
//!
//! Large messages do not travel through gossipsub between nodes, but in pieces by the `pull` protocol. That also lets a
//! node catch up from its neighbours' logs.
//!
//! A peer's score has two parts: gossipsub's own from the messages it sends (`params`), and the
//! application score ([`score`]) from on-chain reputation, from past faults that [`fault_ledger`]
//! keeps across reconnects, and from `mesh_admission`. [`GossipHandle::explain_score`] explains a
//! score in words.

mod announce;
mod author_rates;
mod config;
mod creation_times;
mod envelope;
mod explain;
pub mod fault_ledger;
mod forward_queue;
mod handle;
mod health;
mod history;
mod inner;
mod instrumented;
mod isolation;
mod journal;
mod large_messages;
mod logs;
mod mesh_admission;
mod message_key;
mod message_log;
mod metrics;
mod near;
mod outbox;
mod own_messages;
pub mod params;
mod pieces;
mod pubsub_signature;
mod pull;
pub mod ring;
pub mod score;
mod shares;
mod task;
mod topic;
mod unwanted_messages;
mod user_prefix;
pub mod validate;
mod validation_queue;
mod verify_once;

#[cfg(test)]
mod connection_upgrade_tests;
#[cfg(test)]
mod control_limits_tests;

pub use announce::{AnnouncementError, ContentAnnouncement};
pub use config::Config;
pub use envelope::{Envelope, EnvelopeError, EnvelopeRef};
pub use explain::{BehaviourScore, PeerScore, RefusedCount};
pub use handle::{
    Command, DriverEnds, ExplainError, GossipHandle, Message, Mode, Publication, PublishError,
    channels,
};
pub use health::{TopicFailure, TopicStatus};
pub use instrumented::{GossipEvent, InstrumentedGossipsub};
pub use logs::{Item, LogWriter, Logs, Page, PageLimits, Subscription};
pub use mesh_admission::MeshRefusal;
pub use message_log::{Delivery, Filter, InvalidPosition, Position, Progress, Start};
pub use metrics::GossipMetrics;
use nsn_base::{
    AddressPolicy, BuildError, Closed, GRAYLIST_BELOW, Identity, Multiaddr, OverlayKey, PeerId,
    Protocols, Reputation, RunError, Standing, address, clock, identity, metrics_builder,
};
#[cfg(test)]
use nsn_base::{poll_on_wake, simulated_chain};
pub use outbox::Excess;
pub use params::{ControlLimits, longest_frame};
pub use pull::{PullBehaviour, PullEvent};
pub use task::{Behaviours, Gossip, GossipDeps};
pub use topic::{Channel, Topic, UnknownTopic};
pub use user_prefix::{USER_MARKER, USER_PROOF_LEN, UserPrefix};
pub use validation_queue::ValidatedMessage;
