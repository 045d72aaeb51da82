//! The NSN overlay: a libp2p network for gossip, directory and shard streams, separate from the
//! chain's block network.
//!
//! Five domains share one swarm. Each has its own handle:
//!
//! - **gossip** ([`GossipHandle`]): six topics over two gossipsub behaviours, `control` and `bulk`,
//!   because gossipsub sets flood publishing, message size and queue length for a whole behaviour.
//!   Every message is a signed [`gossip::Envelope`]. Peer scores include the reputation on the
//!   chain.
//! - **dht** ([`DhtHandle`]): a Kademlia directory that maps keys to providers. libp2p implements
//!   the routing table and the server; lookups, the record store and reproviding are implemented
//!   here.
//! - **peers** ([`PeersHandle`]): connections, the peer book, bans, and signed service records with
//!   the addresses of a peer's shard service. [`connections`] decides which connections are
//!   accepted, before the handshake where the address suffices.
//! - **nat** ([`NatHandle`]): finds the external addresses of this node by dial-backs, STUN, port
//!   mapping and observed addresses, and connects to peers directly, by hole punching or through
//!   circuit relays; see [`nat`].
//! - **shards** ([`ShardsHandle`]): streams to the shard services of nodes whose own shard port is
//!   unreachable.
//!
//! ```text
//!   caller ── GossipHandle ──┐ bounded                     ┌── gossip::Gossip
//!   caller ── DhtHandle ─────┼ channels ── Driver ── swarm ┼── dht::Dht
//!   caller ── PeersHandle ───┤ (one task)                  ├── peers::Peers
//!   caller ── NatHandle ─────┤                             ├── nat::Nat
//!   caller ── ShardsHandle ──┘                             ├── shards::Behaviour
//!                                                          └── bootstrap::Bootstrap
//! ```
//!
//! [`build`] creates the handles and the [`Driver`] without I/O. The driver is one task: it takes
//! the next event or command, passes it to the domain that owns the state, and applies the results.
//! Decisions are made by synchronous code that gets `now` as an argument and uses no clock, socket
//! or randomness: [`gossip::score`], [`gossip::validate`], [`gossip::fault_ledger`],
//! [`dht::Store`], [`peers::ServiceRecord`], [`bootstrap`] and the directory's lookups.
//!
//! # Bounds
//!
//! Command channels hold [`Config::command_queue`] commands and refuse more. The directory's
//! channel holds as many as callers may wait for lookups, if that is more. Subscriptions keep the
//! newest messages and count those they drop. Every table documents its bound, and its worst case
//! in bytes, at its setting.
//!
//! # Separation of chains
//!
//! Protocol names contain the first eight hex digits of the genesis hash ([`Protocols`]). A peer of
//! another chain is disconnected as soon as it identifies itself.

mod behaviour;
mod block_addrs;
pub mod bootstrap;
mod builder;
mod config;
mod deps;
mod driver;
mod duplicate_key;
mod metrics;
mod overlay;
mod own_names;
pub mod peers;
pub mod shards;
pub mod testnet;
mod transport;

pub use block_addrs::BlockAddrs;
pub use builder::{build, build_with_logs};
pub use config::Config;
pub use deps::Deps;
pub use driver::{Driver, PeersHandle};
pub use metrics::Metrics;
pub use nsn_base::{
    AddressPolicy, BuildError, Closed, GRAYLIST_BELOW, Identity, Multiaddr, OverlayKey, PeerId,
    Protocols, Reputation, RunError, Standing, identity,
};
use nsn_base::{
    address, clock, dial_error, json_file, metrics_builder, poll_on_wake, setting_checks,
};
pub use nsn_gate as connections;
pub use nsn_gossip as gossip;
pub use nsn_gossip::GossipHandle;
pub use nsn_kad as dht;
pub use nsn_kad::DhtHandle;
pub use nsn_nat as nat;
pub use nsn_nat::NatHandle;
pub use overlay::Overlay;
pub use shards::ShardsHandle;
pub use transport::IdleTimeouts;
