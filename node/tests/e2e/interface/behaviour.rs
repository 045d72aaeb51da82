//! What scripts observe: exit statuses, plain and `--json` output, HTTP statuses and error codes of JSON-RPC.
//!
//! Each line has a command or request with its result. Words in capitals stand for values of the released data.

use std::{fs, path::Path};

use jsonrpsee::rpc_params;
use serde_json::{Value, json};
use sp_keyring::Sr25519Keyring::{Dave, Ferdie};

use super::{Lines, fields};
use crate::harness::{Node, TIMEOUT, curl, free_port, key_file, run, until};

/// Commands of `nsn-node`, in the order in which they run.
const COMMANDS: &[&str] = &[
    "--version",
    "nope",
    "content list --nope",
    "content get nope",
    "config --nsn-config DIR/missing.toml",
    "content list --rpc-url NO_NODE",
    "relay status --rpc-url NO_NODE",
    "health --rpc-url NO_NODE",
    "health --rpc-url ORIGIN",
    "content list --json --rpc-url ORIGIN",
    "content list --all --json --rpc-url ORIGIN",
    "content show FILM --json --rpc-url ORIGIN",
    "content show PREFIX --rpc-url ORIGIN",
    "content show UNKNOWN --rpc-url ORIGIN",
    "content get FILM -o DIR/copy.mp4 --json --rpc-url ORIGIN",
    "content get DENIED -o DIR/denied.wav --rpc-url RELAY",
    "content remove PREFIX --rpc-url ORIGIN",
    "content nodes UNKNOWN --rpc-url ORIGIN",
    "content publish DIR/missing.mp4 --rpc-url ORIGIN",
    "content publish DIR/en.srt --json --rpc-url ORIGIN",
    "content publish DIR/sample.mp4 --faststart --json --rpc-url ORIGIN",
    "content publish DIR/sample.mp4 --subtitles en=DIR/en.srt --poster DIR/poster.jpg --json --rpc-url ORIGIN",
    "content renew FILM --weeks 1 --print-call --json --rpc-url ORIGIN",
    "content renew FILM --weeks 1 --key-file STRANGER --json --rpc-url ORIGIN",
    "content retire FILM --key-file STRANGER --rpc-url ORIGIN",
    "account balance ACCOUNT --json --rpc-url ORIGIN",
    "account send ACCOUNT 99999999999999 --key-file STRANGER --rpc-url ORIGIN",
    "channel show ACCOUNT --json --rpc-url ORIGIN",
    "live --listen 0.0.0.0:0 --rpc-url ORIGIN",
    "relay status --json --rpc-url ORIGIN",
    "storage status --json --rpc-url ORIGIN",
    "validator remove ACCOUNT --key-file STRANGER --rpc-url ORIGIN",
    "account balance ACCOUNT --rpc-url ORIGIN",
    "account send ACCOUNT 1 --key-file STRANGER --rpc-url ORIGIN",
    "account send ACCOUNT 1 --print-call --rpc-url ORIGIN",
    "channel show ACCOUNT --rpc-url ORIGIN",
    "content get FILM -o DIR/plain.mp4 --rpc-url ORIGIN",
    "content get SITE/film/ACCOUNT/talk -o DIR/linked.mp4 --json --rpc-url ORIGIN",
    "content list --rpc-url ORIGIN",
    "content list --all --rpc-url ORIGIN",
    "content publish DIR/sample.mp4 --rpc-url ORIGIN",
    "content publish DIR/sample.mp4 --private --rpc-url ORIGIN",
    "key generate --file DIR/new.key",
    "key inspect STRANGER",
    "link list ACCOUNT --rpc-url ORIGIN",
    "link list ACCOUNT --json --rpc-url ORIGIN",
    "link remove talk --key-file STRANGER --rpc-url ORIGIN",
    "upload invite guests --rpc-url ORIGIN",
    "upload invite guests --json --rpc-url ORIGIN",
    "upload invite guests --rpc-url RELAY",
    "upload list --rpc-url ORIGIN",
    "upload list --json --rpc-url ORIGIN",
    "upload revoke guests --remove --rpc-url ORIGIN",
    "content list --publisher ACCOUNT --json --rpc-url ORIGIN",
    "content raise-copies FILM --copies 3 --key-file STRANGER --rpc-url ORIGIN",
    "content release FILM --key-file STRANGER --rpc-url ORIGIN",
    "content renew --all --key-file STRANGER --json --rpc-url ORIGIN",
    "content spare FILM --key-file STRANGER --rpc-url ORIGIN",
    "key address STRANGER",
    "upload list --links --rpc-url ORIGIN",
    "gossip publish tasks hello --allow-no-peers --rpc-url ORIGIN",
    "gossip publish tasks 0x6869 --hex --allow-no-peers --json --rpc-url ORIGIN",
    "gossip publish tasks 0x686 --hex --allow-no-peers --rpc-url ORIGIN",
    "gossip publish weather hello --rpc-url ORIGIN",
    "gossip follow tasks --own --count 1 --json --rpc-url ORIGIN",
    "peer list --json --rpc-url ORIGIN",
    "peer explain PEER --json --rpc-url ORIGIN",
    "peer explain nope --rpc-url ORIGIN",
    "relay resume --rpc-url RELAY",
    "root show --rpc-url ORIGIN",
    "root show --json --rpc-url ORIGIN",
    "root approve UNKNOWN --key-file STRANGER --rpc-url ORIGIN",
    "root cancel UNKNOWN --key-file STRANGER --rpc-url ORIGIN",
    "root hand-over ACCOUNT --key-file STRANGER --rpc-url ORIGIN",
    "root referee ACCOUNT --undo --key-file STRANGER --json --rpc-url ORIGIN",
    "root send ACCOUNT 1 --key-file STRANGER --rpc-url ORIGIN",
    "upload retry --rpc-url ORIGIN",
    "upload retry --json --rpc-url ORIGIN",
];

