//! Signs calls with an account and submits them to a running node.

mod deposits;
mod format;
mod multisig;
mod newest;
mod nonce_lock;
mod outcome;
mod search;
mod signing;
mod snapshot;
mod submit;

use std::{sync::Once, time::Duration};

use codec::{Decode, Encode};
use jsonrpsee::rpc_params;
use nsn_metadata::Metadata;
use nsn_runtime::{
    AccountId, Balance, BlockNumber, Hash, Nonce, Runtime, RuntimeCall, TOKEN_DECIMALS, VERSION,
};
use serde::Deserialize;
use sp_core::Bytes;
use sp_runtime::{Weight, generic::Era};
use tokio::time::{sleep, timeout};

pub(crate) use multisig::Approval;
pub(crate) use nonce_lock::lock_name;
pub use outcome::CallError;
pub use signing::Signer;
pub use snapshot::Snapshot;

use self::{
    deposits::Deposits,
    format::{Format, Terms, Transaction},
};
use super::{
    Error, print_remark,
    rpc::{ClientArgs, Rpc, is_loopback},
    slots::slot_ms,
};

/// Number of blocks for which a signature is valid: a bit more than 3 minutes.
const LIFETIME: BlockNumber = 64;

/// The signature names a block this far below the best one, so that it stays valid if the newest
/// blocks are replaced. Also if finality stands still, that block is recent.
const CHECKPOINT_DEPTH: BlockNumber = 5;

/// Time within which a chain makes a block, also if its validators first compile a new runtime.
const GROWTH_TIMEOUT: Duration = Duration::from_mins(2);

/// The variable that lets the node's metadata decide how calls are encoded if it is 1, and forbids that if it is 0.
/// Without it, a node at a loopback address may.
const TRUST_VARIABLE: &str = "NSN_TRUST_METADATA";

type AccountInfo = frame_system::AccountInfo<Nonce, <Runtime as frame_system::Config>::AccountData>;

/// A running node, and the terms of its chain for signatures.
pub struct Chain {
    rpc: Rpc,
    name: String,
    genesis: Hash,
    runtime: RuntimeVersion,
    format: Format,
    slot_ms: u64,
    /// Why the node is not current, so that its state may be old and no block would take a transaction.
    halt: Option<String>,
}

/// The part of the chain's runtime version that a signature covers.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct RuntimeVersion {
    spec_name: String,
    spec_version: u32,
    transaction_version: u32,
}

impl RuntimeVersion {
    fn is_nsn(&self) -> bool {
        self.spec_name == VERSION.spec_name
    }
}

/// A call that was executed without an error.
#[derive(Clone, Copy, Debug)]
pub struct Included {
    /// Hash of the block with the call.
    pub block: Hash,
    /// Number of that block.
    pub number: BlockNumber,
    /// Whether the block is finalised. If not, finality stands still or is slow.
    pub is_finalized: bool,
    /// Set if the call has signed that of a multisig, which goes on waiting.
    pub(crate) approval: Option<Approval>,
}

impl Included {
    /// Says so if the block could still be replaced.
    pub(crate) fn remark_unless_finalized(&self) {
        if !self.is_finalized {
            print_remark(format_args!(
                "block {} has the call, but is not finalised yet: run `nsn-node doctor` on the node if that lasts",
                self.number
            ));
        }
    }
}

/// Waits until a node has the newest blocks of its chain, and remarks if it gets no new ones.
///
/// # Errors
/// If the node does not answer, or does not get the blocks.
pub(crate) async fn wait_for_newest(rpc: &Rpc, slot_ms: u64) -> Result<(), Error> {
    remark_halt(newest::wait(rpc, slot_ms).await?.as_ref());
    Ok(())
}

/// The metadata of the runtime at the best block.
async fn metadata(rpc: &Rpc) -> Result<Metadata, Error> {
    let encoded: Bytes = rpc.call("state_getMetadata", rpc_params![]).await?;
    Metadata::decode(&encoded).map_err(|_| CallError::Unreadable("the metadata").into())
}

/// Warns that the node is not current, once for each command.
fn remark_halt(halt: Option<&String>) {
    static WARNING: Once = Once::new();

    if let Some(halt) = halt {
        WARNING.call_once(|| print_remark(format_args!("{halt}, so newer changes may be missing")));
    }
}

