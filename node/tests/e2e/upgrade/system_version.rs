//! Upgrades across a change of `system_version`, which decides how a block's transactions are hashed and
//! when new code takes effect. Released runtimes have up to 3, and this one has 1.

use std::{fs, path::Path, time::Duration};

use codec::Encode as _;
use jsonrpsee::rpc_params;
use nsn_client::tx::{Chain, Signer};
use nsn_runtime::{Runtime, RuntimeCall, VERSION, WASM_BINARY};
use pallet_reputation::{Scores, ScoresOf};
use serde_json::Value;
use sp_core::H256;
use sp_io::hashing::{blake2_256, twox_128};
use sp_keyring::Sr25519Keyring::{self, Alice, Charlie, Dave, Eve, Ferdie};

use super::{CODE, code_hash, is_new, start_favoured, upgrade};
use crate::{
    harness::{NODE, Node, Setup, decoded},
    released::{VERSIONS, spec_version, unpack},
    tx,
    versions::programs,
};

/// The text of the signed calls. The two ways of hashing differ only for more than 32 bytes.
const REMARK: [u8; 64] = [0x5a; 64];

/// The two nodes of a released chain.
struct Network {
    author: Node,
    follower: Node,
}

impl Network {
    /// `follower` is the program of the node that only imports blocks.
    async fn start(dir: &Path, version: &str, follower: &str) -> Self {
        unpack(version, dir);
        let setup = |folder: &str, program: &str, args: &[&str]| Setup {
            program: program.to_owned(),
            ..Setup::of_chain("dev", &dir.join(folder), args)
        };
        // Without audits, only migrations change scores.
        let author = start_favoured(setup("v", &NODE, &["--alice", "--no-overlay"]));
        let follower =
            setup("r", follower, &[]).with_each("--bootnodes", &author.chain_addrs().await);
        let follower = Node::start(&follower);
        follower.wait_height(author.height().await + 1).await;
        Self { author, follower }
    }

    /// Upgrades the chain to this runtime while accounts sign calls, and checks the blocks around it.
    async fn upgrade_under_calls(&self, dir: &Path) {
        let Self { author, follower } = self;
        let runtime = dir.join("runtime.wasm");
        fs::write(&runtime, WASM_BINARY.unwrap()).unwrap();
        let old = author.query("state_getRuntimeVersion").await["specVersion"].take();
        let old = serde_json::from_value(old).unwrap();
        let first = author.height().await;

        let upgrading = async {
            upgrade(author, &runtime).await.unwrap();
            author.query_until("state_getRuntimeVersion", is_new).await;
            author.wait_height(author.height().await + 2).await;
        };
        tokio::select! {
            () = Box::pin(upgrading) => {}
            () = sign_calls(author, Eve, old) => {}
            () = sign_calls(author, Ferdie, VERSION.spec_version) => {}
        }

        let last = author.height().await;
        follower.wait_height(last).await;
        assert_eq!(follower.block_hash(last).await, author.block_hash(last).await);
        follower.wait_finalized(1).await;

        let mut changed = first;
        while code_hash(follower, changed).await == code_hash(follower, first).await {
            changed += 1;
        }
        // Calls for the old runtime are invalid in the first block of the new one, and the pool has
        // accepted none for that yet.
        assert!(has_call(follower, changed - 2).await || has_call(follower, changed - 1).await);
        assert!(has_call(follower, changed + 1).await || has_call(follower, changed + 2).await);
    }
}

