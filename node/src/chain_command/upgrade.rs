//! `nsn-node chain upgrade`: replaces the runtime of a running chain.
//!
//! Root signs only the hash of the new runtime, which also fits a hardware wallet. Sending the
//! runtime itself needs no key.

use std::{fs, path::PathBuf};

use clap::Args;
use codec::{Decode as _, Encode as _};
use nsn_client::{
    ClientArgs,
    tx::{Chain, Signer},
};
use nsn_runtime::{Hash, RuntimeCall};
use sc_executor::{RuntimeVersion, WasmExecutor};
use serde_json::json;
use sp_core::traits::ReadRuntimeVersion as _;
use sp_io::hashing::{blake2_256, twox_128};

use super::{Error, print_remark};

/// `chain upgrade`.
#[derive(Debug, Args)]
pub struct Upgrade {
    /// The new runtime: the file that scripts/runtime.sh writes.
    file: PathBuf,

    /// Key file of the root account, which authorises the runtime. Leave it out if the runtime is
    /// authorised already.
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,

    /// Only print the call by which root authorises the runtime, in hexadecimal, to sign it with a
    /// wallet. In polkadot.js Apps: Developer, Extrinsics, Decode. Then run the command without this
    /// option.
    #[arg(long, conflicts_with = "key_file")]
    print_call: bool,

    #[command(flatten)]
    node: ClientArgs,
}

impl Upgrade {
    pub(super) async fn run(&self) -> Result<(), Error> {
        let code = fs::read(&self.file)
            .map_err(|source| Error::File { path: self.file.display().to_string(), source })?;
        let version = spec_version(&code)
            .map_err(|reason| Error::Argument(format!("{}: {reason}", self.file.display())))?;
        let hash = Hash::from(blake2_256(&code));
        print_remark(format_args!("runtime {version} with the hash {hash:?}"));
        let authorize = frame_system::Call::authorize_upgrade { code_hash: hash };
        let call = Box::new(RuntimeCall::System(authorize));
        let as_root = RuntimeCall::Sudo(pallet_sudo::Call::sudo { call });
        if self.print_call {
            let call = format!("0x{}", hex::encode(as_root.encode()));
            return self.node.print(json!({ "spec_version": version, "call": call }), &call);
        }

        let chain = Chain::connect(&self.node.rpc_url).await?;
        let current = chain.spec_version();
        if current >= version {
            return Err(Error::Argument(format!(
                "the chain has runtime {current}, and {} is runtime {version}: an upgrade needs a higher spec_version",
                self.file.display()
            )));
        }
        match &self.key_file {
            Some(key) => {
                print_remark("authorising it, which usually takes 10 seconds");
                chain.submit(&Signer::from_file(key)?, as_root, 0).await?;
            }
            None => {
                // The value ends with a flag: whether the version is checked.
                let key = [twox_128(b"System"), twox_128(b"AuthorizedUpgrade")].concat();
                let authorized = chain.read::<(Hash, bool)>(&key).await?;
                if authorized.is_none_or(|(authorized, _)| authorized != hash) {
                    return Err(Error::Argument(
                        "root has not authorised this runtime: use --key-file, or --print-call and a wallet".into(),
                    ));
                }
            }
        }
        print_remark("sending it");
        let apply = frame_system::Call::apply_authorized_upgrade { code };
        let included = chain.submit_unsigned(RuntimeCall::System(apply)).await?;
        let number = included.number;
        let json = json!({
            "spec_version": version, "block": included.block, "number": number, "finalized": included.is_finalized,
        });
        self.node.print(json, format!("runtime {version} replaces {current} after block {number}"))
    }
}

/// The version of a runtime.
fn spec_version(code: &[u8]) -> Result<u32, String> {
    let executor = WasmExecutor::<sp_io::SubstrateHostFunctions>::builder().build();
    // The version is read from the file. Only very old runtimes are executed, without any state.
    let mut state = sp_io::TestExternalities::new_empty();
    let version = executor.read_runtime_version(code, &mut state.ext())?;
    let version =
        RuntimeVersion::decode(&mut version.as_slice()).map_err(|error| error.to_string())?;
    if version.spec_name != nsn_runtime::VERSION.spec_name {
        return Err(format!("a runtime of {}, not of an NSN chain", version.spec_name));
    }
    Ok(version.spec_version)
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
}
