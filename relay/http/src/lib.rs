//! HTTP front of the shard service: any browser or player can play a content by its address.
//!
//! ```text
//!  browser, player              this crate                                    nsn-relay
//!    │ GET /v1/content/ID       server    accept ─ TLS ─ limits ──────────────▶ gateway
//!    │ Range: bytes=N-          handlers  route ─ range ─ headers                 │
//!    ◀───────────────────────── content   offsets to shards, read ahead ◀─────────┘
//! ```
//!
//! It has no store, cache or limits for shards: each shard is looked up through
//! [`nsn_relay::gateway`], like a request over QUIC. Bytes were verified against the content's id
//! before they leave, so browsers may keep them for good.
//!
//! A relay can still lie to a browser that trusts it. Pages that want proof request
//! `/v1/manifest/ID` and `/v1/shard/ID`, and verify what they get themselves.

mod access_log;
mod cards;
mod catalogue;
mod client;
mod config;
mod content;
mod driver;
mod facts;
mod handlers;
mod library;
mod metrics;
mod network;
mod partners;
mod public_url;
mod response;
mod route;
mod server;
mod tls;

pub use catalogue::{
    Catalogue, ListedContent, ListedRegistration, ListedRelay, Query, Registrations, Start, Version,
};
pub use client::forwarded::TrustedProxies;
pub use config::{Config, DEFAULT_LISTEN};
pub use driver::{Deps, RunError, Status, run};
pub use handlers::json_rpc::PublicRpc;
pub use library::fold;
pub use metrics::Metrics;
pub use network::Network;
pub use nsn_site::{Link, LinkName};
pub use partners::{MAX_PARTNERS, PartnerLinkError, PartnerLinks, Partners};
pub use public_url::PublicUrl;
pub use server::listener::https_port_cure;
pub use tls::acme;
