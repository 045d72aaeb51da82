//! Contents on storage nodes outlive the machine that they were published from, and storage nodes that
//! lose their disks.

mod bad_input;
mod films;
mod leaving;
mod library;
mod pasted_links;
mod relays;
mod releases;
mod rent;
mod scale;
mod takedown;
mod undelivered;
mod upgrade;
mod verdicts;

use std::{
    convert::Infallible,
    fs,
    path::{Path, PathBuf},
    time::{Duration, Instant, SystemTime},
};

use codec::{Decode as _, Encode as _};
use futures::future::join_all;
use jsonrpsee::rpc_params;
use nsn_base::identity::peer_id_of;
use nsn_relay::{
    ContentId,
    client::{Address, Config, Viewer},
    offer::Offerer,
};
use nsn_runtime::{AccountId, Runtime, catalogue};
use serde_json::{Value, json};
use sp_core::crypto::Ss58Codec as _;
use sp_keyring::Sr25519Keyring::{
    self, AliceStash, Bob, BobStash, Charlie, CharlieStash, Dave, Eve, Ferdie, One, Two,
};

use crate::harness::{
    Film, NODE, Node, Setup, TIMEOUT, VALIDATOR, chain_spec, decoded, fast, files, get,
    is_optimised, key_file, make_file, outcome, run_program, signed, start, stdout, until,
};

/// Accounts of the storage nodes, in the order in which these join.
const OPERATORS: [Sr25519Keyring; 9] =
    [Bob, Charlie, Dave, Eve, Ferdie, One, Two, AliceStash, BobStash];

const PUBLISHER: Sr25519Keyring = CharlieStash;

/// Copies of a film.
const COPIES: usize = 3;

/// Blocks after which a stopped storage node gets its deposit back.
const GRACE: u64 = 5;

/// What a player has in its buffer: a shard that takes longer stops the film.
const BUFFER: Duration = Duration::from_secs(10);

/// Time from the block that takes a storage node off the list until its copies exist again: 60 s for
/// each GB, but at least 30 s. Nodes of a development build share two cores here, and get four times as
/// long for each GB.
fn repair_time(film_len: usize) -> Duration {
    let per_gb = Duration::from_secs(if is_optimised() { 60 } else { 240 });
    per_gb.mul_f64(film_len as f64 / 1e9).max(Duration::from_secs(30))
}

/// A chain with one validator. It is also a super-node, but no storage node.
struct Network {
    dir: tempfile::TempDir,
    spec: String,
    validator: Node,
    validator_setup: Setup,
    /// Options by which other nodes find the validator.
    bootnodes: Vec<String>,
    /// The program of further nodes.
    program: String,
}

/// A storage node.
struct StorageNode {
    node: Node,
    operator: Sr25519Keyring,
    peer_id: String,
}

impl Network {
    async fn new() -> Self {
        Self::with_week(7 * nsn_runtime::DAYS).await
    }

    async fn with_week(blocks: u32) -> Self {
        Self::created_by(&NODE, blocks).await
    }

    /// A chain with the runtime of `program`, whose weeks have so many `blocks`.
    async fn created_by(program: &str, blocks: u32) -> Self {
        Self::with_genesis(program, |patch| patch["catalogue"]["weekLength"] = json!(blocks)).await
    }

    /// A chain with the runtime of `program`, whose genesis patch is changed by `edit`.
    async fn with_genesis(program: &str, edit: impl Fn(&mut Value)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let chain = if program == *NODE { fast("dev") } else { "dev".to_owned() };
        let spec = chain_spec(dir.path(), program, &chain, |genesis| {
            genesis["patch"]["catalogue"]["grace"] = json!(GRACE);
            edit(&mut genesis["patch"]);
        })
        .await;
        // A window of the fast chain has five seconds for its probes.
        let settings = "[audit]\ndeadline = '2s'\nrecord_timeout = '2s'\nparallel = 32";
        let setup = Setup::of_chain(&spec, &dir.path().join("validator"), &VALIDATOR);
        let setup = setup.with(&["--super-node", "--rpc-methods=unsafe"]).with_settings(settings);
        let validator = start(setup.clone()).await;
        let bootnodes = validator.bootnode_options().await;
        Self { dir, spec, validator, validator_setup: setup, bootnodes, program: NODE.clone() }
    }

