//! What dApps see while a node gets no new blocks, or finality stands still.

use std::time::Duration;

use jsonrpsee::{
    core::client::{Subscription, SubscriptionClientT as _},
    rpc_params,
    ws_client::{WsClient, WsClientBuilder},
};
use nsn_node::service;
use nsn_runtime::{Header, opaque::Block};
use sc_client_api::HeaderBackend as _;
use sc_consensus::{
    BlockImport as _, BlockImportParams, ForkChoiceStrategy, StateAction, StorageChanges,
};
use serde_json::Value;
use sp_consensus::BlockOrigin;
use sp_runtime::traits::Header as _;

use crate::harness::{Node, Setup, TIMEOUT, with_database};

/// Number of blocks after the last finalised one: 70 minutes without finality.
const BLOCKS: u32 = 1_400;

/// Writes empty blocks into the database of a node that is not running.
async fn write_blocks(parts: &service::Partial) {
    let genesis = parts.client.info().genesis_hash;
    let mut parent = parts.client.header(genesis).unwrap().unwrap();
    for number in 1..=BLOCKS {
        let (state_root, digest) = (parent.state_root, Default::default());
        let header = Header::new(number, parent.extrinsics_root, state_root, parent.hash(), digest);
        let mut import = BlockImportParams::<Block>::new(BlockOrigin::Own, header.clone());
        import.body = Some(Vec::new());
        import.state_action =
            StateAction::ApplyChanges(StorageChanges::Changes(sp_api::StorageChanges::<Block> {
                transaction_storage_root: state_root,
                ..Default::default()
            }));
        import.fork_choice = Some(ForkChoiceStrategy::LongestChain);
        parts.client.import_block(import).await.unwrap();
        parent = header;
    }
}

async fn client(node: &Node) -> WsClient {
    let builder = WsClientBuilder::default().max_buffer_capacity_per_subscription(4_096);
    builder.build(node.rpc_url.replace("http://", "ws://")).await.unwrap()
}

/// Follows the chain up to its best block. Returns the subscription and the number of new blocks.
async fn follow(client: &WsClient) -> (Subscription<Value>, u32) {
    let (method, end) = ("chainHead_v1_follow", "chainHead_v1_unfollow");
    let mut events: Subscription<Value> =
        client.subscribe(method, rpc_params![true], end).await.unwrap();
    let mut blocks = 0;
    loop {
        let event = tokio::time::timeout(TIMEOUT, events.next()).await.unwrap().unwrap().unwrap();
        match event["event"].as_str().unwrap() {
            "initialized" => {}
            "newBlock" => blocks += 1,
            "bestBlockChanged" => return (events, blocks),
            other => panic!("{other} after {blocks} blocks"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn new_follower_stops_none_without_finality() {
    let dir = tempfile::tempdir().unwrap();
    let setup = Setup::of_chain("dev", dir.path(), &["--no-overlay", "--no-grandpa"]);
    with_database(&setup, write_blocks);
    let node = Node::start(&setup);
    let clients = [client(&node).await, client(&node).await];
    let (mut first, blocks) = follow(&clients[0]).await;
    assert_eq!(blocks, BLOCKS);
    assert_eq!(follow(&clients[1]).await.1, BLOCKS);
    let next = tokio::time::timeout(Duration::from_millis(500), first.next()).await;
    assert!(next.is_err(), "the first subscription goes on: {next:?}");
    assert!(node.stop().1.success());
}

#[tokio::test(flavor = "multi_thread")]
async fn node_without_blocks_knows_no_films() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(&Setup::of_chain("local", dir.path(), &["--super-node"]));
    let id = "ab".repeat(32);
    for (method, params) in [
        ("content_v1_registered", rpc_params![]),
        ("content_v1_registration", rpc_params![&id]),
        ("content_v1_storageNodes", rpc_params![&id]),
    ] {
        node.refuses(method, params, "does not know what is registered").await;
    }
    assert!(node.stop().1.success());
}
