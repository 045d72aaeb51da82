//! An in-memory chain. Blocks are built through the runtime APIs, as by a node.

use codec::{Decode, Encode};
use serde_json::{Value, json};
use sp_api::runtime_decl_for_core::CoreV5 as _;
use sp_block_builder::runtime_decl_for_block_builder::BlockBuilderV6 as _;
use sp_consensus_aura::AURA_ENGINE_ID;
use sp_core::{
    H256,
    offchain::{TransactionPoolExt, testing::TestTransactionPoolExt},
};
use sp_genesis_builder::runtime_decl_for_genesis_builder::GenesisBuilderV1 as _;
use sp_inherents::InherentData;
use sp_io::TestExternalities;
use sp_keyring::Sr25519Keyring;
use sp_keystore::{KeystoreExt, testing::MemoryKeystore};
use sp_runtime::{
    ApplyExtrinsicResult, Digest, DigestItem, DispatchError, MultiSignature,
    generic::{Era, SignedPayload},
    traits::Header as _,
    transaction_validity::{TransactionSource, TransactionValidity},
};
use sp_transaction_pool::runtime_api::runtime_decl_for_tagged_transaction_queue::TaggedTransactionQueueV3 as _;

use crate::{
    AccountId, Aura, Block, BlockNumber, Hash, Header, Nonce, Runtime, RuntimeCall, Session,
    TxExtension, UncheckedExtrinsic,
};

/// The default genesis with the patch of preset `name`, merged as a node does.
pub(super) fn genesis_json(name: &str) -> Value {
    let mut genesis = serde_json::from_slice(&Runtime::get_preset(&None).unwrap()).unwrap();
    let patch = Runtime::get_preset(&Some(name.into())).unwrap();
    merge(&mut genesis, serde_json::from_slice(&patch).unwrap());
    genesis
}

/// The overlay key that [`genesis_with_key`] binds.
pub(super) const KEY: [u8; 32] = [7; 32];

/// Like [`genesis_json`], with [`KEY`] bound to `owner`.
pub(super) fn genesis_with_key(name: &str, owner: Sr25519Keyring) -> Value {
    let mut genesis = genesis_json(name);
    genesis["reputation"]["bindings"] = json!([[H256(KEY), owner.to_account_id()]]);
    genesis
}

/// Merges as in RFC 7396, except for deletions, which presets do not use.
fn merge(target: &mut Value, patch: Value) {
    match (target, patch) {
        (Value::Object(target), Value::Object(patch)) => {
            for (key, value) in patch {
                merge(target.entry(key).or_insert(Value::Null), value);
            }
        }
        (target, patch) => *target = patch,
    }
}

/// The chain's state and its latest block.
pub(super) struct Chain {
    state: TestExternalities,
    number: BlockNumber,
    hash: Hash,
    slot: u64,
    /// Validators that author no blocks.
    pub(super) offline: Vec<AccountId>,
    /// Whether the authors report finalised blocks. Nodes of the first versions do not.
    pub(super) reports_finality: bool,
}

impl Chain {
    /// Creates a chain from a preset.
    pub(super) fn preset(name: &str) -> Self {
        Self::new(&genesis_json(name))
    }

    /// Creates a chain from a genesis.
    pub(super) fn new(genesis: &Value) -> Self {
        let mut state = TestExternalities::default();
        let json = serde_json::to_vec(genesis).unwrap();
        state.execute_with(|| Runtime::build_state(json).unwrap());
        state.commit_all().unwrap();
        Self {
            state,
            number: 0,
            hash: H256::repeat_byte(1),
            // Long after the Unix epoch.
            slot: 1_000_000,
            offline: Vec::new(),
            reports_finality: true,
        }
    }

    /// Adds a keystore, as a node has, so that session keys can be generated.
    pub(super) fn add_keystore(&mut self) {
        self.state.register_extension(KeystoreExt::new(MemoryKeystore::new()));
    }

    /// Runs `f` on the latest state.
    pub(super) fn run<R>(&mut self, f: impl FnOnce() -> R) -> R {
        self.state.execute_with(f)
    }

    /// Number of the latest block.
    pub(super) fn number(&self) -> BlockNumber {
        self.number
    }

    /// Builds an empty block.
    pub(super) fn block(&mut self) {
        self.block_with(Vec::new());
    }

    /// Builds empty blocks up to the first one of session `index`.
    pub(super) fn blocks_to_session(&mut self, index: u32) {
        while self.run(Session::current_index) < index {
            self.block();
        }
    }

    /// Builds a block with one signed call. Returns the call's result.
    pub(super) fn submit(
        &mut self,
        who: Sr25519Keyring,
        call: impl Into<RuntimeCall>,
    ) -> Result<(), DispatchError> {
        let transaction = self.signed(who, call);
        self.block_with(vec![transaction]).remove(0).unwrap()
    }

    /// Signs `call` with the account's next nonce.
    pub(super) fn signed(
        &mut self,
        who: Sr25519Keyring,
        call: impl Into<RuntimeCall>,
    ) -> UncheckedExtrinsic {
        self.signed_in_turn(who, vec![call.into()]).remove(0)
    }