    fn setup(&self, name: &str, args: &[&str]) -> Setup {
        let mut setup = Setup::of_chain(&self.spec, &self.dir.path().join(name), args);
        setup.args.extend_from_slice(&self.bootnodes);
        Setup { program: self.program.clone(), ..setup }
    }

    /// A key file of one of the well-known accounts.
    fn key_file(&self, account: Sr25519Keyring) -> PathBuf {
        key_file(self.dir.path(), account)
    }

    /// Starts a super-node and registers it as a storage node of `operator`.
    async fn add_storage_node(&self, operator: Sr25519Keyring, args: &[&str]) -> StorageNode {
        let args = [&["--super-node"], args].concat();
        let node = start(self.setup(&operator.to_string(), &args)).await;
        node.wait_height(self.validator.height().await).await;
        let key = self.key_file(operator);
        signed(&node, &["peer", "bind"], &key).await.unwrap();
        signed(&node, &["storage", "register", "--room", "64GiB"], &key).await.unwrap();
        let peer_id = node.peer_id().await.as_str().unwrap().to_owned();
        StorageNode { node, operator, peer_id }
    }

    /// Adds a storage node for each of `operators`, all at once.
    async fn add_storage_nodes(
        &self,
        operators: &[Sr25519Keyring],
        args: &[&str],
    ) -> Vec<StorageNode> {
        join_all(operators.iter().map(|operator| self.add_storage_node(*operator, args))).await
    }

    /// Publishes a new film from a machine without a node, which is off afterwards.
    async fn publish(&self, name: &str, len: usize) -> Film {
        let file = self.dir.path().join(name);
        make_file(&file, len);
        let published = self.publish_file(&file, "--account", PUBLISHER, COPIES).await.unwrap();
        Film { file, id: published["content_id"].as_str().unwrap().to_owned() }
    }

    /// Runs `nsn-node content publish`, and registers the content with `account`: with `--account` from
    /// a machine without a node, with `--register` on the validator. Returns its JSON output, or its
    /// error.
    async fn publish_file(
        &self,
        file: &Path,
        option: &str,
        account: Sr25519Keyring,
        copies: usize,
    ) -> Result<Value, String> {
        let (key, copies) = (self.key_file(account), copies.to_string());
        let file = ["content", "publish", file.to_str().unwrap(), option, key.to_str().unwrap()];
        let terms = ["--copies", &copies, "--weeks", "4", "--json"];
        outcome(self.validator.run(&[&file[..], &terms].concat()).await)
    }

    /// Runs a command at the validator, signed by `account`. Returns its JSON output, or its error.
    async fn sign(&self, account: Sr25519Keyring, line: &str) -> Result<Value, String> {
        signed(&self.validator, &Vec::from_iter(line.split(' ')), &self.key_file(account)).await
    }

    /// Publishes a file in two copies with further `options`, and makes the file first if there is none.
    async fn publish_as(&self, account: Sr25519Keyring, name: &str, options: &str) -> Film {
        let file = self.dir.path().join(name);
        if !file.exists() {
            make_file(&file, 100_000);
        }
        let line = format!("content publish {} --copies=2 {options}", file.display());
        let published = self.sign(account, line.trim_end()).await.unwrap();
        Film { file, id: published["content_id"].as_str().unwrap().to_owned() }
    }

    /// What an account has, apart from deposits, in the smallest unit.
    async fn balance(&self, account: Sr25519Keyring) -> u128 {
        let address = account.to_account_id().to_ss58check();
        let out = self.validator.run(&["account", "balance", &address, "--json"]).await;
        outcome(out).unwrap()["free"].as_str().unwrap().parse().unwrap()
    }