impl Chain {
    /// Connects to the node at a JSON-RPC URL, and waits until it has the newest blocks. It warns if the node is
    /// not current. A command that changes something uses [`Self::connect_to_change`].
    ///
    /// # Errors
    /// If the node does not answer or does not get the blocks, or its chain has other transactions than this
    /// program makes.
    pub async fn connect(url: &str) -> Result<Self, Error> {
        let chain = Self::open(url).await?;
        remark_halt(chain.halt.as_ref());
        Ok(chain)
    }

    /// Like [`Self::connect`], but it refuses a node that is not current, whose state could hide what there is to do.
    ///
    /// If a transaction of `signer` waits in that node's pool, its command may go on waiting for it. A caller that
    /// names a signer therefore calls [`Self::require_current`] before it ends without a transaction.
    ///
    /// # Errors
    /// Like [`Self::connect`], or if the node is not current.
    pub async fn connect_to_change(url: &str, signer: Option<&Signer>) -> Result<Self, Error> {
        let chain = Self::open(url).await?;
        let has_pending = match signer.filter(|_| chain.halt.is_some()) {
            Some(signer) => !chain.pending(signer.account()).await?.is_empty(),
            None => false,
        };
        if !has_pending {
            chain.require_current()?;
        }
        Ok(chain)
    }

    async fn open(url: &str) -> Result<Self, Error> {
        let rpc = ClientArgs::of(url).rpc()?;
        let name: String = rpc.call("system_chain", rpc_params![]).await?;
        let runtime: RuntimeVersion = rpc.call("state_getRuntimeVersion", rpc_params![]).await?;
        if !runtime.is_nsn() && !metadata(&rpc).await?.has_pallet("Reputation") {
            return Err(Error::Argument(format!(
                "the node at {url} runs the chain {name:?} with the runtime {:?}, not an NSN chain or another one with the pallet Reputation: check --rpc",
                runtime.spec_name
            )));
        }
        let slot_ms = slot_ms(&rpc).await?;
        let halt = newest::wait(&rpc, slot_ms).await?;
        // The newest block may have another runtime than the node's first ones.
        let runtime: RuntimeVersion = rpc.call("state_getRuntimeVersion", rpc_params![]).await?;
        if runtime.is_nsn() && runtime.transaction_version != VERSION.transaction_version {
            return Err(Error::Argument(format!(
                "the chain {name:?} has transactions of version {}, and this program makes those of version {}: use the nsn-node of the chain's nodes",
                runtime.transaction_version, VERSION.transaction_version
            )));
        }
        let genesis = rpc.call("chain_getBlockHash", rpc_params![0]).await?;

        let is_trusted = match std::env::var(TRUST_VARIABLE).as_deref() {
            Ok("1") => true,
            Ok("0") => false,
            _ => is_loopback(rpc.url()),
        };
        let format = Format { metadata: metadata(&rpc).await?, is_trusted };
        Ok(Self { rpc, name, genesis, runtime, format, slot_ms, halt })
    }

    /// Name of the chain.
    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Hash of block 0.
    pub(super) fn genesis(&self) -> Hash {
        self.genesis
    }

    /// Version of the chain's runtime.
    pub fn spec_version(&self) -> u32 {
        self.runtime.spec_version
    }

    /// Whether the chain has an NSN runtime before this version. Other runtimes count in their own way, and
    /// have pallets of version 6 or later.
    pub(super) fn predates(&self, spec_version: u32) -> bool {
        self.runtime.is_nsn() && self.runtime.spec_version < spec_version
    }

    pub(super) fn deposits(&self) -> Deposits {
        Deposits::of(&self.format.metadata)
    }

    pub(super) fn constant<T: Decode>(&self, pallet: &str, name: &str) -> Result<T, CallError> {
        Ok(self.format.metadata.constant(pallet, name)?)
    }

    /// A call as this chain encodes it.
    pub(super) async fn encode(&self, call: &RuntimeCall) -> Result<Vec<u8>, Error> {
        if !self.runtime.is_nsn() && matches!(call, RuntimeCall::Balances(_)) {
            self.check_decimals().await?;
        }
        Ok(self.format.call(call)?)
    }

