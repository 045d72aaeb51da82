//! Root's commands: what they report, and the rights that they show and withdraw.

mod ledger;
mod seeded;

use std::path::Path;

use codec::Encode as _;
use nsn_client::{
    root::sudo,
    tx::{Chain, Signer},
};
use nsn_runtime::{AccountId, Balance, Hash, Multisig, ProxyType, Runtime, RuntimeCall, UNIT};
use serde_json::{Value, json};
use sp_io::hashing::{blake2_256, twox_128};
use sp_keyring::Sr25519Keyring::{self, Alice, Bob, Charlie, Dave, Eve, Ferdie};

use crate::harness::{Node, Setup, key_file, outcome, stdout};

/// Exit status of a command that needs another member.
const WAITING: i32 = 4;

/// What a command has printed with `--json`.
#[derive(Debug)]
struct Report {
    status: i32,
    /// `Null` if it has printed nothing.
    json: Value,
    stderr: String,
}

impl Report {
    #[track_caller]
    fn expect(&self, status: i32, text: &str) -> &Self {
        assert!(self.status == status && self.stderr.contains(text), "{text}: {self:?}");
        self
    }

    fn id(&self) -> String {
        self.json["id"].as_str().unwrap().to_owned()
    }
}

/// Runs a command with the key of a member, whose file is in `dir`.
async fn command(node: &Node, dir: &Path, member: Sr25519Keyring, args: &[&str]) -> Report {
    let key = dir.join(format!("{member}.key"));
    let out = node.run(&[args, &["--json", "--key-file", key.to_str().unwrap()]].concat()).await;
    Report {
        status: out.status.code().unwrap(),
        json: serde_json::from_slice(&out.stdout).unwrap_or_default(),
        stderr: String::from_utf8(out.stderr).unwrap(),
    }
}

async fn submit(node: &Node, signer: Sr25519Keyring, call: impl Into<RuntimeCall>) {
    let chain = Chain::connect(&node.rpc_url).await.unwrap();
    chain.submit(&Signer::new(signer.pair()), call.into(), 0).await.unwrap();
}

/// Makes a group root in one call of Alice, and writes the members' key files into `dir`. Returns its account.
async fn share_root(
    node: &Node,
    dir: &Path,
    members: &[Sr25519Keyring],
    threshold: u16,
) -> AccountId {
    let mut accounts = Vec::new();
    for member in members {
        key_file(dir, *member);
        accounts.push(member.to_account_id());
    }
    accounts.sort();
    let group = Multisig::multi_account_id(&accounts, threshold);

    let record =
        ([twox_128(b"NsnRoot"), twox_128(b"Group")].concat(), (accounts, threshold).encode());
    let calls = vec![
        sudo(frame_system::Call::set_storage { items: vec![record] }),
        payment(&group, 10_000),
        pallet_sudo::Call::set_key { new: group.clone().into() }.into(),
    ];
    submit(node, Alice, pallet_utility::Call::batch_all { calls }).await;
    group
}

fn payment(to: &AccountId, units: Balance) -> RuntimeCall {
    pallet_balances::Call::transfer_keep_alive { dest: to.clone().into(), value: units * UNIT }
        .into()
}

/// The id that 0.4.0 gives to each proposal of a call.
fn released_id(call: &RuntimeCall) -> String {
    hex::encode(&blake2_256(&call.encode())[..20])
}

/// An account without money.
fn payee() -> AccountId {
    [7; 32].into()
}

async fn paid(node: &Node) -> Balance {
    type Info = frame_system::AccountInfo<u32, <Runtime as frame_system::Config>::AccountData>;

    let key = frame_system::Account::<Runtime>::hashed_key_for(payee());
    let chain = Chain::connect(&node.rpc_url).await.unwrap();
    chain.read::<Info>(&key).await.unwrap().map_or(0, |info| info.data.free)
}