/// Addresses for curl, with its options.
const REQUESTS: &[&str] = &[
    "SITE/nope",
    "SITE/v1/content/nope",
    "SITE/v1/content/UNKNOWN",
    "SITE/v1/content/UNKNOWN -H Cache-Control:only-if-cached",
    "SITE/v1/content/FILM",
    "SITE/v1/content/FILM --head",
    "SITE/v1/content/FILM -X POST",
    "SITE/v1/content/FILM -X OPTIONS",
    "SITE/v1/content/FILM -r 999999999-",
    "SITE/v1/content/FILM -H If-None-Match:\"FILM\"",
    "SITE/v1/content/FILM.m3u8",
    "SITE/v1/content/FILM.m3u8 --location",
    "SITE/v1/content/FILM/poster.jpg",
    "SITE/v1/content/FILM/nope",
    "SITE/v1/oembed?url=SITE/watch/FILM",
    "SITE/v1/oembed?url=SITE/watch/FILM&format=xml",
    "SITE/v1/live/nope.m3u8",
    "SITE/watch/UNKNOWN",
    "SITE/channel/ACCOUNT",
    "SITE/channel/ACCOUNT.json",
    "SITE/channel/ACCOUNT.rss",
    "SITE/film/ACCOUNT/talk",
    "SITE/film/ACCOUNT/nope",
    "SITE/embed/ACCOUNT/talk",
    "SITE/v1/link/ACCOUNT/talk",
    "SITE/v1/link/ACCOUNT/talk.mp4",
    "SITE/network",
    "SITE/upload",
    "SITE/v1/uploads",
    "SITE/v1/uploads -X OPTIONS",
    "SITE/v1/uploads --oauth2-bearer nope",
    "SITE/v1/removals",
    "CACHE/v1/uploads",
    "CACHE/v1/content/DENIED",
    "CACHE/watch/DENIED",
];

/// Methods of JSON-RPC that are called without parameters, with options of curl.
const CALLS: &[&str] = &[
    "nope",
    "content_v1_registration",
    "system_name -H Origin:https://other.example",
    "p2p_v1_bans",
    "p2p_v1_bans --http1.0",
    "p2p_v1_bans -H Origin:https://other.example",
];

