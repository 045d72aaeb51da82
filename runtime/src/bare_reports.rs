//! Executes a bare audit report as the general transaction that it stands for.
//!
//! Sidecar, Subsquid and the Python client cannot decode general transactions, so validators send their
//! reports bare. Such a report gets the usual extensions when it is checked. So both forms have the same
//! checks and weight, and the pallet still needs the authorised origin.
//!
//! The SDK lets a runtime change that check only through a type of its own. [`Extrinsic`] has the encoding
//! and the metadata of [`UncheckedExtrinsic`], which the runtime's APIs and the node use.

use alloc::vec::Vec;

use codec::{Decode, DecodeWithMemTracking, Encode};
use frame_support::traits::{InherentBuilder, SignedTransactionBuilder};
use scale_info::TypeInfo;
use sp_runtime::{
    OpaqueExtrinsic,
    generic::{self, ExtrinsicFormat, LazyBlock},
    traits::{
        Checkable, ExtensionVariant, ExtrinsicCall, ExtrinsicLike, ExtrinsicMetadata, LazyExtrinsic,
    },
    transaction_validity::TransactionValidityError,
};

use crate::{
    Address, Header, Runtime, RuntimeCall, Signature, TxExtension, UncheckedExtrinsic,
    authorized_extension,
};

type Context = frame_system::ChainContext<Runtime>;
type Checked = <UncheckedExtrinsic as Checkable<Context>>::Checked;

/// A block as the executive sees it.
pub(crate) type ExecutedBlock = generic::Block<Header, Extrinsic>;

/// An extrinsic as the executive sees it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, DecodeWithMemTracking, serde::Serialize)]
pub struct Extrinsic(pub(crate) UncheckedExtrinsic);

/// Converts a block for the executive, without decoding its extrinsics.
pub(crate) fn for_execution(
    block: LazyBlock<Header, UncheckedExtrinsic>,
) -> LazyBlock<Header, Extrinsic> {
    let mut converted = LazyBlock::new(block.header, Vec::new());
    converted.extrinsics = block.extrinsics;
    converted
}

fn add_extensions(mut checked: Checked) -> Checked {
    let is_report =
        matches!(checked.function, RuntimeCall::Audits(pallet_audits::Call::report { .. }));
    if is_report && matches!(checked.format, ExtrinsicFormat::Bare) {
        checked.format = ExtrinsicFormat::General(ExtensionVariant::V0(authorized_extension()));
    }
    checked
}

impl Checkable<Context> for Extrinsic {
    type Checked = Checked;

    fn check(self, context: &Context) -> Result<Checked, TransactionValidityError> {
        self.0.check(context).map(add_extensions)
    }

    #[cfg(feature = "try-runtime")]
    fn unchecked_into_checked_i_know_what_i_am_doing(
        self,
        context: &Context,
    ) -> Result<Checked, TransactionValidityError> {
        self.0.unchecked_into_checked_i_know_what_i_am_doing(context).map(add_extensions)
    }
}

impl ExtrinsicLike for Extrinsic {
    fn is_bare(&self) -> bool {
        self.0.is_bare()
    }
}

impl LazyExtrinsic for Extrinsic {
    fn decode_unprefixed(data: &[u8]) -> Result<Self, codec::Error> {
        UncheckedExtrinsic::decode_unprefixed(data).map(Self)
    }
}

impl From<Extrinsic> for OpaqueExtrinsic {
    fn from(extrinsic: Extrinsic) -> Self {
        extrinsic.0.into()
    }
}

impl ExtrinsicCall for Extrinsic {
    type Call = RuntimeCall;

    fn call(&self) -> &RuntimeCall {
        &self.0.function
    }

    fn into_call(self) -> RuntimeCall {
        self.0.function
    }
}

impl InherentBuilder for Extrinsic {
    fn new_inherent(call: RuntimeCall) -> Self {
        // Sidecar decodes no extrinsic of version 5, not even a bare one.
        Self(UncheckedExtrinsic::new_bare_legacy(call))
    }
}

impl SignedTransactionBuilder for Extrinsic {
    type Address = Address;
    type Extension = TxExtension;
    type Signature = Signature;

    fn new_signed_transaction(
        call: RuntimeCall,
        signer: Address,
        signature: Signature,
        extension: TxExtension,
    ) -> Self {
        Self(UncheckedExtrinsic::new_signed(call, signer, signature, extension))
    }
}

impl ExtrinsicMetadata for Extrinsic {
    type TransactionExtensionPipelines =
        <UncheckedExtrinsic as ExtrinsicMetadata>::TransactionExtensionPipelines;

    const VERSIONS: &'static [u8] = UncheckedExtrinsic::VERSIONS;
}

impl TypeInfo for Extrinsic {
    type Identity = <UncheckedExtrinsic as TypeInfo>::Identity;

    fn type_info() -> scale_info::Type {
        UncheckedExtrinsic::type_info()
    }
}
