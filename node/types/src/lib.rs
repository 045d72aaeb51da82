//! The types of blocks and accounts, and the error codes of JSON-RPC. It names no runtime.
//!
//! The types are those of the SDK's templates. They are fixed, so that no service needs a type parameter.

mod account;

use sp_runtime::{OpaqueExtrinsic, generic, traits::BlakeTwo256};

pub use account::parse_account;

/// An account id: the public key or its hash, 32 bytes.
pub type AccountId = sp_runtime::AccountId32;
/// A 256-bit hash.
pub type Hash = sp_core::H256;
/// Header of a block.
pub type Header = generic::Header<u32, BlakeTwo256>;
/// A block whose transactions are opaque bytes.
pub type Block = generic::Block<Header, OpaqueExtrinsic>;

/// Error codes of the node's own methods, in addition to those of JSON-RPC.
pub mod code {
    /// The service behind the method is disabled, starting or restarting.
    pub const SERVICE_DOWN: i32 = -33_001;
    /// The request failed. The message states the reason and whether to try again.
    pub const FAILED: i32 = -33_002;
    /// An argument is invalid.
    pub const BAD_ARGUMENT: i32 = -33_003;
}
