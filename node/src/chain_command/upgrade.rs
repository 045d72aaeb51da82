//! `nsn-node chain upgrade`: replaces the runtime of a running chain.
//!
//! Root signs only the hash of the new runtime, which also fits a hardware wallet. Sending the
//! runtime itself needs no key.

use std::{fs, path::PathBuf, time::Duration};

use clap::Args;
use codec::Encode as _;
use nsn_client::{
    ClientArgs,
    root::{Root, rights::Authorization, sudo},
    tx::{Chain, Signer},
};
use nsn_runtime::{Hash, RuntimeCall};
use serde_json::json;
use sp_io::hashing::blake2_256;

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

    /// Do not try the runtime first. If the validators cannot run it, or a migration fails, the chain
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

        let signer = self.key_file.as_deref().map(Signer::from_file).transpose()?;
        let chain = Chain::connect_to_change(&self.node.rpc_url, signer.as_ref()).await?;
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

        self.rehearse(&chain, &code).await?;

        let decoy = application(vec![0; code.len()]);
        if Authorization::read(&chain).await?.is_some_and(|it| it.hash == hash) {
            chain.require_current()?;
            chain.check_length(&decoy).await?;
        } else {
            self.authorize(&chain, signer.as_ref(), as_root, &decoy).await?;
        }

        print_remark("sending it");
        let included = chain.submit_unsigned(application(code)).await.inspect_err(|_| {
            print_remark(format_args!(
                "while `nsn-node root show` lists the runtime, anybody can install it: repeat this command, or run `nsn-node root withdraw {hash:?}`"
            ));
        })?;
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

    /// Runs a block with the runtime on the chain's state, unless the node does not give that.
    async fn rehearse(&self, chain: &Chain, code: &[u8]) -> Result<(), Error> {
        if self.force {
            return Ok(());
        }

        let snapshot = match chain.snapshot().await {
            Err(Error::Refused(reason)) => {
                print_remark(format_args!(
                    "warning: the runtime's migrations are untried, since the node does not give its state: {reason:?}"
                ));
                return Ok(());
            }
            snapshot => snapshot?,
        };
        let number = snapshot.header.number;
        let slot = Duration::from_millis(snapshot.slot_ms);
        print_remark(format_args!("running a block with it on the state of block {number}"));

        let took = runtime_file::run_block(code, snapshot).map_err(|reason| {
            Error::Argument(format!(
                "{} fails on the chain's state, which would stop the chain, so nothing was signed: {reason}. Repair the runtime or its migrations; --force goes on anyway",
                self.file.display()
            ))
        })?;
        print_remark(format_args!("that block works, and took {:.1} s", took.as_secs_f64()));
        if took > slot / 2 {
            print_remark(format_args!(
                "warning: a slot has {:.1} s, so validators may miss theirs while the migrations run",
                slot.as_secs_f64()
            ));
        }
        Ok(())
    }

    /// Signs `call` as root. `decoy` is as long as the call that sends the runtime.
    async fn authorize(
        &self,
        chain: &Chain,
        signer: Option<&Signer>,
        call: RuntimeCall,
        decoy: &RuntimeCall,
    ) -> Result<(), Error> {
        let signer = signer.ok_or_else(|| {
            Error::Argument("root has not authorised this runtime: use --key-file, or --print-call and a wallet".into())
        })?;
        let root = Root::read(chain, self.node.json).await?;
        // A runtime that is authorised but not sent could be installed by anybody, at any time.
        if root.would_execute(signer, &call).await? {
            chain.check_length(decoy).await?;
        }

        print_remark("authorising it, which usually takes 10 seconds");
        root.submit(signer, call).await.map(drop).map_err(|error| {
            error.with_next_step("they approve by running this command with the same file")
        })
    }
}

/// The call that installs an authorised runtime.
fn application(code: Vec<u8>) -> RuntimeCall {
    frame_system::Call::apply_authorized_upgrade { code }.into()
}
