//! `nsn-node chain upgrade`: replaces the runtime of a running chain.
//!
//! Root signs only the hash of the new runtime, which also fits a hardware wallet. Sending the
//! runtime itself needs no key.

use std::{fs, path::PathBuf};

use clap::Args;
use codec::Encode as _;
use nsn_client::{
    ClientArgs,
    root::{Root, sudo},
    tx::{Chain, Signer},
};
use nsn_runtime::{Hash, RuntimeCall};
use serde_json::json;
use sp_io::hashing::{blake2_256, twox_128};

use super::{Error, print_remark, runtime_file};

/// `chain upgrade`.
#[derive(Debug, Args)]
pub struct Upgrade {
    /// The new runtime: the file that scripts/runtime.sh writes.
    file: PathBuf,

    /// Key file of root or of one of its members, which authorises the runtime. Leave it out if the runtime is
    /// authorised already.
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,

    /// Only print the call by which root authorises the runtime, in hexadecimal, to sign it with a
    /// wallet. In polkadot.js Apps: Developer, Extrinsics, Decode. Then run the command without this
    /// option.
    #[arg(long, conflicts_with = "key_file")]
    print_call: bool,

    /// Go on even if this program cannot run the runtime. If the validators cannot either, the chain
    /// stops.
    #[arg(long)]
    force: bool,

    #[command(flatten)]
    node: ClientArgs,
}

impl Upgrade {
    pub(super) async fn run(&self) -> Result<(), Error> {
        let code = fs::read(&self.file)
            .map_err(|source| Error::File { path: self.file.display().to_string(), source })?;
        let version = runtime_file::spec_version(&code)
            .map_err(|reason| Error::Argument(format!("{}: {reason}", self.file.display())))?;
        let hash = Hash::from(blake2_256(&code));
        print_remark(format_args!("runtime {version} with the hash {hash:?}"));
        let as_root = sudo(frame_system::Call::authorize_upgrade { code_hash: hash });
        if self.print_call {
            self.try_out(&code)?;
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
        chain.require_nsn()?;
        self.try_out(&code)?;
        if let Some(older) = chain.older_program().await {
            print_remark(format_args!(
                "warning: the node runs nsn-node {older}, which is older than this command and may be unable to run the runtime: upgrade all programs first"
            ));
        }

        if !is_authorized(&chain, hash).await? {
            self.authorize(&chain, as_root).await?;
        }
        print_remark("sending it");
        let apply = frame_system::Call::apply_authorized_upgrade { code };
        let included = chain.submit_unsigned(RuntimeCall::System(apply)).await?;
        let number = included.number;
        if !self.force && !chain.grows_beyond(number).await {
            return Err(Error::Argument(format!(
                "block {number} has installed runtime {version}, but no block has followed: see the node's log, and docs/rescue.md"
            )));
        }

        let json = json!({
            "spec_version": version, "block": included.block, "number": number, "finalized": included.is_finalized,
        });
        self.node.print(json, format!("runtime {version} replaces {current} after block {number}"))
    }

    fn try_out(&self, code: &[u8]) -> Result<(), Error> {
        if self.force {
            return Ok(());
        }

        runtime_file::try_out(code).map_err(|reason| {
            Error::Argument(format!(
                "this program cannot run {}, which would stop the chain: {reason}. Build the file with scripts/runtime.sh, and use the nsn-node of the same commit; --force goes on anyway",
                self.file.display()
            ))
        })
    }

    async fn authorize(&self, chain: &Chain, call: RuntimeCall) -> Result<(), Error> {
        let key_file = self.key_file.as_ref().ok_or_else(|| {
            Error::Argument("root has not authorised this runtime: use --key-file, or --print-call and a wallet".into())
        })?;

        print_remark("authorising it, which usually takes 10 seconds");
        let root = Root::read(chain, self.node.json).await?;
        let authorized = root.submit(&Signer::from_file(key_file)?, call).await;
        authorized.map(drop).map_err(|error| {
            error.with_next_step("they approve by running this command with the same file")
        })
    }
}

async fn is_authorized(chain: &Chain, hash: Hash) -> Result<bool, Error> {
    // The value ends with a flag: whether the version is checked.
    let key = [twox_128(b"System"), twox_128(b"AuthorizedUpgrade")].concat();
    let authorized = chain.read::<(Hash, bool)>(&key).await?;
    Ok(authorized.is_some_and(|(authorized, _)| authorized == hash))
}
