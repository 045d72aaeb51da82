//! Checks of a runtime's file that need no node.

use codec::Decode as _;
use sc_executor::{RuntimeVersion, WasmExecutor};
use sp_core::traits::{
    CallContext, CodeExecutor as _, ReadRuntimeVersion as _, RuntimeCode, WrappedRuntimeCode,
};
use sp_io::{TestExternalities, hashing::blake2_256};

/// Functions without which a node makes or finalises no block, and that work on an empty state.
const FUNCTIONS: [&str; 3] =
    ["Core_version", "AuraApi_slot_duration", "GrandpaApi_grandpa_authorities"];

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
    let executor = crate::service::wasm::strict_executor();
    let fetcher = WrappedRuntimeCode(code.into());
    let runtime =
        RuntimeCode { code_fetcher: &fetcher, heap_pages: None, hash: blake2_256(code).into() };
    let mut state = TestExternalities::new_empty();

    for function in FUNCTIONS {
        let (result, _) =
            executor.call(&mut state.ext(), &runtime, function, &[], CallContext::Offchain);
        result.map_err(|error| error.to_string())?;
    }
    Ok(())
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
