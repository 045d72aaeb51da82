//! Commands that take a content id, with the links that people paste.

use sp_keyring::Sr25519Keyring::Alice;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn commands_take_links_and_keep_their_keys_secret() {
    let network = Network::new().await;
    let _nodes = network.add_storage_nodes(&OPERATORS[..2], &[]).await;
    let node = &network.validator;
    let film = network.publish_as(PUBLISHER, "talk.bin", "--link=talk").await;
    let name = format!("{}/talk", PUBLISHER.to_account_id());
    node.call_until("content_v1_link", rpc_params![&name], Value::is_object).await;

    let page = format!("(https://films.example/film/{name}?t=3).");
    assert!(stdout(node.run(&["content", "nodes", &page, "--json"]).await).contains(&film.id));
    network.sign(PUBLISHER, &format!("link set talk --title Talk --content {name}")).await.unwrap();
    for command in ["renew --weeks=1", "take-down", "release"] {
        let done = network.sign(Alice, &format!("content {command} {page}")).await.unwrap();
        assert_eq!(done["content_id"], film.id, "{command}");
    }

    let file = film.file.to_str().unwrap();
    let private =
        outcome(node.run(&["content", "publish", file, "--private", "--json"]).await).unwrap();
    let link = private["link"].as_str().unwrap();
    let (without_key, key) = link.split_once("#k=").unwrap();
    let pasted = format!("{link}&utm_source=x.");
    let fetched = node.run(&["content", "get", &pasted, "-o", "-"]).await;
    assert!(
        fetched.stdout == fs::read(file).unwrap(),
        "{}",
        String::from_utf8_lossy(&fetched.stderr)
    );

    for wrong in [format!("https://films.example/private/#k={key}"), format!("-/unknown#k={key}")] {
        for command in [["relay", "deny", &wrong], ["content", "remove", &wrong]] {
            let error = outcome(node.run(&command).await).unwrap_err();
            assert!(error.contains(" link ") && !error.contains(key), "{error}");
        }
    }

    let output = stdout(node.run(&["relay", "deny", &pasted, "--reason", &pasted]).await);
    let list = fs::read_to_string(node.base.join("denied.txt")).unwrap();
    let id = private["content_id"].as_str().unwrap();
    assert!(list.lines().any(|line| line.starts_with(id)), "{list}");
    assert!(!list.contains(key) && !output.contains(key), "{list}{output}");

    let removed = outcome(node.run(&["content", "remove", without_key, "--json"]).await).unwrap();
    assert_eq!(removed["content_id"], id);
}
