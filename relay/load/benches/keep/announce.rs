//! `keep.announce`: a super-node that has many more shards than the directory lists.

use crate::{
    Failure, Outcome, Outcomes, library,
    net::{
        TIMEOUT, Work, all_announced, block_on, found as count_found, provide, quiet,
        wait_for_status,
    },
    stats::{real, rounded},
    validator::Validator,
};
use futures::future::{BoxFuture, ready};
use libp2p::PeerId;
use nsn_load::node::deps;
use nsn_p2p::{
    Overlay, Standing,
    dht::{self, Key, ProvideError},
};
use nsn_relay::{
    BlobId, Config, ContentId, Deps, Directory, DirectoryError, ProvideClass, ProviderRecord,
    ShardId, Source, SuperNode,
};
use nsn_testnet::{GENESIS, Node, Testnet, numbered};
use serde_json::{Value, json};
use std::{
    fs,
    io::{Write as _, stderr},
    net::Ipv4Addr,
    path::Path,
    process::Command,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};
use tokio_util::sync::CancellationToken;

const FILMS: u32 = 1_000;
const QUICK_FILMS: u32 = 50;
/// Nodes of the directory beside the super-node.
const NODES: u32 = 100;
/// Shard keys that are announced for comparison.
const SHARD_KEYS: u32 = 10_000;
const QUICK_SHARD_KEYS: u32 = 1_000;
/// Lookups in flight.
const READS_AT_ONCE: usize = 64;
const MESSAGES: f64 = 1.0 / 300.0;
const START_S: f64 = 10.0;

fn films(quick: bool) -> u32 {
    if quick { QUICK_FILMS } else { FILMS }
}

/// The directory of an overlay node, and its maximum number of keys.
struct OverlayDirectory(Overlay, usize);

fn key(record: ProviderRecord) -> Key {
    match record {
        ProviderRecord::Shard(ShardId(BlobId(id))) => Key::shard(&id),
        ProviderRecord::Content(ContentId(BlobId(id))) => Key::content(&id),
    }
}

impl Directory for OverlayDirectory {
    fn sources(&self, _: BlobId) -> BoxFuture<'_, Result<Vec<Source>, DirectoryError>> {
        Box::pin(ready(Ok(Vec::new())))
    }

    fn super_nodes(
        &self,
        _: Vec<PeerId>,
        _: usize,
    ) -> BoxFuture<'_, Result<Vec<SuperNode>, DirectoryError>> {
        Box::pin(ready(Ok(Vec::new())))
    }

    fn provide(
        &self,
        records: Vec<(ProviderRecord, ProvideClass)>,
    ) -> BoxFuture<'_, Result<(), DirectoryError>> {
        let list = records.into_iter().map(|(record, _)| (key(record), dht::ProvideClass::Kept));
        let failed =
            |error: ProvideError| DirectoryError { reason: error.to_string(), unreachable: vec![] };
        Box::pin(async move { self.0.dht.provide_list(list.collect()).await.map_err(failed) })
    }

    fn max_records(&self, _: ProvideClass) -> usize {
        self.1
    }
}

/// Messages with which a node has announced its keys: requests and their responses, and records, of
/// which one message carries many.
async fn messages(node: &Node) -> Result<f64, Failure> {
    let done = node.overlay.dht.status().await?.sweep.done;
    let asked = 2 * done.tells;
    Ok(Work::of(node, "explore").messages() + real(done.records + asked))
}

