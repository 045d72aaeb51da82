//! The smallest runtime that can carry the video network: AURA, GRANDPA, sessions, balances and fees.
//!
//! `video.rs` configures the three pallets of the video network, and the end of `apis.rs` has their APIs. The
//! validators are fixed, there is no root, and the other pallets have the SDK's defaults for tests.
//! `hasher.rs` is an off-chain worker that uses the overlay; the video network does not need it.

#![cfg_attr(not(feature = "std"), no_std)]
#![allow(missing_docs, reason = "the list of pallets generates undocumented types")]

extern crate alloc;

#[cfg(feature = "std")]
include!(concat!(env!("OUT_DIR"), "/wasm_binary.rs"));

mod apis;
mod configs;
pub mod hasher;
mod video;

use alloc::{borrow::Cow, vec::Vec};

use sp_runtime::{MultiAddress, MultiSignature, generic, impl_opaque_keys, traits::BlakeTwo256};
use sp_version::RuntimeVersion;

#[cfg(feature = "std")]
pub use apis::RuntimeApi;

pub type AccountId = sp_runtime::AccountId32;
pub type Balance = u128;
pub type Header = generic::Header<u32, BlakeTwo256>;
pub type Block = generic::Block<Header, UncheckedExtrinsic>;
pub type OpaqueBlock = generic::Block<Header, sp_runtime::OpaqueExtrinsic>;

/// Decimal places of the token.
pub const DECIMALS: u32 = 12;

/// One token.
pub const UNIT: Balance = 10_u128.pow(DECIMALS);

const BLOCK_TIME_MS: u32 = 2_000;
const MAX_VALIDATORS: u32 = 32;

/// Lengths of a day and of a session, in blocks.
const DAY: u32 = 86_400_000 / BLOCK_TIME_MS;
const SESSION: u32 = 20;

#[sp_version::runtime_version]
pub const VERSION: RuntimeVersion = RuntimeVersion {
    spec_name: Cow::Borrowed("example"),
    impl_name: Cow::Borrowed("example"),
    authoring_version: 1,
    spec_version: 1,
    impl_version: 1,
    apis: apis::VERSIONS,
    transaction_version: 1,
    system_version: 1,
};

impl_opaque_keys! {
    pub struct SessionKeys {
        pub aura: Aura,
        pub grandpa: Grandpa,
        /// Signs audit reports. Zombienet fills in a key of this name.
        pub im_online: Audits,
    }
}

pub type TxExtension = (
    // Audit reports need it, since they have no account.
    frame_system::AuthorizeCall<Runtime>,
    frame_system::CheckGenesis<Runtime>,
    frame_system::CheckSpecVersion<Runtime>,
    frame_system::CheckNonce<Runtime>,
    frame_system::CheckEra<Runtime>,
    frame_system::CheckWeight<Runtime>,
    pallet_transaction_payment::ChargeTransactionPayment<Runtime>,
);

pub type UncheckedExtrinsic = generic::UncheckedExtrinsic<
    MultiAddress<AccountId, ()>,
    RuntimeCall,
    MultiSignature,
    TxExtension,
>;

type Executive = frame_executive::Executive<
    Runtime,
    Block,
    frame_system::ChainContext<Runtime>,
    Runtime,
    AllPalletsWithSystem,
>;

// `Session` precedes `Audits`, since a session must start before a window opens in it.
#[frame_support::runtime]
mod runtime {
    #[runtime::runtime]
    #[runtime::derive(
        RuntimeCall,
        RuntimeEvent,
        RuntimeError,
        RuntimeOrigin,
        RuntimeFreezeReason,
        RuntimeHoldReason,
        RuntimeTask,
        RuntimeViewFunction
    )]
    pub struct Runtime;

    #[runtime::pallet_index(0)]
    pub type System = frame_system;

    #[runtime::pallet_index(3)]
    pub type Timestamp = pallet_timestamp;

    #[runtime::pallet_index(10)]
    pub type Balances = pallet_balances;

    #[runtime::pallet_index(11)]
    pub type TransactionPayment = pallet_transaction_payment;

    #[runtime::pallet_index(20)]
    pub type Aura = pallet_aura;

    #[runtime::pallet_index(21)]
    pub type Grandpa = pallet_grandpa;

    #[runtime::pallet_index(22)]
    pub type Session = pallet_session;

    #[runtime::pallet_index(50)]
    pub type Reputation = pallet_reputation;

    #[runtime::pallet_index(51)]
    pub type Audits = pallet_audits;

    #[runtime::pallet_index(52)]
    pub type Catalogue = pallet_catalogue;

    #[runtime::pallet_index(60)]
    pub type Hasher = hasher;
}
