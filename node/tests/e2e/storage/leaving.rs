//! No film is lost by a command: machines that leave, and commands that destroy a film.

use std::{
    io::Write as _,
    process::{Command, Stdio},
};

use sp_keyring::Sr25519Keyring::Alice;

use super::{takedown::wait_status, *};
use crate::harness::{curl, files, has_clients, publish};

const MAY_GO: &str = "and its machine can be switched off";

impl Network {
    /// Runs a command without `--json`. Returns standard error, followed by standard output.
    async fn say(&self, account: Sr25519Keyring, line: &str) -> String {
        let line = format!("{line} --key-file {}", self.key_file(account).display());
        let out = self.validator.run(&Vec::from_iter(line.split(' '))).await;
        String::from_utf8(out.stderr.clone()).unwrap() + &stdout(out)
    }

    /// Binds a node, and waits until the validator has seen its roles. Returns the command that removes it.
    async fn enrol(&self, node: &Node, account: Sr25519Keyring) -> String {
        node.wait_height(self.validator.height().await).await;
        signed(node, &["peer", "bind"], &self.key_file(account)).await.unwrap();

        let peer = node.peer_id().await;
        let is_seen = |it: &Value| it["peer_id"] == peer && it["state"] == "up";
        let lists_it = |status: &Value| status["nodes"].as_array().unwrap().iter().any(is_seen);
        self.validator.query_until("network_v1_status", lists_it).await;
        format!("network remove {}", peer.as_str().unwrap())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn super_node_is_needed_until_a_staying_one_has_its_films() {
    if !has_clients() {
        return;
    }
    let network = Network::new().await;
    let roles = ["--super-node", "--relay", "--rpc-methods=unsafe"];
    let old = start(network.setup("old", &roles).with_settings("http.upload.room = '1GiB'")).await;
    let settings = "shards.server.overlay.enabled = false";
    let new = start(network.setup("new", &roles).with_settings(settings)).await;
    let (remove_old, remove_new) =
        tokio::join!(network.enrol(&old, Bob), network.enrol(&new, Dave));
    let peer = old.peer_id().await;
    network.validator.refuses("network_v1_handover", rpc_params![peer], "not being unbound").await;

    let file = network.dir.path().join("Wedding.mp4");
    make_file(&file, 100_000);
    let invited = old.call("upload_v1_invite", rpc_params!["anna", 1 << 20, 1]).await;
    old.upload(invited["token"].as_str().unwrap(), &file).await;
    let id = old.query("content_v1_list").await[0]["content_id"].as_str().unwrap().to_owned();
    let film = Film { file, id };

    wait_status(&new, &film, 200).await;
    let said = network.say(Bob, &remove_old).await;
    assert!(said.contains("Wedding") && !said.contains(MAY_GO), "a cache counts: {said}");

    publish(&new, &film.file).await;
    let may_go = async || network.say(Bob, &remove_old).await.contains(MAY_GO).then_some(());
    until(TIMEOUT, "the verification of the other copy", may_go).await;

    let second = network.sign(Dave, &remove_new).await.unwrap();
    assert_eq!(second["only_copies"][0]["content_id"], film.id, "a leaving node counts: {second}");

    stdout(old.run(&["relay", "drain"]).await);
    let said = network.say(Bob, &remove_old).await;
    assert!(said.contains("cannot know") && !said.contains(MAY_GO), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn permission_to_switch_off_stays_true() {
    if !has_clients() {
        return;
    }
    let network = Network::new().await;
    let roles = ["--super-node", "--rpc-methods=unsafe"];
    let setup = network.setup("old", &roles).with_settings("http.upload.room = '1GiB'");
    let old = start(setup.clone()).await;
    let new = start(network.setup("new", &roles)).await;
    let (remove, _) = tokio::join!(network.enrol(&old, Bob), network.enrol(&new, Dave));
    let film = old.publish_film("film.bin", 3_000_000).await;
    publish(&new, &film.file).await;
    let invited = old.call("upload_v1_invite", rpc_params!["anna", 1 << 20, 1]).await;
    let token = invited["token"].as_str().unwrap();
    let begun = old.begin_upload(token, 4).await;

    // The index of the staying node still counts a deleted shard.
    let shards = new.base.join("shards");
    let is_full = |file: &PathBuf| file.metadata().unwrap().len() == 1 << 20;
    let lost = files(&shards).iter().map(|name| shards.join(name)).find(is_full).unwrap();
    fs::remove_file(&lost).unwrap();
    let is_verified = async || {
        let answer = network.sign(Bob, &remove).await.unwrap();
        assert_eq!(answer["needed"], true, "an upload has begun");
        (answer["only_copies"] == json!([])).then_some(())
    };
    until(TIMEOUT, "the verification", is_verified).await;
    assert!(lost.exists(), "the last copy counts before its repair");

    let is_leaving = async |node: &Node| {
        let options = ["--oauth2-bearer", token, "-T", film.file.to_str().unwrap()];
        let upload = curl(&node.url("/v1/uploads/").await, &options).await;
        assert!(upload.status == 403 && upload.text().contains("leaving"), "{}", upload.text());
        node.refuses("upload_v1_invite", rpc_params!["ben", 1 << 20, 1], "leaving").await;
        let published = node.run(&["content", "publish", film.file.to_str().unwrap()]).await;
        assert!(outcome(published).unwrap_err().contains("relay stay"));
        assert!(node.doctor_warns("leaving").await);
    };
    is_leaving(&old).await;
    old.continue_upload(&begun, 0, "text").await;
    assert_eq!(old.uploaded_text(&begun).await, "text");
    let late = network.sign(Bob, &remove).await.unwrap()["only_copies"][0]["content_id"].take();
    stdout(old.run(&["content", "remove", late.as_str().unwrap()]).await);
    let said = network.say(Bob, &remove).await;
    assert!(said.contains(MAY_GO) && !said.contains("warning"), "{said}");

    // During a reboot, nothing is known.
    let peer = old.peer_id().await;
    old.sigkill();
    let is_lost = |it: &Value| it["peer_id"] == peer && it["state"] == "unreachable";
    let shows_loss = |status: &Value| status["nodes"].as_array().unwrap().iter().any(is_lost);
    network.validator.query_until("network_v1_status", shows_loss).await;
    let answer = network.sign(Bob, &remove).await.unwrap();
    assert_eq!((&answer["needed"], &answer["only_copies"]), (&json!(true), &Value::Null));

    let old = start(setup.clone()).await;
    is_leaving(&old).await;
    assert!(stdout(old.run(&["relay", "stay"]).await).contains("takes new films"));
    old.publish_film("later.bin", 1_000).await;
    let said = network.say(Bob, &remove).await;
    assert!(said.contains("cannot know") && !said.contains(MAY_GO), "{said}");

    stdout(old.run(&["relay", "stay", "--undo"]).await);
    let answer = network.sign(Bob, &remove).await.unwrap();
    assert_eq!(answer["only_copies"][0]["title"], "later.bin");

    // It starts without the folder of its films.
    let films = old.base.join("shards");
    assert!(old.stop().1.success());
    fs::rename(&films, films.with_extension("away")).unwrap();
    let old = start(setup).await;
    old.wait_problem("contents_missing").await;
    let answer = network.sign(Bob, &remove).await.unwrap();
    assert_eq!((&answer["needed"], &answer["only_copies"]), (&json!(true), &Value::Null));
    let listed = old.run(&["content", "list"]).await;
    assert!(String::from_utf8_lossy(&listed.stderr).contains("has 0 contents"), "{listed:?}");
    assert_eq!(curl(&old.url("/health").await, &[]).await.status, 503);
}

#[tokio::test(flavor = "multi_thread")]
async fn drained_super_node_that_was_never_seen_serving_is_needed() {
    let network = Network::new().await;
    let node = start(network.setup("drained", &["--super-node", "--rpc-methods=unsafe"])).await;
    stdout(node.run(&["relay", "drain"]).await);

    let remove = network.enrol(&node, Bob).await;
    let said = network.say(Bob, &remove).await;
    assert!(said.contains("cannot know") && !said.contains(MAY_GO), "{said}");

    let peer = node.peer_id().await;
    node.stop();
    network
        .validator
        .refuses("network_v1_handover", rpc_params![peer], "does not list its films")
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn storage_node_holds_its_film_after_the_grace_period() {
    let network = Network::new().await;
    let nodes = network.add_storage_nodes(&[Bob, Charlie], &[]).await;
    let film = network.publish_as(PUBLISHER, "film.bin", "--weeks=2").await;
    let validator = &network.validator;
    let wait_state = async |state: &str| {
        let publisher = rpc_params![PUBLISHER.to_account_id()];
        let has_state = |page: &Value| page["contents"][0]["copy_state"] == state;
        validator.call_until("content_v1_byPublisher", publisher, has_state).await;
    };
    wait_state("complete").await;

    // The successors have no room for the film.
    let settings = network.dir.path().join("full.toml");
    fs::write(&settings, "shards.store.origin_blobs = 1").unwrap();
    let full = network
        .add_storage_nodes(&[Dave, Eve], &["--nsn-config", settings.to_str().unwrap()])
        .await;
    let remove = async |node: &StorageNode| {
        network.sign(node.operator, &format!("network remove {}", node.peer_id)).await.unwrap()
    };
    join_all(nodes.iter().map(remove)).await;
    validator.wait_height(validator.height().await + 6 * GRACE).await;

    assert_eq!(copies(&full, &film.id).await, 0);
    assert_eq!(remove(&nodes[0]).await["needed"], true);
    wait_state("lacking").await;
    let holders = stdout(validator.run(&["content", "nodes", &film.id]).await);
    assert!(
        holders.lines().any(|it| it.starts_with("complete") && it.ends_with("leaving")),
        "{holders}"
    );
    let renewed = network.sign(PUBLISHER, "content renew --all --weeks=9").await.unwrap();
    assert_eq!(renewed["skipped"], json!([]));

    let successor = [network.add_storage_node(Ferdie, &[]).await];
    join_all(full.iter().map(remove)).await;
    let may_go = async || (remove(&nodes[0]).await["needed"] == false).then_some(());
    until(TIMEOUT, "the end of the handover", may_go).await;
    assert_eq!(copies(&successor, &film.id).await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_name_the_film_and_release_asks_at_a_terminal() {
    let network = Network::new().await;
    let _nodes = network.add_storage_nodes(&[Bob, Charlie], &[]).await;
    let publisher = Dave.to_account_id().to_ss58check();
    for (account, command) in [(Dave, "retire"), (Alice, "take-down"), (Alice, "release")] {
        let film = network.publish_as(Dave, command, "--title=Harbour").await;
        let said = network.say(account, &format!("content {command} {}", film.id)).await;
        assert!(
            said.contains(&format!("\"Harbour\" of {publisher}, paid for in 2 copies")),
            "{said}"
        );
        assert_eq!(said.contains("is not taken down"), command == "release", "{said}");
    }

    let key = network.key_file(Alice);
    for (options, answer, state) in
        [("", "n", "active"), ("", "y", "retired"), ("--json", "n", "retired")]
    {
        let film = network.publish_as(Dave, &format!("asked{options}"), "").await;
        let rpc = &network.validator.rpc_url;
        let command = format!(
            "'{}' content release {} --key-file {key:?} --rpc {rpc} {options}",
            *NODE, film.id
        );

        // `script` gives the command a terminal.
        let mut script = Command::new("script");
        script.args(["-qec", &command, "/dev/null"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut running = script.spawn().unwrap();
        writeln!(running.stdin.as_mut().unwrap(), "{answer}").unwrap();
        let screen = String::from_utf8(running.wait_with_output().unwrap().stdout).unwrap();

        assert_eq!(screen.contains("[y/N]"), options.is_empty(), "{screen}");
        let found = network.validator.call("content_v1_registration", rpc_params![&film.id]).await;
        assert_eq!(found["state"], state, "{screen}");
    }
}