    /// Fails unless a UNIT is one token of the chain, since a person would send another amount than intended.
    async fn check_decimals(&self) -> Result<(), Error> {
        let properties: serde_json::Value =
            self.rpc.call("system_properties", rpc_params![]).await?;
        if properties.get("tokenDecimals").is_some_and(|it| *it == TOKEN_DECIMALS) {
            return Ok(());
        }

        Err(Error::Argument(format!(
            "this program sends tokens with {TOKEN_DECIMALS} decimals, which the chain {:?} does not state: use a wallet",
            self.name
        )))
    }

    /// Block time of the chain in milliseconds.
    pub(super) const fn slot_ms(&self) -> u64 {
        self.slot_ms
    }

    /// JSON-RPC of the node.
    pub(super) fn rpc(&self) -> &Rpc {
        &self.rpc
    }

    /// Reads a storage value at the best block.
    ///
    /// # Errors
    /// If the node does not answer, or the value has another type.
    pub async fn read<T: Decode>(&self, storage_key: &[u8]) -> Result<Option<T>, Error> {
        self.rpc.read(storage_key, None).await
    }

    /// The call of a transaction in a block; `None` if the node lacks the block.
    pub(super) async fn call_in_block(
        &self,
        number: BlockNumber,
        index: u32,
    ) -> Result<Option<Vec<u8>>, Error> {
        let hash: Option<Hash> = self.rpc.call("chain_getBlockHash", rpc_params![number]).await?;
        let Some(hash) = hash else { return Ok(None) };
        let block: serde_json::Value = self.rpc.call("chain_getBlock", rpc_params![hash]).await?;

        let bytes = block
            .pointer(&format!("/block/extrinsics/{index}"))
            .and_then(|it| Bytes::deserialize(it).ok());
        Ok(bytes.and_then(|bytes| self.format.decode(&bytes)).map(|transaction| transaction.call))
    }

    /// Waits for a block after the one with this number. Returns false if none comes.
    pub async fn grows_beyond(&self, number: BlockNumber) -> bool {
        let growth = async {
            while !self.rpc.best_header().await.is_ok_and(|best| best.number > number) {
                sleep(newest::ASK_EVERY).await;
            }
        };
        timeout(GROWTH_TIMEOUT, growth).await.is_ok()
    }

    /// The version of the node's program, if it is known to be older than this one.
    pub async fn older_program(&self) -> Option<String> {
        let numbers = |text: &str| -> Vec<u32> {
            text.split(['.', '-']).take(3).map_while(|it| it.parse().ok()).collect()
        };
        let version: String = self.rpc.call("system_version", rpc_params![]).await.ok()?;
        (numbers(&version) < numbers(env!("CARGO_PKG_VERSION")))
            .then(|| crate::text::escape(&version))
    }

    /// Checks that the chain has the NSN runtime, not only its pallets.
    ///
    /// # Errors
    /// If it has another one.
    pub fn require_nsn(&self) -> Result<(), Error> {
        if self.runtime.is_nsn() {
            return Ok(());
        }
        Err(Error::Argument(format!(
            "this command works only on NSN chains, and {:?} is none: check --rpc",
            self.name
        )))
    }

    /// Calls a function of a runtime API at the best block, with its encoded arguments.
    ///
    /// # Errors
    /// If the node does not answer, the runtime has no such function, or the result has another type.
    pub async fn call_runtime<T: Decode>(
        &self,
        function: &str,
        arguments: &impl Encode,
    ) -> Result<T, Error> {
        let params = rpc_params![function, Bytes(arguments.encode())];
        let result: Bytes = self.rpc.call("state_call", params).await?;
        let decoded = T::decode(&mut result.0.as_slice());
        decoded.map_err(|_| CallError::Unreadable("the state").into())
    }

    /// Checks that the node is current. Otherwise its state may be old, and no block would take a transaction.
    ///
    /// # Errors
    /// If the node has no peer and gets no blocks, or the chain stands still.
    pub fn require_current(&self) -> Result<(), Error> {
        let Some(halt) = &self.halt else { return Ok(()) };
        Err(Error::Argument(format!(
            "{halt}, so its state may be old and no block would take a call; nothing was signed: `nsn-node doctor` on the node says why, and --rpc names another node"
        )))
    }

