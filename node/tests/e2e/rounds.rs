//! Concluded GRANDPA rounds do not stay in the database.

use codec::Encode as _;
use sc_client_api::AuxStore as _;

use crate::{
    harness::{Node, Setup, stop_all, with_database},
    released::unpack,
};

fn stored_rounds(setup: &Setup) -> usize {
    with_database(setup, async |parts| {
        let keys = (0..2_000_u64).map(|round| (b"grandpa_concluded_rounds", round).encode());
        keys.filter(|key| parts.client.get_aux(key).unwrap().is_some()).count()
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn rounds_of_a_released_version_are_deleted() {
    let dir = tempfile::tempdir().unwrap();
    unpack("b303d338", dir.path());
    let setup = Setup::of_chain("dev", &dir.path().join("r"), &["--no-overlay"]);
    assert!(stored_rounds(&setup) > 20);

    let node = Node::start(&setup);
    node.wait_log("Idle");
    stop_all([node]);
    assert_eq!(stored_rounds(&setup), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn new_rounds_are_deleted() {
    let setup = Setup::validator(&["--no-overlay"]);
    let node = Node::start(&setup);
    node.query_until("grandpa_roundState", |state| state["best"]["round"].as_u64() > Some(12))
        .await;

    stop_all([node]);
    assert!(stored_rounds(&setup) <= 4);
}
