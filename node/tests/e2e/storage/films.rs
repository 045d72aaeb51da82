//! Commands act on a whole film: on one film file, and on all parts of a film that 6e46441 has published.

use super::*;
use crate::released::unpack;

/// Runs a command for a node. Returns its output, or its error, each with the remarks.
async fn command(node: &Node, line: &str) -> Result<String, String> {
    let out = node.run(&line.split(' ').collect::<Vec<_>>()).await;
    let text = String::from_utf8([out.stderr, out.stdout].concat()).unwrap();
    if out.status.success() { Ok(text) } else { Err(text) }
}

async fn registered(node: &Node, is_good: impl Fn(&[Value]) -> bool) -> Vec<Value> {
    let is_good = |list: &Value| is_good(list.as_array().unwrap());
    let list = node.query_until("content_v1_registered", is_good).await;
    list.as_array().unwrap().clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_reach_all_parts_of_older_films() {
    let dir = tempfile::tempdir().unwrap();
    unpack("6e46441", dir.path());
    let args = ["--alice", "--validator", "--force-authoring", "--super-node", "--relay"];
    let node = start(Setup::of_chain("dev", &dir.path().join("v"), &args)).await;
    let before = registered(&node, |list| list.len() == 11).await;
    // The newest come first. Both films have five contents; only the older one was published here.
    let [talk, film] = [1, 6].map(|at| before[at]["content_id"].as_str().unwrap());
    node.call_until("content_v1_storageNodes", rpc_params![talk], |_| true).await;
    let (key, saved) = (key_file(dir.path(), Dave), dir.path().join("saved"));
    fs::create_dir(&saved).unwrap();
    let count =
        async |line: String, word| command(&node, &line).await.unwrap().matches(word).count();
    assert_eq!(count(format!("content get {talk} -o {}", saved.display()), "verified").await, 5);
    assert_eq!(fs::read_dir(&saved).unwrap().count(), 5);
    assert_eq!(count(format!("content nodes {talk}"), "complete").await, 5);
    assert_eq!(count(format!("relay pin --undo {talk}"), "unpinned").await, 5);
    signed(&node, &["content", "renew", film, "--weeks", "2"], &key).await.unwrap();
    signed(&node, &["content", "retire", talk], &key).await.unwrap();
    let after =
        registered(&node, |list| list[1..6].iter().all(|it| it["state"] == "retired")).await;
    assert!(
        after[6..].iter().all(|it| it["ends"].as_u64() > before[6]["ends"].as_u64()),
        "{after:?}"
    );
    assert_eq!(count(format!("relay deny --only {talk}"), "denied ").await, 1);
    assert_eq!(count(format!("content remove {film}"), "removed").await, 5);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes over two minutes; scripts/test.sh --long runs it"]
async fn film_is_one_content_all_its_life() {
    let network = Network::with_week(30).await;
    let nodes = network.add_storage_nodes(&OPERATORS[..2], &[]).await;
    let sample = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/media/sample.mp4");
    let (validator, subtitles) = (&network.validator, network.dir.path().join("film.srt"));
    fs::write(&subtitles, "1\n00:00:01,000 --> 00:00:02,000\nHi\n").unwrap();
    let parts =
        format!("--quality {sample} --audio de={sample} --subtitles en={}", subtitles.display());
    let publish = async |account, terms: &str| {
        let key = network.key_file(account);
        let line = format!(
            "content publish {sample} {parts} --copies 2 {terms} --key-file {}",
            key.display()
        );
        command(validator, &line).await
    };
    let first = publish(PUBLISHER, "--weeks 1").await.unwrap();
    let id = first.lines().last().unwrap();
    let again = publish(PUBLISHER, "--weeks 2").await.unwrap();
    assert!(
        first.contains("paid for until") && again.contains("renewing it until"),
        "{first}{again}"
    );
    assert!(publish(Eve, "--weeks 1").await.unwrap_err().contains("by another account"));
    assert_eq!(registered(validator, |list| list[0]["state"] == "ended").await.len(), 1);

    let (from, copy) = (nodes[0].node.shard_addr().await, network.dir.path().join("copy"));
    let is_served = async |wanted| (get(id, &from, &copy).await.is_ok() == wanted).then_some(());
    until(TIMEOUT, "the rest of the film", async || is_served(false).await).await;
    signed(validator, &["content", "renew", id, "--weeks", "9"], &network.key_file(Eve))
        .await
        .unwrap();
    until(TIMEOUT, "the renewed film", async || is_served(true).await).await;
    signed(validator, &["content", "retire", id], &network.key_file(PUBLISHER)).await.unwrap();
    until(TIMEOUT, "the end of the film", async || is_served(false).await).await;
    assert!(!publish(Eve, "--weeks 1 --own-id").await.unwrap().contains(id));
}
