//! What the video services, their commands and a chain agree on. It names no runtime.

pub mod api;
pub mod inbox;
pub mod limits;
pub mod site;
mod size;

pub use nsn_types::{AccountId, Block, Hash, Header, parse_account};
pub use pallet_catalogue_runtime_api as catalogue;
pub use size::parse_size;
