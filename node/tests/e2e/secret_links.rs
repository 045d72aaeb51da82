//! Which site the links of private films and invitations name.

use std::fs;

use jsonrpsee::rpc_params;
use sp_keyring::Sr25519Keyring::Eve;

use crate::harness::{Node, Setup, free_port, make_file, outcome, relay_setup, stdout};

const NODE_KEY: [u8; 32] = [43; 32];

/// Publishes a film, and returns its link.
async fn link(node: &Node, options: &[&str]) -> String {
    let film = node.base.with_extension("mp4");
    make_file(&film, 1000);

    let command = [&["content", "publish", film.to_str().unwrap(), "--json"], options].concat();
    outcome(node.run(&command).await).unwrap()["link"].as_str().unwrap().to_owned()
}

#[track_caller]
fn assert_names(link: &str, site: &str) {
    assert!(link.starts_with(&format!("{site}/")), "{link} is not at {site}");
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_of_a_stranger_is_named_only_for_public_films() {
    let node = Node::start(&Setup::origin().with_settings("survey_every = '1s'"));
    let stranger = format!("https://127.0.0.1:{}", free_port());
    let setup = relay_setup(&node, &["--region=eu", "--node-key", &hex::encode(NODE_KEY)]).await;
    let _relay = Node::start(&setup.with_settings(&format!("http.public_url = '{stranger}'")));
    node.bind(&NODE_KEY, Eve).await;
    node.query_until("network_v1_relays", |relays| relays[0]["urls"][0] == stranger).await;

    assert_names(&link(&node, &[]).await, &stranger);
    let private = link(&node, &["--private"]).await;
    assert_names(&private, &node.url("").await);
    assert_names(&link(&node, &["--private", "--site", &stranger]).await, &stranger);

    // Older commands add the key to whatever the node answers.
    let id = private.rsplit(['/', '#']).nth(1).unwrap();
    assert!(node.call("network_v1_link", rpc_params![id]).await.is_null());
}

/// Checks the links of a node whose certificate has these names. `host` is `None` for its plain HTTP.
async fn check_certificate(names: [&str; 2], settings: &str, host: Option<&str>) {
    let setup = Setup::origin().with(&["--node-key", &hex::encode(NODE_KEY)]);
    let made = rcgen::generate_simple_self_signed(names.map(str::to_owned)).unwrap();
    let pem = setup.base.with_extension("pem");
    fs::write(&pem, made.cert.pem() + &made.signing_key.serialize_pem()).unwrap();

    let port = free_port();
    let node = Node::start(&setup.with_settings(&format!(
        "survey_every = '1s'\n[http]\nhttps_listen_addr = '127.0.0.1:{port}'\ncertificate = {pem:?}\nkey = {pem:?}\n\
         upload.room = '1GiB'\n{settings}"
    )));
    node.bind(&NODE_KEY, Eve).await;
    node.query_until("network_v1_status", |status| status["nodes"][0]["urls"][0].is_string()).await;

    let local = node.url("").await;
    let site = host.map_or(local, |host| format!("https://{host}:{port}"));
    assert_names(&stdout(node.run(&["upload", "invite", "anna"]).await), &site);
    assert_names(&link(&node, &["--private"]).await, &site);
}

#[tokio::test(flavor = "multi_thread")]
async fn stated_host_is_named_under_a_wildcard() {
    let settings = "host = 'three.club.example'";
    check_certificate(["*.club.example", "club.example"], settings, Some("three.club.example"))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn name_beside_a_wildcard_counts_only_if_it_leads_to_the_node() {
    // These names need no name server.
    check_certificate(["*.club.example", "localhost"], "", Some("localhost")).await;
    check_certificate(["*.club.example", "203.0.113.7"], "", None).await;
}
