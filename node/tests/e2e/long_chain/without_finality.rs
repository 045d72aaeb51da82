//! Services after more blocks without finality than the SDK keeps states for.

use std::{fs, process::Stdio};

use jsonrpsee::rpc_params;
use nsn_base::Identity;
use nsn_runtime::catalogue::Profile;
use pallet_catalogue::Call;
use pallet_reputation::Outcome;
use serde_json::{Value, json};
use sp_keyring::Sr25519Keyring::{Alice, Bob, Charlie};
use tokio::process::Command;

use super::{Founder, Planned, as_root, id_of, lists_and_plays, register};
use crate::{
    harness::{NODE, Node, TIMEOUT, curl, ffmpeg, free_port, relay_setup, stop_all, until},
    tx,
};

const FINALIZED: u32 = 10;
const BLOCKS: u32 = FINALIZED + 5_000;
const RELAY_KEY: [u8; 32] = [7; 32];
const LIVE_KEY: [u8; 32] = [8; 32];

/// Streams on Charlie's channel and plays two seconds of that from the relay.
async fn streams(origin: &Node, relay: &Node) {
    let dir = tempfile::tempdir().unwrap();
    let account = Charlie.to_account_id();
    fs::write(dir.path().join("live.key"), format!("{account}\n{}", hex::encode(LIVE_KEY)))
        .unwrap();
    let listen = format!("127.0.0.1:{}", free_port());
    let spawn = |program: &str, args: String| {
        let mut command = Command::new(program);
        command.args(args.split(' ')).current_dir(dir.path()).stdin(Stdio::null());
        command.kill_on_drop(true).spawn().unwrap()
    };

    let _studio = spawn(&NODE, format!("live --listen {listen} --rpc {}", origin.rpc_url));
    until(TIMEOUT, "RTMP", async || std::net::TcpStream::connect(&listen).ok()).await;
    let source =
        "-v error -re -f lavfi -i testsrc -c:v libx264 -preset ultrafast -g 25 -pix_fmt yuv420p";
    let _encoder = spawn("ffmpeg", format!("{source} -f flv rtmp://{listen}/live"));

    let playlist = relay.url(&format!("/v1/live/{account}.m3u8")).await;
    until(TIMEOUT, "the stream", async || (curl(&playlist, &[]).await.status == 200).then_some(()))
        .await;
    let frames = ffmpeg(dir.path(), &format!("-i {playlist} -frames:v 50 -f framecrc -"));
    assert_eq!(frames.lines().filter(|line| !line.starts_with('#')).count(), 50);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes a minute; scripts/test.sh --long runs it"]
async fn methods_read_the_finalised_block_on_request() {
    let founder = Founder::new().await;
    let profile = Some(Profile { name: "News".into(), picture: None, live_key: None });
    let mut planned = founder.first_calls();
    let not_final =
        [(Alice, register(&founder.films[1])), (Charlie, Call::set_channel { profile }.into())];
    planned.extend(not_final.map(|(signer, call)| Planned { block: FINALIZED + 1, signer, call }));
    // The settled block is 100 below the best one.
    founder.write_blocks(FINALIZED + 101, FINALIZED, &planned);

    let node = Node::start(&founder.setup.with(&["--no-grandpa"]));
    let id = &founder.films[1].id;
    let account = Charlie.to_account_id();
    for (finalized, sees_new) in [(None, true), (Some(true), false)] {
        let list = node.call("content_v1_registered", rpc_params![json!(null), 9, finalized]).await;
        assert_eq!(list.as_array().unwrap().len(), 1 + usize::from(sees_new), "{list}");

        let film = node.call("content_v1_registration", rpc_params![id, finalized]).await;
        assert_eq!(film.is_object(), sees_new, "{film}");

        let channel = node.call("live_v1_channel", rpc_params![&account, finalized]).await;
        assert_eq!(channel.is_object(), sees_new, "{channel}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes five minutes; scripts/test.sh --long runs it"]
async fn services_go_on_and_nothing_is_punished() {
    let mut founder = Founder::new().await;
    let live_key = Some(Identity::from_secret(LIVE_KEY).unwrap().key());
    let profile = Some(Profile { name: "News".into(), picture: None, live_key });
    let mut planned = founder.first_calls();
    let not_final = [
        (Alice, register(&founder.films[1])),
        (Bob, tx::bind(&RELAY_KEY, Bob, founder.genesis)),
        (Charlie, Call::set_channel { profile }.into()),
        (Alice, as_root(Call::take_down { id: id_of(&founder.films[0]) })),
        (Alice, as_root(Call::bar_channel { account: Charlie.to_account_id(), barred: true })),
        (Alice, tx::record(Bob, Outcome::AuditFailed, 10)),
    ];
    planned.extend(not_final.map(|(signer, call)| Planned { block: FINALIZED + 1, signer, call }));
    founder.write_blocks(BLOCKS, FINALIZED, &planned);

    founder.setup.args.push("--no-grandpa".into());
    let origin = Node::start(&founder.setup);
    let setup = relay_setup(&origin, &["--node-key", &hex::encode(RELAY_KEY)]).await;
    let relay = Node::start(&setup);
    until(4 * TIMEOUT, "the sync", async || {
        (relay.height().await > u64::from(BLOCKS)).then_some(())
    })
    .await;
    stop_all([relay]);
    let relay = Node::start(&setup);

    let [taken_down, new] = &founder.films;
    for node in [&origin, &relay] {
        lists_and_plays(node, new, TIMEOUT).await;
        assert_eq!(node.curl_content(&taken_down.id).await.status, 200);
        let finalized = node.query("chain_getFinalizedHead").await;
        node.call("state_getRuntimeVersion", rpc_params![finalized]).await;
    }
    origin.query_until("p2p_v1_peers", |peers| peers[0]["reputation"]["seeder"] == 500).await;
    streams(&origin, &relay).await;

    // With finality, the same blocks take effect.
    stop_all([origin]);
    founder.setup.args.pop();
    let origin = Node::start(&founder.setup);
    relay.call("system_addReservedPeer", rpc_params![&origin.chain_addrs().await[0]]).await;
    let is_refused =
        async || (relay.curl_content(&taken_down.id).await.status == 451).then_some(());
    until(TIMEOUT, "the takedown", is_refused).await;
    let is_graylisted = |answer: &Value| answer["finalized"]["peer"]["graylisted"] == true;
    origin.call_until("p2p_v1_reputation", rpc_params![relay.peer_id().await], is_graylisted).await;
}