/// The directory has space for the films only, and the super-node also announces their shards.
pub(crate) fn found(quick: bool) -> Outcomes {
    let (films, shard_keys) = (films(quick), if quick { QUICK_SHARD_KEYS } else { SHARD_KEYS });
    block_on(async {
        let dir = tempfile::tempdir()?;
        let folder = dir.path().join("shards");
        writeln!(stderr(), "  {films} films of {} shards without data ...", library::SHARDS)?;
        let contents = library::write(&folder, films)?;

        let net = Testnet::join(NODES, quiet).await?;
        let mut config = nsn_testnet::config();
        quiet(&mut config);
        for bootnode in net.nodes.iter().take(2) {
            config.bootstrap.bootnodes.push(bootnode.address().await?);
        }
        let by_shards = Node::start(config.clone(), numbered(NODES)?, GENESIS, &net.reputation)?;
        config.dht.max_kept = contents.len();
        let publisher = Node::start(config, numbered(NODES + 1)?, GENESIS, &net.reputation)?;
        // Like a super-node, which is bound to an account.
        for node in [&publisher, &by_shards] {
            net.reputation.set(node.identity.key(), Some(Standing::NEUTRAL));
            node.wait_for("peers in the routing table", |c| c.routing_table >= 10).await?;
        }

        writeln!(stderr(), "  {shard_keys} keys of shards ...")?;
        let shards = (0..shard_keys).map(|n| key(ProviderRecord::Shard(library::shard(films, n))));
        provide(&by_shards, shards).await?;
        all_announced(&by_shards).await?;
        let a_shard = messages(&by_shards).await? / f64::from(shard_keys);

        writeln!(stderr(), "  {films} keys of contents, while their shards compete ...")?;
        let stop = CancellationToken::new();
        let service = serve(
            &folder,
            OverlayDirectory(publisher.overlay.clone(), contents.len()),
            stop.clone(),
        )?;
        let started = Instant::now();
        wait_for_status(&publisher, |status| status.provided >= contents.len()).await?;
        all_announced(&publisher).await?;
        let (announcing, sent) = (started.elapsed(), messages(&publisher).await?);

        let provider = publisher.peer_id();
        publisher.vanish();
        stop.cancel();
        service.await??;
        let keys = contents.iter().map(|id| key(ProviderRecord::Content(*id)));
        let read = count_found(&net.nodes, keys, provider, READS_AT_ONCE).await;
        net.stop().await?;

        let shards = f64::from(films) * f64::from(library::SHARDS);
        Ok(vec![
            Outcome {
                bench: "keep.announce.found",
                value: rounded(real(read.try_into()?) / f64::from(films)),
                unit: "share of films found",
                better: "higher",
                target: Some(1.0),
                detail: json!({
                    "films": films,
                    "shards": shards,
                    "nodes": NODES,
                    "seconds_to_announce": rounded(announcing.as_secs_f64()),
                }),
            },
            Outcome {
                bench: "keep.announce.messages",
                value: rounded(sent / (a_shard * shards)),
                unit: "x a key for each shard",
                better: "lower",
                target: Some(MESSAGES),
                detail: json!({
                    "messages_a_film": rounded(sent / f64::from(films)),
                    "messages_a_shard": rounded(a_shard),
                    "shard_keys": shard_keys,
                }),
            },
        ])
    })
}

type Running = tokio::task::JoinHandle<Result<(), nsn_relay::RunError>>;

/// Starts the shard service of a super-node with the data in `folder`.
fn serve(
    folder: &Path,
    directory: OverlayDirectory,
    stop: CancellationToken,
) -> Result<Running, Failure> {
    let mut config = Config::default();
    config.server.listen_addr = (Ipv4Addr::LOCALHOST, 0).into();
    config.store.origin_blobs = usize::MAX;
    config.cache.scrub_rate = 0;
    let deps = Deps { origin_dir: Some(folder.to_owned()), ..deps(Arc::new(directory)) };
    let (_, driver) = nsn_relay::build(config, deps)?;
    Ok(tokio::spawn(driver.run(stop)))
}

/// Starts a real super-node with these films.
pub(crate) fn start(quick: bool) -> Outcomes {
    let program = Validator::program()?;
    let films = films(quick);
    let dir = tempfile::tempdir()?;
    let settings = dir.path().join("node.toml");
    fs::write(&settings, library::SETTINGS)?;
    library::write(&dir.path().join("data/shards"), films)?;
    let mut command = Command::new(program);
    command.arg("--super-node").arg("--nsn-config").arg(settings);
    command.args(["--overlay-listen-addr", "/ip4/127.0.0.1/udp/0/quic-v1"]);
    let began = Instant::now();
    let node = Validator::start(command, &dir.path().join("data"))?;
    let answering = began.elapsed();
    let is_serving = |status: &Value| status.pointer("/listen_addrs/0").is_some();
    // The service has no status before it runs.
    while !node.call("relay_v1_status", json!([])).is_ok_and(|status| is_serving(&status)) {
        if began.elapsed() > TIMEOUT {
            return Err("the shard service did not start".into());
        }
        thread::sleep(Duration::from_millis(20));
    }
    let serving = began.elapsed();
    let listed = node.call("content_v1_list", json!([]))?;
    Ok(vec![Outcome {
        bench: "keep.announce.start_s",
        value: rounded(serving.as_secs_f64()),
        unit: "s",
        better: "lower",
        target: Some(START_S),
        detail: json!({
            "shards": f64::from(films) * f64::from(library::SHARDS),
            "films_listed": listed.as_array().map(Vec::len),
            "until_rpc_answers_s": rounded(answering.as_secs_f64()),
            "page_cache": "warm",
        }),
    }])
}
