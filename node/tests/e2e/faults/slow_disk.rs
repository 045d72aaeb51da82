//! A disk that takes long to write.

use std::path::Path;

use super::strace;
use crate::{
    harness::{Node, Setup},
    upgrade::slot,
};

/// A node with all roles publishes and serves, and makes its blocks meanwhile, although some calls take
/// long. `slow` returns strace's options for a base path.
async fn works_in_time(slow: impl Fn(&Path) -> Vec<String>) {
    let dir = tempfile::tempdir().unwrap();
    let mut setup = Setup::validator(&["--super-node", "--relay"]);
    let options = slow(&setup.base);
    let options: Vec<_> = options.iter().map(String::as_str).collect();
    let Some(runner) = strace(&dir.path().join("trace"), &options) else { return };
    setup.runner = runner;
    let node = Node::start(&setup);
    node.wait_height(1).await;
    node.publish_film("film.mp4", 3_500_000).await.fetch_from(&node).await;
    node.wait_height(6).await;
    let slots = slot(&node, 6).await - slot(&node, 1).await;
    // Other tests run beside this one, so it may miss some.
    assert!(slots <= 10, "{slots} slots for 5 blocks; log:\n{}", node.log_text());
}

#[tokio::test(flavor = "multi_thread")]
async fn validator_makes_blocks_beside_slow_syncs() {
    let options = ["-e", "trace=fsync,fdatasync", "-e", "inject=fsync,fdatasync:delay_exit=300000"];
    works_in_time(|_| options.map(str::to_owned).into()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn validator_makes_blocks_on_a_slow_database() {
    let options = ["-e", "trace=write", "-e", "inject=write:delay_exit=20000", "-P"];
    works_in_time(|base| {
        let log = base.join("chains/nsn_dev_fast/paritydb/full/log0");
        options.into_iter().chain(log.to_str()).map(str::to_owned).collect()
    })
    .await;
}