/// Submits a call for the runtime `spec_version` twice a second. Never returns.
async fn sign_calls(node: &Node, signer: Sr25519Keyring, spec_version: u32) {
    let genesis = node.genesis().await;
    let account = signer.to_account_id();
    // A pool bans a refused transaction, so each one differs.
    for count in 0..u32::MAX {
        let nonce = node.call("system_accountNextIndex", rpc_params![&account]).await;
        let call =
            RuntimeCall::System(frame_system::Call::remark { remark: (REMARK, count).encode() });
        let signed =
            tx::signed(call, signer, serde_json::from_value(nonce).unwrap(), genesis, spec_version);

        // The pool refuses it while the chain has the other runtime.
        let _ =
            node.try_call("author_submitExtrinsic", rpc_params![hex_of(&signed.encode())]).await;
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

async fn has_call(node: &Node, number: u64) -> bool {
    let block = node.call("chain_getBlock", rpc_params![node.block_hash(number).await]).await;
    block.to_string().contains(&hex::encode(REMARK))
}

fn hex_of(bytes: &[u8]) -> String {
    format!("0x{}", hex::encode(bytes))
}

/// Key of the storage version of `pallet-reputation`.
fn version_key() -> Vec<u8> {
    [twox_128(b"Reputation"), twox_128(b":__STORAGE_VERSION__:")].concat()
}

/// A call that installs `code`, and puts the scores of an account into the layout of version 1 of their
/// pallet. So its block has new code with a state that awaits a real migration, without a third runtime.
fn upgrade_with_migration(code: Vec<u8>, account: Sr25519Keyring, seeder: u16) -> RuntimeCall {
    let scores_key = ScoresOf::<Runtime>::hashed_key_for(account.to_account_id());
    let items = vec![
        (version_key(), 1_u16.encode()),
        (scores_key, Scores { seeder, ..Scores::default() }.encode()),
    ];
    let keys = vec![frame_system::LastRuntimeUpgrade::<Runtime>::hashed_key().to_vec()];
    let calls = vec![
        frame_system::Call::set_storage { items }.into(),
        frame_system::Call::kill_storage { keys }.into(),
        frame_system::Call::set_code_without_checks { code }.into(),
    ];

    let call = Box::new(pallet_utility::Call::batch_all { calls }.into());
    pallet_sudo::Call::sudo_unchecked_weight { call, weight: Default::default() }.into()
}

#[tokio::test(flavor = "multi_thread")]
async fn version_3_becomes_1_and_migrates_afterwards() {
    let dir = tempfile::tempdir().unwrap();
    let network = Network::start(dir.path(), "b303d338", &NODE).await;
    let Network { author, follower } = &network;
    let system_version =
        async || follower.query("state_getRuntimeVersion").await["systemVersion"].take();

    assert_eq!(system_version().await, 3);
    network.upgrade_under_calls(dir.path()).await;
    assert_eq!(system_version().await, 1);

    // Another custom section at the end: id 0, the length, and a name of one byte.
    let code = [WASM_BINARY.unwrap(), &[0, 2, 1, b'x']].concat();
    let hash = format!("{:?}", H256(blake2_256(&code)));
    let chain = Chain::connect(&author.rpc_url).await.unwrap();
    chain
        .submit(&Signer::new(Alice.pair()), upgrade_with_migration(code, Charlie, 900), 0)
        .await
        .unwrap();
    follower.call_until("state_getStorageHash", rpc_params![CODE], |now| *now == hash).await;

    let remark = frame_system::Call::remark { remark: REMARK.into() };
    chain.submit(&Signer::new(Dave.pair()), remark.into(), 0).await.unwrap();
    let is_migrated = |version: &Value| decoded(version) == 2_u16.encode();
    follower.call_until("state_getStorage", rpc_params![hex_of(&version_key())], is_migrated).await;
    let scores: Option<Scores> =
        author.call_runtime("ReputationApi_account_scores", Charlie.to_account_id()).await;
    assert_eq!(scores.unwrap().seeder, 900);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes four minutes and released programs; scripts/test.sh --long runs it"]
async fn released_programs_follow_the_upgrade_of_their_chains() {
    for (version, program) in VERSIONS.into_iter().zip(programs()) {
        // The last release has today's runtime until that first changes.
        if spec_version(version) == VERSION.spec_version {
            continue;
        }
        eprintln!("upgrading the chain of {version}");
        let dir = tempfile::tempdir().unwrap();
        let network = Network::start(dir.path(), version, &program).await;
        network.upgrade_under_calls(dir.path()).await;
    }
}
