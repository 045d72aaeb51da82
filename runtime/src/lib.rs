//! The state transition function of an NSN chain.
//!
//! The chain is a proof-of-authority chain. [AURA](pallet_aura) selects the block authors,
//! [GRANDPA](pallet_grandpa) finalises blocks, [`pallet_session`] sets the keys of both for each
//! session, and [`pallet_validators`] holds the list of validators. There are balances and fees,
//! and a privileged account ([sudo](pallet_sudo)), which can be a [multisig](pallet_multisig).
//! [`pallet_reputation`] stores the reputation that the video network uses, and [`pallet_audits`]
//! updates it. [`pallet_catalogue`] lists contents and the storage nodes that keep them.
//!
//! | module | content |
//! |---|---|
//! | `lib.rs` | types, time constants, and the list of pallets |
//! | `configs` | configuration of the pallets |
//! | `fees` | price and recipient of transaction fees |
//! | `governance` | root, multisigs and proxies |
//! | `apis` | the runtime APIs |
//! | `bare_reports` | the form of audit reports that standard tools decode |
//! | `genesis` | genesis presets |
//! | `benchmarks` | benchmarks for `scripts/benchmark.sh` |
//! | `offences` | penalties for equivocations |
//!
//! The crate is compiled twice: natively, for its types, and to wasm ([`WASM_BINARY`]), which is
//! what nodes execute.

#![cfg_attr(not(feature = "std"), no_std)]
#![recursion_limit = "256"]
// The macro for the list of pallets generates undocumented types at the root. The crate's own items
// are documented.
#![allow(missing_docs)]

extern crate alloc;

#[cfg(feature = "std")]
#[allow(dead_code, unreachable_pub)]
mod wasm {
    include!(concat!(env!("OUT_DIR"), "/wasm_binary.rs"));
}
/// The runtime as compact wasm; `None` if it was built with `SKIP_WASM_BUILD`.
#[cfg(feature = "std")]
pub use wasm::WASM_BINARY;

mod apis;
mod bare_reports;
#[cfg(feature = "runtime-benchmarks")]
mod benchmarks;
mod configs;
mod fees;
pub mod genesis;
mod governance;
mod offences;
mod weights;

#[cfg(test)]
mod tests;

use alloc::{borrow::Cow, vec::Vec};

use sp_runtime::{
    MultiAddress, MultiSignature, generic, impl_opaque_keys,
    traits::{BlakeTwo256, IdentifyAccount, Verify},
};
use sp_version::RuntimeVersion;

#[cfg(feature = "std")]
pub use apis::RuntimeApi;
pub use governance::ProxyType;
pub use pallet_catalogue_runtime_api as catalogue;
#[cfg(feature = "std")]
pub use pallet_validators::FinalityProvider;

/// A signature of any scheme that accounts support.
pub type Signature = MultiSignature;
/// An account id: the public key or its hash, 32 bytes.
pub type AccountId = <<Signature as Verify>::Signer as IdentifyAccount>::AccountId;
/// An account as given in a transaction.
pub type Address = MultiAddress<AccountId, ()>;
/// An amount of the chain's currency, in its smallest unit; see [`UNIT`].
pub type Balance = u128;
/// Number of transactions sent by an account.
pub type Nonce = u32;
/// A 256-bit hash.
pub type Hash = sp_core::H256;
/// Number of a block.
pub type BlockNumber = u32;
/// Header of a block.
pub type Header = generic::Header<BlockNumber, BlakeTwo256>;
/// A block with decoded transactions.
pub type Block = generic::Block<Header, UncheckedExtrinsic>;

/// The block type of the node. Its transactions are opaque bytes, so the node does not depend on
/// the encoding of calls.
pub mod opaque {
    /// A transaction as bytes.
    pub use sp_runtime::OpaqueExtrinsic as UncheckedExtrinsic;

    /// A block with opaque transactions.
    pub type Block = sp_runtime::generic::Block<super::Header, UncheckedExtrinsic>;
}

/// Symbol of the currency. Like the next two constants, it is part of the metadata hash, which
/// hardware wallets sign. So the chain specification must have the same values.
pub const TOKEN_SYMBOL: &str = "UNIT";
/// Decimal places of an amount in units.
pub const TOKEN_DECIMALS: u8 = 12;
/// Prefix of addresses: the generic one of Substrate.
pub const SS58_PREFIX: u16 = 42;

/// One unit of the currency.
pub const UNIT: Balance = 10u128.pow(TOKEN_DECIMALS as u32);
/// Minimum balance. An account below it is removed.
pub const EXISTENTIAL_DEPOSIT: Balance = UNIT / 1_000;

/// Default block time in milliseconds. Three seconds are enough to send a block around the world
/// and execute it, and keep the time from a report to its effect short. The genesis of a chain can
/// set another one ([`pallet_validators::SlotDuration`]).
pub const SLOT_DURATION_MS: u64 = 3_000;
/// Blocks per minute.
pub const MINUTES: BlockNumber = 20;
/// Blocks per hour.
pub const HOURS: BlockNumber = 60 * MINUTES;
/// Blocks per day at the default block time, and on chains without [`pallet_validators::DayLength`].
pub const DAYS: BlockNumber = 24 * HOURS;
/// Days for which a key stays bound after an unbind request: as long as offences can be proven with sessions
/// of ten minutes. Audits of the key end much sooner.
pub const UNBIND_DAYS: u32 = 7;
/// Default length of a session in blocks, 10 minutes.
pub const SESSION_LENGTH: BlockNumber = 10 * MINUTES;
/// Default length of an audit window in blocks: half a session.
pub const WINDOW_LENGTH: BlockNumber = SESSION_LENGTH / 2;