    /// What the finalised chain lists about a storage node.
    async fn listed(&self, peer_id: &str) -> catalogue::StorageNode<AccountId> {
        let page = (None::<u32>, catalogue::MAX_PAGE);
        let nodes: Vec<catalogue::StorageNode<AccountId>> =
            self.validator.call_runtime("CatalogueApi_storage_nodes", page).await;
        let mut nodes = nodes.into_iter();
        nodes.find(|node| peer_id_of(&node.key).unwrap().to_string() == peer_id).unwrap()
    }

    async fn earnings(&self, peer_id: &str) -> catalogue::Earnings {
        let key = self.listed(peer_id).await.key;
        self.validator.call_runtime::<Option<_>>("StorageApi_earnings", key).await.unwrap()
    }

    /// Waits until the chain has paused a storage node, or has ended its pause.
    async fn wait_pause(&self, peer_id: &str, is_paused: bool) {
        let has_changed = async || (self.listed(peer_id).await.dropped == is_paused).then_some(());
        let what = if is_paused { "the pause" } else { "the end of the pause" };
        until(2 * TIMEOUT, what, has_changed).await;
    }

    /// When the chain took a storage node off the list of those that get contents: the time of that
    /// block, once it is finalised.
    async fn removal_time(&self, peer_id: &str) -> Option<SystemTime> {
        let validator = &self.validator;
        let block = self.listed(peer_id).await.until?;
        let hash = validator.block_hash(block.into()).await;
        let now = format!("0x{}", hex::encode(pallet_timestamp::Now::<Runtime>::hashed_key()));
        let now = decoded(&validator.call("state_getStorage", rpc_params![now, hash]).await);
        Some(SystemTime::UNIX_EPOCH + Duration::from_millis(u64::decode(&mut &*now).unwrap()))
    }

    /// Fetches a whole film through a relay that has just been started.
    async fn check_through_new_relay(&self, film: &Film) {
        let setup = self.setup(&format!("relay-{}", rand::random::<u32>()), &["--relay"]);
        let (base, relay) = (setup.base.clone(), start(setup).await);
        relay.wait_overlay_peers(1).await;
        film.fetch_from(&relay).await;
        relay.sigkill();
        fs::remove_dir_all(base).unwrap();
    }
}

impl StorageNode {
    /// Which part of a content it stores, from 0 to 255, as it answers a publisher.
    async fn stored(&self, id: &str) -> u8 {
        let address: Address = self.node.shard_addr().await.parse().unwrap();
        let connection = Offerer::connect(address, Config::default()).await.unwrap();
        let kept = connection.kept(&[id.parse().unwrap()]).await.unwrap();
        connection.close().await;
        kept[0]
    }

    /// Kills the node and deletes its disk, so that its key is gone too. Returns its PeerId.
    fn destroy(self) -> String {
        let base = self.node.base.clone();
        self.node.sigkill();
        fs::remove_dir_all(base).unwrap();
        self.peer_id
    }
}

/// Number of nodes that have a whole content.
async fn copies(nodes: &[StorageNode], id: &str) -> usize {
    let stored = join_all(nodes.iter().map(|node| node.stored(id))).await;
    stored.into_iter().filter(|part| *part == u8::MAX).count()
}

async fn wait_copies(nodes: &[StorageNode], id: &str) {
    let all_exist = async || (copies(nodes, id).await >= COPIES).then_some(());
    until(TIMEOUT, "copies of the film", all_exist).await;
}