    /// The transactions of an account that wait in the node's pool.
    async fn pending(&self, account: &AccountId) -> Result<Vec<Transaction>, Error> {
        let pool: Vec<Bytes> = self.rpc.call("author_pendingExtrinsics", rpc_params![]).await?;
        let all = pool.iter().filter_map(|bytes| self.format.decode(bytes));
        Ok(all.filter(|one| one.sender.as_ref().is_some_and(|it| it.account == *account)).collect())
    }

    async fn block_hash(&self, number: BlockNumber) -> Result<Hash, Error> {
        self.rpc.call("chain_getBlockHash", rpc_params![number]).await
    }

    /// Terms for a new transaction, and the number of the best block.
    async fn new_terms(&self, nonce: Nonce) -> Result<(Terms, BlockNumber), Error> {
        let best = self.rpc.best_header().await?.number;
        let era = Era::mortal(LIFETIME.into(), best.saturating_sub(CHECKPOINT_DEPTH).into());
        Ok((self.terms(nonce, era, best).await?, best))
    }

    /// Terms of a transaction that is valid in the block `at`.
    async fn terms(&self, nonce: Nonce, era: Era, at: BlockNumber) -> Result<Terms, Error> {
        let birth = BlockNumber::try_from(era.birth(at.into())).unwrap_or(at);
        Ok(Terms {
            genesis: self.genesis,
            spec_version: self.runtime.spec_version,
            transaction_version: self.runtime.transaction_version,
            nonce,
            era,
            era_block: self.block_hash(birth).await?,
        })
    }

    /// The fee that a call would cost now.
    pub(super) async fn fee_of(
        &self,
        signer: &Signer,
        call: RuntimeCall,
    ) -> Result<Balance, Error> {
        let nonce = self.next_nonce(signer.account()).await?;
        self.fee(signer.account(), &self.encode(&call).await?, nonce).await
    }

    async fn fee(&self, account: &AccountId, call: &[u8], nonce: Nonce) -> Result<Balance, Error> {
        /// The fee, as text since it can exceed what JavaScript reads.
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Info {
            partial_fee: String,
        }

        let info: Info = self.query_info(account, call, nonce).await?;
        info.partial_fee.parse().map_err(|_| CallError::Unreadable("the fee").into())
    }

    /// The weight of a transaction with this call, in the chain's present runtime.
    pub(super) async fn weight_of(
        &self,
        account: &AccountId,
        call: &RuntimeCall,
    ) -> Result<Weight, Error> {
        #[derive(Deserialize)]
        struct Info {
            weight: Weight,
        }

        let info: Info = self.query_info(account, &self.encode(call).await?, 0).await?;
        Ok(info.weight)
    }

    async fn query_info<T: serde::de::DeserializeOwned>(
        &self,
        account: &AccountId,
        call: &[u8],
        nonce: Nonce,
    ) -> Result<T, Error> {
        let (terms, _) = self.new_terms(nonce).await?;
        let draft = self.format.draft(account, call, &terms)?;
        self.rpc.call("payment_queryInfo", rpc_params![Bytes(draft.bytes), None::<Hash>]).await
    }

    /// What an account can spend, and the number of its transactions in the node's pool.
    pub(super) async fn account(&self, account: &AccountId) -> Result<(Balance, usize), Error> {
        Ok((self.balance(account).await?, self.pending(account).await?.len()))
    }

    async fn balance(&self, account: &AccountId) -> Result<Balance, Error> {
        Ok(self.account_info(account).await?.data.free)
    }

    /// Nonce and balances of an account; zeros if it does not exist.
    pub(super) async fn account_info(&self, account: &AccountId) -> Result<AccountInfo, Error> {
        let key = frame_system::Account::<Runtime>::hashed_key_for(account);
        Ok(self.read(&key).await?.unwrap_or_default())
    }

    /// Checks that an account can pay an amount and a fee.
    pub(super) async fn check_balance(
        &self,
        account: &AccountId,
        amount: Balance,
        fee: Balance,
    ) -> Result<(), Error> {
        let free = self.balance(account).await?;
        let needed = amount.saturating_add(fee).saturating_add(self.deposits().existential);
        if free >= needed {
            return Ok(());
        }
        let chain = self.name.clone();
        Err(CallError::Balance { account: account.clone(), chain, free, needed, amount }.into())
    }
}
