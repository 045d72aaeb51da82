//! Root, and accounts with several holders or delegates.
//!
//! Root is the sudo key. It can be any account, also a multisig: `sudo.setKey(MULTISIG)`. Its
//! members then call `multisig.asMulti` with `sudo.sudo(CALL)`.

use codec::{Decode, DecodeWithMemTracking, Encode, MaxEncodedLen};
use frame_support::traits::{ConstU32, ConstU128, InstanceFilter};
use scale_info::TypeInfo;
use sp_runtime::traits::BlakeTwo256;

use crate::{Balance, Balances, OriginCaller, Runtime, RuntimeCall, RuntimeEvent, System, UNIT};

/// Deposit for `items` entries in the state with `bytes` in total. Session keys, with four entries
/// and 600 bytes, cost one unit.
pub(crate) const fn deposit(items: Balance, bytes: Balance) -> Balance {
    items * (UNIT / 10) + bytes * (UNIT / 1_000)
}

impl pallet_sudo::Config for Runtime {
    type RuntimeCall = RuntimeCall;
    type RuntimeEvent = RuntimeEvent;
    type WeightInfo = pallet_sudo::weights::SubstrateWeight<Runtime>;
}

impl pallet_utility::Config for Runtime {
    type PalletsOrigin = OriginCaller;
    type RuntimeCall = RuntimeCall;
    type RuntimeEvent = RuntimeEvent;
    type WeightInfo = pallet_utility::weights::SubstrateWeight<Runtime>;
}

impl pallet_multisig::Config for Runtime {
    type BlockNumberProvider = System;
    type Currency = Balances;
    type DepositBase = ConstU128<{ deposit(1, 88) }>;
    type DepositFactor = ConstU128<{ deposit(0, 32) }>;
    type MaxSignatories = ConstU32<100>;
    type RuntimeCall = RuntimeCall;
    type RuntimeEvent = RuntimeEvent;
    type WeightInfo = pallet_multisig::weights::SubstrateWeight<Runtime>;
}

impl pallet_proxy::Config for Runtime {
    type AnnouncementDepositBase = ConstU128<{ deposit(1, 16) }>;
    type AnnouncementDepositFactor = ConstU128<{ deposit(0, 68) }>;
    type BlockNumberProvider = System;
    type CallHasher = BlakeTwo256;
    type Currency = Balances;
    type MaxPending = ConstU32<32>;
    type MaxProxies = ConstU32<32>;
    type ProxyDepositBase = ConstU128<{ deposit(1, 8) }>;
    type ProxyDepositFactor = ConstU128<{ deposit(0, 33) }>;
    type ProxyType = ProxyType;
    type RuntimeCall = RuntimeCall;
    type RuntimeEvent = RuntimeEvent;
    type WeightInfo = pallet_proxy::weights::SubstrateWeight<Runtime>;
}

/// Calls that a proxy may make for an account.
#[derive(
    Clone,
    Copy,
    Debug,
    Decode,
    DecodeWithMemTracking,
    Default,
    Encode,
    Eq,
    MaxEncodedLen,
    Ord,
    PartialEq,
    PartialOrd,
    TypeInfo,
)]
pub enum ProxyType {
    /// All calls.
    #[default]
    Any,
    /// Calls for the operation of a node: session keys, overlay keys, taking a seat that root has
    /// approved, the return of a suspended validator, and the end and the rent of a storage node. For
    /// the key on the node's machine, while that of the account stays offline. It can neither register
    /// a storage node nor renew a content, since that can take all of the account's money.
    Operator,
    /// Only `sudo.sudo(reputation.recordLimited(..))`, so it is of use only as a proxy of root. For an
    /// application that judges the work of nodes.
    Referee,
}

impl InstanceFilter<RuntimeCall> for ProxyType {
    fn filter(&self, call: &RuntimeCall) -> bool {
        match self {
            Self::Any => true,
            Self::Operator => matches!(
                call,
                RuntimeCall::Session(_)
                    | RuntimeCall::Reputation(_)
                    | RuntimeCall::Validators(pallet_validators::Call::join {} | pallet_validators::Call::rejoin {})
                    | RuntimeCall::Catalogue(
                        pallet_catalogue::Call::retire_node { .. }
                            | pallet_catalogue::Call::claim_rent { .. }
                    )
                    // The calls of a batch are filtered too.
                    | RuntimeCall::Utility(_)
            ),
            // sudo dispatches without any filter, so this one must check the inner call.
            Self::Referee => matches!(
                call,
                RuntimeCall::Sudo(pallet_sudo::Call::sudo { call }) if matches!(
                    **call,
                    RuntimeCall::Reputation(pallet_reputation::Call::record_limited { .. })
                )
            ),
        }
    }

    fn is_superset(&self, other: &Self) -> bool {
        self == other || *self == Self::Any
    }
}
