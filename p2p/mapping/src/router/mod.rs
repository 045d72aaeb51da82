//! Port mappings on the router by UPnP IGD, PCP and NAT-PMP, which run in parallel.
//!
//! A mapping reported by the router is only a candidate; the overlay advertises it after a
//! successful dial-back. [`leases`] decides when to request which mapping, [`worker`] is the task
//! that sends the requests, [`monitor`] notices restarts of the router, and [`discover`] queries
//! the router without creating a mapping.

mod discover;
mod gateway;
mod http;
mod leases;
mod monitor;
mod pcp;
mod pinhole;
#[cfg(test)]
mod tests;
mod upnp;
mod upnp_description;
mod upnp_service;
mod view;
mod worker;

pub use self::{
    discover::RouterView,
    leases::{MappingProtocol, Port, Transport},
    view::{MappingAskView, MappingView},
};
pub(crate) use self::{
    discover::discover_routers,
    leases::{ActiveMapping, MappingError, MappingState},
    worker::{MappingCommand, Worker},
};
