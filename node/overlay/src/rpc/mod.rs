//! The JSON-RPC methods of the overlay, and the types of their answers.
//!
//! - `node_v1_*`: the node as a whole ([`node`]).
//! - `p2p_v1_*`: the overlay of this node ([`p2p`]).
//!
//! `rpc.discover` describes them. Methods that change something, or return addresses of peers or local paths, are
//! unsafe. The generated traits `*ApiServer` are not for users: they gain methods and parameters in any release.

pub(crate) mod errors;
pub(crate) mod methods;
pub mod node;
pub(crate) mod openrpc;
pub mod p2p;
pub(crate) mod parameters;
mod safety;