/// Version of the runtime, for nodes and wallets.
#[sp_version::runtime_version]
pub const VERSION: RuntimeVersion = RuntimeVersion {
    spec_name: Cow::Borrowed("nsn"),
    impl_name: Cow::Borrowed("nsn-node"),
    authoring_version: 1,
    spec_version: 8,
    impl_version: 1,
    apis: apis::VERSIONS,
    transaction_version: 2,
    // smoldot, and with it Chopsticks, refuses higher ones. So the block of an upgrade has the new code
    // with the old state, and the next block runs the migrations.
    system_version: 1,
};

impl_opaque_keys! {
    /// Session keys of a validator. Network tools fill in the fields by name, so the key for audit
    /// reports has a name that they know.
    pub struct SessionKeys {
        /// Authors blocks.
        pub aura: Aura,
        /// Votes on finality.
        pub grandpa: Grandpa,
        /// Signs audit reports: [`pallet_audits::reporter`].
        pub im_online: Audits,
    }
}

/// Transaction extensions, in the order in which they are checked before the call is dispatched.
pub type TxExtension = (
    // First, recognise calls that authorise themselves without a signed origin.
    frame_system::AuthorizeCall<Runtime>,
    frame_system::CheckNonZeroSender<Runtime>,
    frame_system::CheckSpecVersion<Runtime>,
    frame_system::CheckTxVersion<Runtime>,
    frame_system::CheckGenesis<Runtime>,
    frame_system::CheckEra<Runtime>,
    frame_system::CheckNonce<Runtime>,
    frame_system::CheckWeight<Runtime>,
    pallet_transaction_payment::ChargeTransactionPayment<Runtime>,
    frame_metadata_hash_extension::CheckMetadataHash<Runtime>,
    frame_system::WeightReclaim<Runtime>,
);

/// Extensions of a transaction whose call authorises itself. It has no sender, thus no nonce and no
/// tip, and the call determines how long it is valid.
pub fn authorized_extension() -> TxExtension {
    (
        frame_system::AuthorizeCall::new(),
        frame_system::CheckNonZeroSender::new(),
        frame_system::CheckSpecVersion::new(),
        frame_system::CheckTxVersion::new(),
        frame_system::CheckGenesis::new(),
        frame_system::CheckEra::from(generic::Era::Immortal),
        frame_system::CheckNonce::from(0),
        frame_system::CheckWeight::new(),
        pallet_transaction_payment::ChargeTransactionPayment::from(0),
        frame_metadata_hash_extension::CheckMetadataHash::new(false),
        frame_system::WeightReclaim::new(),
    )
}

/// A transaction.
pub type UncheckedExtrinsic =
    generic::UncheckedExtrinsic<Address, RuntimeCall, Signature, TxExtension>;

/// Executes blocks and transactions.
type Executive = frame_executive::Executive<
    Runtime,
    bare_reports::ExecutedBlock,
    frame_system::ChainContext<Runtime>,
    Runtime,
    AllPalletsWithSystem,
>;

// The list of pallets. An index is part of the encoding of calls and events, and must never change.
//
// The order matters in four places. Genesis of `Validators` must precede that of `Session`, which
// reads the list. `Authorship` must look up the author before `Session` can change the validators'
// indices. The timestamp must be set before other pallets read it. And a session must start before
// `Audits` opens a window in it.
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
        RuntimeSlashReason,
        RuntimeLockId,
        RuntimeTask,
        RuntimeViewFunction
    )]
    pub struct Runtime;

    #[runtime::pallet_index(0)]
    pub type System = frame_system;

    #[runtime::pallet_index(1)]
    pub type Timestamp = pallet_timestamp;

    #[runtime::pallet_index(2)]
    pub type Aura = pallet_aura;

    #[runtime::pallet_index(3)]
    pub type Grandpa = pallet_grandpa;

    #[runtime::pallet_index(4)]
    pub type Balances = pallet_balances;

    #[runtime::pallet_index(5)]
    pub type TransactionPayment = pallet_transaction_payment;

    #[runtime::pallet_index(6)]
    pub type Sudo = pallet_sudo;

    #[runtime::pallet_index(7)]
    pub type Authorship = pallet_authorship;

    #[runtime::pallet_index(8)]
    pub type Validators = pallet_validators;

    #[runtime::pallet_index(9)]
    pub type Session = pallet_session;

    #[runtime::pallet_index(10)]
    pub type Historical = pallet_session::historical;

    #[runtime::pallet_index(11)]
    pub type Reputation = pallet_reputation;

    #[runtime::pallet_index(12)]
    pub type Audits = pallet_audits;

    #[runtime::pallet_index(13)]
    pub type Offences = pallet_offences;

    #[runtime::pallet_index(14)]
    pub type Multisig = pallet_multisig;

    #[runtime::pallet_index(15)]
    pub type Proxy = pallet_proxy;

    #[runtime::pallet_index(16)]
    pub type Utility = pallet_utility;

    #[runtime::pallet_index(17)]
    pub type Catalogue = pallet_catalogue;
}