    /// Signs `calls` for one block, with successive nonces.
    pub(super) fn signed_in_turn(
        &mut self,
        who: Sr25519Keyring,
        calls: Vec<RuntimeCall>,
    ) -> Vec<UncheckedExtrinsic> {
        self.run(|| {
            let first = crate::System::account_nonce(who.to_account_id());
            (first..).zip(calls).map(|(nonce, call)| signed(who, call, nonce)).collect()
        })
    }

    /// Transactions that `f` submits to the transaction pool of its node.
    pub(super) fn submitted_by(&mut self, f: impl FnOnce()) -> Vec<UncheckedExtrinsic> {
        let (pool, state) = TestTransactionPoolExt::new();
        self.state.register_extension(TransactionPoolExt::new(pool));
        self.state.execute_with(f);
        let submitted = std::mem::take(&mut state.write().transactions);
        submitted.iter().map(|bytes| UncheckedExtrinsic::decode(&mut &bytes[..]).unwrap()).collect()
    }

    /// The pool's validation of `transaction` if it comes from `source`.
    pub(super) fn validate(
        &mut self,
        source: TransactionSource,
        transaction: UncheckedExtrinsic,
    ) -> TransactionValidity {
        let hash = self.hash;
        self.state.execute_with(|| {
            sp_io::storage::start_transaction();
            let validity = Runtime::validate_transaction(source, transaction, hash);
            sp_io::storage::rollback_transaction();
            validity
        })
    }

    /// Builds a block with `transactions`. Returns the result of each; invalid ones are left out,
    /// as by a block author.
    pub(super) fn block_with(
        &mut self,
        transactions: Vec<UncheckedExtrinsic>,
    ) -> Vec<ApplyExtrinsicResult> {
        self.full_block_with(transactions).1
    }

    /// Like [`Self::block_with`]. Also returns the block.
    pub(super) fn full_block_with(
        &mut self,
        transactions: Vec<UncheckedExtrinsic>,
    ) -> (Block, Vec<ApplyExtrinsicResult>) {
        let slot = self.next_slot();
        let digest = Digest { logs: vec![DigestItem::PreRuntime(AURA_ENGINE_ID, slot.encode())] };
        let header =
            Header::new(self.number + 1, H256::default(), H256::default(), self.hash, digest);
        let finalized = self.reports_finality.then_some(self.number);
        let (block, results) = self.state.execute_with(|| {
            Runtime::initialize_block(&header);
            let mut data = InherentData::new();
            data.put_data(*b"timstap0", &(slot * Aura::slot_duration())).unwrap();
            if let Some(parent) = finalized {
                data.put_data(pallet_validators::INHERENT_IDENTIFIER, &parent).unwrap();
            }
            let mut extrinsics = Runtime::inherent_extrinsics(data);
            for inherent in &extrinsics {
                Runtime::apply_extrinsic(inherent.clone()).unwrap().unwrap();
            }
            let apply = |transaction: UncheckedExtrinsic| {
                let result = Runtime::apply_extrinsic(transaction.clone());
                extrinsics.extend(result.is_ok().then_some(transaction));
                result
            };
            let results = transactions.into_iter().map(apply).collect();
            (Block { header: Runtime::finalize_block(), extrinsics }, results)
        });
        self.number += 1;
        self.hash = block.header.hash();
        (block, results)
    }

    /// The next slot whose validator is online.
    fn next_slot(&mut self) -> u64 {
        let validators = self.run(Session::validators);
        let is_offline = |slot: u64| {
            let author = usize::try_from(slot).unwrap() % validators.len();
            self.offline.contains(&validators[author])
        };
        self.slot = (self.slot + 1..).find(|slot| !is_offline(*slot)).unwrap();
        self.slot
    }
}

/// Signs `call` as an immortal transaction.
fn signed(who: Sr25519Keyring, call: RuntimeCall, nonce: Nonce) -> UncheckedExtrinsic {
    let account = who.to_account_id();
    let extension: TxExtension = (
        frame_system::AuthorizeCall::new(),
        frame_system::CheckNonZeroSender::new(),
        frame_system::CheckSpecVersion::new(),
        frame_system::CheckTxVersion::new(),
        frame_system::CheckGenesis::new(),
        frame_system::CheckEra::from(Era::Immortal),
        frame_system::CheckNonce::from(nonce),
        frame_system::CheckWeight::new(),
        pallet_transaction_payment::ChargeTransactionPayment::from(0),
        frame_metadata_hash_extension::CheckMetadataHash::new(false),
        frame_system::WeightReclaim::new(),
    );
    let payload = SignedPayload::new(call.clone(), extension.clone()).unwrap();
    let signature = payload.using_encoded(|bytes| who.sign(bytes));
    UncheckedExtrinsic::new_signed(
        call,
        account.into(),
        MultiSignature::Sr25519(signature),
        extension,
    )
}
