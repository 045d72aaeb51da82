//! Serves films: the shard service, its HTTP front, and the record by which other nodes find both.

pub(crate) mod http;
mod https_ports;
pub(crate) mod listen;
pub(crate) mod public_rpc;
pub(crate) mod relay;
pub(crate) mod service_record;
pub(crate) mod substreams;
