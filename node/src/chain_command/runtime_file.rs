//! Checks of a runtime's file, which run it in this process.

use std::time::{Duration, Instant};

use codec::{Decode, Encode};
use nsn_client::tx::Snapshot;
use nsn_runtime::{AccountId, Hash, Header, Nonce};
use sc_executor::{RuntimeVersion, WasmExecutor, error::Error};
use sp_consensus_aura::AURA_ENGINE_ID;
use sp_core::{
    storage::{Storage, well_known_keys::is_child_storage_key},
    traits::{
        CallContext, CodeExecutor as _, Externalities as _, ReadRuntimeVersion as _, RuntimeCode,
        WrappedRuntimeCode,
    },
};
use sp_inherents::{CheckInherentsResult, InherentData};
use sp_io::{TestExternalities, hashing::blake2_256};
use sp_runtime::transaction_validity::{TransactionSource, TransactionValidity};
use sp_runtime::{ApplyExtrinsicResult, Digest, DigestItem, OpaqueExtrinsic, traits::Header as _};
use tracing::Level;

/// Functions without which a node makes or finalises no block, and that work on an empty state.
const FUNCTIONS: [&str; 3] =
    ["AuraApi_slot_duration", "AuraApi_authorities", "GrandpaApi_grandpa_authorities"];

/// Version of the metadata that client libraries ask for.
const METADATA_VERSION: u32 = 15;

/// The header and the body of a block.
type Block = (Header, Vec<OpaqueExtrinsic>);

/// A runtime with the host functions of a node, and the state that its calls change.
struct Trial<'a> {
    executor: WasmExecutor,
    code: &'a [u8],
    hash: [u8; 32],
    state: TestExternalities,
}

/// The version of a runtime.
pub(super) fn spec_version(code: &[u8]) -> Result<u32, String> {
    declared_version(code).map(|version| version.spec_version)
}

/// The version that a file declares, which nodes report and clients sign.
fn declared_version(code: &[u8]) -> Result<RuntimeVersion, String> {
    let executor = WasmExecutor::<sp_io::SubstrateHostFunctions>::builder().build();
    // The version is read from the file. Only very old runtimes are executed, without any state.
    let mut state = TestExternalities::new_empty();
    let version = executor.read_runtime_version(code, &mut state.ext())?;
    let version =
        RuntimeVersion::decode(&mut version.as_slice()).map_err(|error| error.to_string())?;
    if version.spec_name != nsn_runtime::VERSION.spec_name {
        return Err(format!("a runtime of {}, not of an NSN chain", version.spec_name));
    }
    Ok(version)
}

/// Compiles a runtime with the host functions of a node, and calls it. It does not run its migrations.
pub(super) fn try_out(code: &[u8]) -> Result<(), String> {
    let mut trial = Trial::new(code);
    FUNCTIONS.iter().try_for_each(|function| trial.call(function, &()))?;

    let declared = declared_version(code)?;
    let own: RuntimeVersion = trial.call("Core_version", &())?;
    let numbers = |it: &RuntimeVersion| (it.spec_version, it.transaction_version);
    if numbers(&declared) != numbers(&own) {
        return Err(format!(
            "the file declares the versions {:?} of the runtime and its transactions, but its code has {:?}, so no signature would be valid",
            numbers(&declared),
            numbers(&own)
        ));
    }
    Ok(())
}

/// Makes the block after a snapshot with a new runtime, which runs its migrations, and imports that block as other nodes
/// would. Then checks that the chain could go on, and take a further upgrade. Returns the time for making the block.
///
/// The runtime's warnings and errors go to standard error, since only they have the text of a panic.
pub(super) fn run_block(code: &[u8], mut snapshot: Snapshot) -> Result<Duration, String> {
    let _ = tracing_log::LogTracer::init();
    let log =
        tracing_subscriber::fmt().without_time().with_ansi(false).with_writer(std::io::stderr);
    let _logging = tracing::subscriber::set_default(log.with_max_level(Level::WARN).finish());

    let mut trial = Trial::new(code);
    let metadata: Vec<u8> = trial.call("Metadata_metadata", &())?;
    let RuntimeVersion { spec_version, transaction_version, .. } = declared_version(code)?;
    let signed = snapshot.add_signer(&metadata, spec_version, transaction_version);
    let (account, transaction) = signed.map_err(|error| error.to_string())?;

    let Snapshot { header: parent, slot, slot_ms, finalized, mut entries, .. } = snapshot;
    let slot = slot.saturating_add(1);
    let digest = Digest { logs: vec![DigestItem::PreRuntime(AURA_ENGINE_ID, slot.encode())] };
    let number = parent.number.saturating_add(1);
    let header = Header::new(number, Default::default(), Default::default(), parent.hash(), digest);
    let mut data = InherentData::new();
    data.replace_data(sp_timestamp::INHERENT_IDENTIFIER, &slot.saturating_mul(slot_ms));
    data.replace_data(pallet_validators::INHERENT_IDENTIFIER, &finalized);

    // `TestExternalities` panics at such keys. The runtime has no child tries.
    entries.retain(|key, _| !is_child_storage_key(key));
    trial.state =
        TestExternalities::new_with_code(code, Storage { top: entries, ..Storage::default() });

    let began = Instant::now();
    let block = trial.without_changes(|trial| trial.build(&header, &data))?;
    let took = began.elapsed();
    trial.import(&block, &data)?;
    trial.check_consensus(slot_ms)?;
    trial.check_transaction(&account, &transaction, block.0.hash()).map(|()| took)
}