/// The words in capitals, with their values.
struct Values(Vec<(&'static str, String)>);

impl Values {
    async fn of(origin: &Node, relay: &Node, dir: &Path) -> Self {
        let registered = origin.query_until("content_v1_registered", |_| true).await;
        let id_of = |title: &str| {
            let content = registered.as_array().unwrap().iter().find(|film| film["title"] == title);
            content.unwrap()["content_id"].as_str().unwrap().to_owned()
        };
        Self(vec![
            ("FILM", id_of("film.mp4")),
            ("PREFIX", id_of("film.mp4")[..16].to_owned()),
            ("DENIED", id_of("denied.wav")),
            ("UNKNOWN", "ab".repeat(32)),
            ("ORIGIN", origin.rpc_url.clone()),
            ("PEER", relay.peer_id().await.as_str().unwrap().to_owned()),
            ("RELAY", relay.rpc_url.clone()),
            ("NO_NODE", format!("http://127.0.0.1:{}", free_port())),
            ("SITE", origin.url("").await),
            ("CACHE", relay.url("").await),
            ("ACCOUNT", Dave.to_account_id().to_string()),
            ("DIR", dir.display().to_string()),
            ("STRANGER", key_file(dir, Ferdie).display().to_string()),
        ])
    }

    fn fill(&self, line: &str) -> String {
        self.0.iter().fold(line.to_owned(), |line, (word, value)| line.replace(word, value))
    }
}

/// Adds the results at two nodes with the released data. `dir` gets the files of commands.
pub(super) async fn collect(origin: &Node, relay: &Node, dir: &Path, lines: &mut Lines) {
    fs::write(dir.join("sample.mp4"), include_bytes!("../../../../scripts/media/sample.mp4"))
        .unwrap();
    fs::write(dir.join("en.srt"), "1\n00:00:01,000 --> 00:00:04,000\nHello\n").unwrap();
    fs::write(dir.join("poster.jpg"), "a poster").unwrap();
    let values = Values::of(origin, relay, dir).await;
    relay.query_until("relay_v1_status", |status| status["denied"]["registered"] == 1).await;

    let film = values.fill("FILM");
    let is_whole = async || {
        // The call fails until the node has made a block, since those of the released data are old.
        let status = origin.try_call("storage_v1_status", rpc_params![]).await.ok()?;
        let is_served = origin.curl_content(&film).await.status == 200;
        (is_served && status["whole"] == status["contents"]).then_some(())
    };
    until(TIMEOUT, "the released film", is_whole).await;

    for command in COMMANDS {
        add_command(command, &values, lines).await;
    }

    for request in REQUESTS {
        let filled = values.fill(request);
        let words: Vec<_> = filled.split(' ').collect();
        let fetched = curl(words[0], &words[1..]).await;
        lines.insert(format!("status {request}: {}", fetched.status));
        if let Ok(answer) = serde_json::from_slice(&fetched.body) {
            fields("http", request, &answer, lines);
        }
    }

    for call in CALLS {
        let words: Vec<_> = call.split(' ').collect();
        let body = json!({ "jsonrpc": "2.0", "id": 1, "method": words[0] }).to_string();
        let options = [&["-H", "Content-Type:application/json", "-d", &body], &words[1..]].concat();
        let fetched = curl(&origin.rpc_url, &options).await;

        let answer: Value = serde_json::from_slice(&fetched.body).unwrap_or_default();
        let code = answer["error"]["code"].as_i64().unwrap_or(0);
        lines.insert(format!("status {call}: {}, error {code}", fetched.status));
    }
}

async fn add_command(command: &str, values: &Values, lines: &mut Lines) {
    let filled = values.fill(command);
    let words: Vec<_> = filled.split(' ').collect();
    let out = run(&words).await;
    eprintln!("{command}: {}", String::from_utf8_lossy(&out.stderr));
    lines.insert(format!("exit {command}: {}", out.status.code().unwrap()));
    if !words.contains(&"--json") {
        let printed = String::from_utf8(out.stdout).unwrap().replace(&values.fill("DIR"), "DIR");
        let mut shapes: Vec<_> = printed.lines().map(shape).collect();
        // The order of a list depends on ids and times.
        if words.contains(&"list") {
            shapes.sort();
        }
        lines.insert(format!("stdout {command}: {shapes:?}"));
        return;
    }

    let printed = serde_json::Deserializer::from_slice(&out.stdout).into_iter();
    let printed: Vec<Value> = printed.map(Result::unwrap).collect();
    for value in &printed {
        fields("output", &words[..2].join("-"), value, lines);
    }
    // The same files must keep their id, or publishing them again would cost a second rent.
    if words[..2] == ["content", "publish"] {
        let ids: Value = printed.iter().map(|value| value["content_id"].clone()).collect();
        lines.insert(format!("ids {command}: {ids}"));
    }
}

/// A line of plain output without what differs between runs: each number, id, address and secret
/// becomes `_`, and the padding of columns one space.
fn shape(line: &str) -> String {
    /// No word is this long, but a secret may have no digit.
    const SECRET_LEN: usize = 20;

    let is_in_value = |character: &char| character.is_alphanumeric() || "._-".contains(*character);
    let words: Vec<_> = line.split_whitespace().collect();
    let characters: Vec<_> = words.join(" ").chars().collect();

    let mask = |run: &[char]| {
        let is_variable = run.len() >= SECRET_LEN || run.iter().any(char::is_ascii_digit);
        if is_variable { "_".to_owned() } else { run.iter().collect() }
    };
    characters.chunk_by(|a, b| is_in_value(a) == is_in_value(b)).map(mask).collect()
}