async fn show(node: &Node) -> Value {
    outcome(node.run(&["root", "show", "--json"]).await).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn payment_is_made_once_for_each_id() {
    let node = Node::start(&Setup::validator(&["--no-overlay"]));
    let dir = tempfile::tempdir().unwrap();
    share_root(&node, dir.path(), &[Alice, Bob, Charlie], 2).await;
    let run = async |member, args: &[&str]| command(&node, dir.path(), member, args).await;
    let address = payee().to_string();
    let send = ["root", "send", &address, "500"];

    let first = run(Alice, &send).await.expect(WAITING, "a new proposal").id();
    assert_eq!(run(Alice, &send).await.expect(WAITING, "still waits").id(), first);
    run(Bob, &["root", "approve", &first[1..]]).await.expect(1, "that is no id");
    run(Bob, &["root", "approve", &format!("0x{first}")]).await.expect(0, "send 500 UNIT");

    let second = run(Alice, &send).await.expect(WAITING, "a new proposal").id();
    assert_ne!(second, first);
    run(Charlie, &["root", "approve", &first]).await.expect(1, "no call");
    let released = released_id(&payment(&payee(), 500));
    run(Charlie, &["root", "approve", &released]).await.expect(1, &second);

    assert_eq!(show(&node).await["calls"][0]["id"], second);
    assert_eq!(paid(&node).await, 500 * UNIT);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_standing_right_is_shown_and_withdrawn() {
    let node = Node::start(&Setup::validator(&["--no-overlay"]));
    let dir = tempfile::tempdir().unwrap();
    let run = async |member, args: &[&str]| command(&node, dir.path(), member, args).await;
    let proxy = |delegate: AccountId| pallet_proxy::Call::add_proxy {
        delegate: delegate.into(),
        proxy_type: ProxyType::Any,
        delay: 0,
    };
    let [dave, eve, ferdie] = [Dave, Eve, Ferdie].map(|key| key.to_account_id().to_string());
    let code_hash = Hash::repeat_byte(0xab);
    let hash = format!("{code_hash:?}");

    // Dave may sign for root's key, and Eve for Dave.
    key_file(dir.path(), Alice);
    tokio::join!(
        submit(&node, Alice, proxy(Dave.to_account_id())),
        submit(&node, Alice, sudo(frame_system::Call::authorize_upgrade { code_hash })),
        submit(&node, Dave, proxy(Eve.to_account_id())),
    );
    let text = stdout(node.run(&["root", "show"]).await);
    for line in [
        format!("{dave} may act as root, alone"),
        format!("{eve} may sign for the proxy {dave}"),
        format!("the runtime {hash} is authorised"),
    ] {
        assert!(text.contains(&line), "{line} is not in {text}");
    }
    run(Alice, &["root", "withdraw", &ferdie]).await.expect(1, "no such right");
    run(Alice, &["root", "withdraw", &hash.replace('b', "c")]).await.expect(1, "no such right");
    run(Alice, &["root", "withdraw", &eve]).await.expect(0, "");
    assert_eq!(show(&node).await["proxies"].as_array().unwrap().len(), 1);

    // As a member, Alice still has her proxy. The authorisation outlives the handover.
    share_root(&node, dir.path(), &[Alice, Bob, Charlie], 2).await;
    let shown = show(&node).await;
    assert_eq!(shown["proxies"][0]["for"], Alice.to_account_id().to_string());
    assert_eq!(shown["authorized_runtime"]["hash"], hash);
    for right in [&dave, &hash] {
        let id = run(Bob, &["root", "withdraw", right]).await.expect(WAITING, "").id();
        run(Charlie, &["root", "approve", &id]).await.expect(0, "approving");
    }
    let shown = show(&node).await;
    assert_eq!((&shown["proxies"], &shown["authorized_runtime"]), (&json!([]), &Value::Null));

    let id = run(Bob, &["root", "referee", &ferdie]).await.expect(WAITING, "").id();
    run(Charlie, &["root", "referee", &ferdie, "--undo"]).await.expect(0, &id);
}
