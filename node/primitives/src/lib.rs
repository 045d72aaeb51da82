//! What the services of the video network, their commands and a chain agree on. It names no runtime.
//!
//! The types of blocks and accounts are those of the SDK's templates. They are fixed, so that no service needs
//! a type parameter.

mod account;
pub mod api;
pub mod inbox;
pub mod limits;
pub mod site;
mod size;

use sp_runtime::{OpaqueExtrinsic, generic, traits::BlakeTwo256};

pub use account::parse_account;
pub use pallet_catalogue_runtime_api as catalogue;
pub use size::parse_size;

/// An account id: the public key or its hash, 32 bytes.
pub type AccountId = sp_runtime::AccountId32;
/// A 256-bit hash.
pub type Hash = sp_core::H256;
/// Header of a block.
pub type Header = generic::Header<u32, BlakeTwo256>;
/// A block whose transactions are opaque bytes.
pub type Block = generic::Block<Header, OpaqueExtrinsic>;