/// Plays random parts of a film for ever, through a relay whose cache is emptied before each. Panics
/// when a player would stop.
async fn play(relay: Node, id: ContentId) -> Infallible {
    let address: Address = relay.shard_addr().await.parse().unwrap();
    loop {
        relay.call("relay_v1_purge", rpc_params![id]).await;
        let viewer = Viewer::connect(address, None, Config::default()).await.unwrap();
        let (manifest, _) = viewer.manifest(id).await.unwrap();
        for _ in 0..4 {
            let shard = manifest.shards()[rand::random_range(0..manifest.shards().len())];
            let began = Instant::now();
            viewer.fetch(shard.id.into()).await.unwrap();
            let took = began.elapsed();
            assert!(took < BUFFER, "a shard took {took:?}; log:\n{}", relay.log_text());
        }
        viewer.close().await;
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

/// Destroys one storage node of a film after the other. A new one joins after each, and the film can be
/// played all the time.
///
/// The operator of a destroyed node takes it off the list if `retires`; otherwise audits do that, which
/// takes two minutes.
async fn lose_storage_nodes(nodes: usize, losses: usize, film_len: usize, retires: bool) {
    let network = Network::new().await;
    let (first, replacements) = OPERATORS.split_at(nodes);
    let mut nodes = network.add_storage_nodes(first, &[]).await;
    let film = network.publish("film.mp4", film_len).await;
    wait_copies(&nodes, &film.id).await;
    let repair = repair_time(film_len);

    let relay = start(network.setup("relay", &["--relay", "--rpc-methods=unsafe"])).await;
    relay.wait_overlay_peers(1).await;
    let losing = async {
        for operator in &replacements[..losses] {
            let responsible = rpc_params![&film.id];
            let responsible =
                network.validator.call("content_v1_storageNodes", responsible).await[0].clone();
            assert_eq!(responsible["responsible"], true, "{responsible}");
            let lost = nodes.iter().position(|node| node.peer_id == responsible["peer_id"]);
            let lost = nodes.swap_remove(lost.unwrap());
            let operator_of_lost = lost.operator;
            let key = network.key_file(operator_of_lost);
            let lost = lost.destroy();
            let repairing = async {
                nodes.push(network.add_storage_node(*operator, &[]).await);
                if retires {
                    let retire = ["storage", "retire", "--peer", &lost];
                    signed(&network.validator, &retire, &key).await.unwrap();
                }
                let removal = async || network.removal_time(&lost).await;
                let removed = until(3 * TIMEOUT, "the end of a lost storage node", removal).await;
                let all_exist = async || (copies(&nodes, &film.id).await >= COPIES).then_some(());
                until(repair, "the repair of the film", all_exist).await;
                removed.elapsed().unwrap()
            };
            // Side by side, since the fetch of a large film can last longer than the repair.
            let ((), took) = tokio::join!(network.check_through_new_relay(&film), repairing);
            eprintln!("{COPIES} copies {took:?} after the block");
            assert!(took < repair, "{took:?}");
            if retires {
                let before = network.balance(operator_of_lost).await;
                // After the grace period.
                let claim = ["storage", "claim", "--peer", &lost];
                let claimed = async || signed(&network.validator, &claim, &key).await.ok();
                until(TIMEOUT, "the deposit of a retired storage node", claimed).await;
                assert!(network.balance(operator_of_lost).await > before);
            }
        }
    };
    // A task of its own, so that nothing else delays it.
    let mut playing = tokio::spawn(play(relay, film.id.parse().unwrap()));
    tokio::select! {
        ended = &mut playing => match ended.unwrap() {},
        () = losing => playing.abort(),
    }
    network.check_through_new_relay(&film).await;

    let (validator, key) = (&network.validator, network.key_file(PUBLISHER));
    let registration = async |good: &dyn Fn(&Value) -> bool| {
        validator.call_until("content_v1_registration", rpc_params![&film.id], good).await
    };
    let ends = registration(&|_| true).await["ends"].as_u64();
    signed(validator, &["content", "renew", &film.id, "--weeks", "2"], &key).await.unwrap();
    registration(&|content| content["ends"].as_u64() > ends).await;
    signed(validator, &["content", "retire", &film.id], &key).await.unwrap();
    registration(&|content| content["state"] == "retired").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn film_outlives_its_publisher_and_a_storage_node() {
    lose_storage_nodes(3, 1, 20_000_000, true).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes ten minutes; scripts/test.sh --long runs it"]
async fn film_outlives_half_of_its_storage_nodes() {
    lose_storage_nodes(6, 3, 1_000_000_000, false).await;
}