impl<'a> Trial<'a> {
    /// Begins with an empty state.
    fn new(code: &'a [u8]) -> Self {
        let state = TestExternalities::new_empty();
        let executor = crate::service::wasm::strict_executor();
        Self { executor, code, hash: blake2_256(code), state }
    }

    fn call<T: Decode>(&mut self, function: &str, arguments: &impl Encode) -> Result<T, String> {
        let fetcher = WrappedRuntimeCode(self.code.into());
        let runtime =
            RuntimeCode { code_fetcher: &fetcher, heap_pages: None, hash: self.hash.into() };
        let context = CallContext::Onchain { import: false };
        let (result, _) = self.executor.call(
            &mut self.state.ext(),
            &runtime,
            function,
            &arguments.encode(),
            context,
        );

        let bytes = result.map_err(|error| match error {
            // Without the backtrace, which has many lines.
            Error::AbortedDueToPanic(it) | Error::AbortedDueToTrap(it) => {
                format!("{function} has aborted: {}", it.message)
            }
            error => error.to_string(),
        })?;
        T::decode(&mut bytes.as_slice())
            .map_err(|error| format!("the result of {function}: {error}"))
    }

    /// Runs `work`, and undoes its changes of the state.
    fn without_changes<T>(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<T, String>,
    ) -> Result<T, String> {
        self.state.ext().storage_start_transaction();
        let result = work(self)?;
        let undone = self.state.ext().storage_rollback_transaction();
        undone.map_err(|()| "it ends a storage transaction that it has not begun")?;
        Ok(result)
    }

    fn import(&mut self, block: &Block, data: &InherentData) -> Result<(), String> {
        let check = |trial: &mut Self| trial.call("BlockBuilder_check_inherents", &(block, data));
        let checked: CheckInherentsResult = self.without_changes(check)?;
        if !checked.ok() {
            return Err("other nodes would refuse its inherents".into());
        }
        self.call("Core_execute_block", block)
    }

    /// Checks what nodes need for the next block and for finality. They keep the slot length of their start.
    fn check_consensus(&mut self, slot_ms: u64) -> Result<(), String> {
        let authors: Vec<[u8; 32]> = self.call("AuraApi_authorities", &())?;
        let voters: Vec<([u8; 32], u64)> = self.call("GrandpaApi_grandpa_authorities", &())?;
        self.call::<u64>("GrandpaApi_current_set_id", &())?;
        if authors.is_empty() || voters.is_empty() {
            return Err("it has no validators afterwards".into());
        }

        match self.call::<u64>("AuraApi_slot_duration", &())? {
            new if new == slot_ms => Ok(()),
            new => Err(format!("it changes the block time from {slot_ms} to {new} ms")),
        }
    }

    /// Checks that commands and wallets could still get a call of `account` into a block after `parent`.
    fn check_transaction(
        &mut self,
        account: &AccountId,
        transaction: &[u8],
        parent: Hash,
    ) -> Result<(), String> {
        let len = u32::try_from(transaction.len()).unwrap_or(u32::MAX);
        let transaction =
            OpaqueExtrinsic::decode(&mut &*transaction).map_err(|it| it.to_string())?;
        self.call::<()>("Metadata_metadata_at_version", &METADATA_VERSION)?;
        self.call::<Nonce>("AccountNonceApi_account_nonce", account)?;
        self.call::<()>("TransactionPaymentApi_query_info", &(&transaction, len))?;

        let arguments = (TransactionSource::External, &transaction, parent);
        let validity: TransactionValidity =
            self.call("TaggedTransactionQueue_validate_transaction", &arguments)?;
        validity
            .map(drop)
            .map_err(|error| format!("it refuses a signed call afterwards: {error:?}"))
    }

    /// Makes a block that has only inherents.
    fn build(&mut self, header: &Header, data: &InherentData) -> Result<Block, String> {
        self.call::<()>("Core_initialize_block", header)?;
        let inherents: Vec<OpaqueExtrinsic> =
            self.call("BlockBuilder_inherent_extrinsics", data)?;
        for inherent in &inherents {
            let applied: ApplyExtrinsicResult =
                self.call("BlockBuilder_apply_extrinsic", inherent)?;
            if !matches!(applied, Ok(Ok(()))) {
                return Err(format!("an inherent fails with {applied:?}"));
            }
        }
        Ok((self.call("BlockBuilder_finalize_block", &())?, inherents))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_nsn_runtimes_have_a_version() {
        let runtime = nsn_runtime::WASM_BINARY.unwrap();
        assert_eq!(spec_version(runtime), Ok(nsn_runtime::VERSION.spec_version));
        assert!(spec_version(b"no wasm").is_err());
        assert!(spec_version(b"\0asm\x01\0\0\0").is_err());
    }

    #[test]
    fn own_runtime_runs_and_an_empty_module_does_not() {
        assert_eq!(try_out(nsn_runtime::WASM_BINARY.unwrap()), Ok(()));
        assert!(try_out(b"\0asm\x01\0\0\0").is_err());
    }
}
