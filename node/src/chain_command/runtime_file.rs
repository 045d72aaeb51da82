//! Checks of a runtime's file, which run it in this process.

use std::time::{Duration, Instant};

use codec::{Decode, Encode};
use nsn_client::tx::Snapshot;
use nsn_runtime::Header;
use sc_executor::{RuntimeVersion, WasmExecutor, error::Error};
use sp_consensus_aura::AURA_ENGINE_ID;
use sp_core::{
    storage::{Storage, well_known_keys::is_child_storage_key},
    traits::{
        CallContext, CodeExecutor as _, Externalities as _, ReadRuntimeVersion as _, RuntimeCode,
        WrappedRuntimeCode,
    },
};
use sp_inherents::InherentData;
use sp_io::{TestExternalities, hashing::blake2_256};
use sp_runtime::{ApplyExtrinsicResult, Digest, DigestItem, OpaqueExtrinsic, traits::Header as _};
use tracing::Level;

/// Functions without which a node makes or finalises no block, and that work on an empty state.
const FUNCTIONS: [&str; 3] =
    ["Core_version", "AuraApi_slot_duration", "GrandpaApi_grandpa_authorities"];

/// A runtime with the host functions of a node, and the state that its calls change.
struct Trial<'a> {
    executor: WasmExecutor,
    code: &'a [u8],
    hash: [u8; 32],
    state: TestExternalities,
}

/// The version of a runtime.
pub(super) fn spec_version(code: &[u8]) -> Result<u32, String> {
    let executor = WasmExecutor::<sp_io::SubstrateHostFunctions>::builder().build();
    // The version is read from the file. Only very old runtimes are executed, without any state.
    let mut state = TestExternalities::new_empty();
    let version = executor.read_runtime_version(code, &mut state.ext())?;
    let version =
        RuntimeVersion::decode(&mut version.as_slice()).map_err(|error| error.to_string())?;
    if version.spec_name != nsn_runtime::VERSION.spec_name {
        return Err(format!("a runtime of {}, not of an NSN chain", version.spec_name));
    }
    Ok(version.spec_version)
}

/// Compiles a runtime with the host functions of a node, and calls it. It does not run its migrations.
pub(super) fn try_out(code: &[u8]) -> Result<(), String> {
    Trial::new(code, TestExternalities::new_empty()).call_functions()
}

/// Makes the block after a snapshot with a new runtime, which runs its migrations, and then imports that block as
/// other nodes would. Returns the time for making it.
///
/// The runtime's warnings and errors go to standard error, since only they have the text of a panic.
pub(super) fn run_block(code: &[u8], snapshot: Snapshot) -> Result<Duration, String> {
    let _ = tracing_log::LogTracer::init();
    let log =
        tracing_subscriber::fmt().without_time().with_ansi(false).with_writer(std::io::stderr);
    let _logging = tracing::subscriber::set_default(log.with_max_level(Level::WARN).finish());

    let Snapshot { header: parent, slot, slot_ms, finalized, mut entries } = snapshot;
    let slot = slot.saturating_add(1);
    let digest = Digest { logs: vec![DigestItem::PreRuntime(AURA_ENGINE_ID, slot.encode())] };
    let number = parent.number.saturating_add(1);
    let header = Header::new(number, Default::default(), Default::default(), parent.hash(), digest);
    let mut data = InherentData::new();
    data.replace_data(sp_timestamp::INHERENT_IDENTIFIER, &slot.saturating_mul(slot_ms));
    data.replace_data(pallet_validators::INHERENT_IDENTIFIER, &finalized);

    // `TestExternalities` panics at such keys. The runtime has no child tries.
    entries.retain(|key, _| !is_child_storage_key(key));
    let storage = Storage { top: entries, ..Storage::default() };
    let mut trial = Trial::new(code, TestExternalities::new_with_code(code, storage));
    // Compiles the runtime, which a node does only once.
    trial.call::<RuntimeVersion>("Core_version", &())?;

    let began = Instant::now();
    trial.state.ext().storage_start_transaction();
    let block = trial.build(&header, &data)?;
    let took = began.elapsed();

    let undone = trial.state.ext().storage_rollback_transaction();
    undone.map_err(|()| "it ends a storage transaction that it has not begun")?;
    trial.call::<()>("Core_execute_block", &block)?;
    trial.call_functions().map(|()| took)
}

impl<'a> Trial<'a> {
    fn new(code: &'a [u8], state: TestExternalities) -> Self {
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

    fn call_functions(&mut self) -> Result<(), String> {
        FUNCTIONS.iter().try_for_each(|function| self.call(function, &()))
    }

    /// Makes a block that has only inherents. Returns its header and body.
    fn build(
        &mut self,
        header: &Header,
        data: &InherentData,
    ) -> Result<(Header, Vec<OpaqueExtrinsic>), String> {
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
