//! `web.slots_missed`: whether a validator continues to author blocks while it serves 1,000 players over
//! HTTPS.

use crate::{
    Failure, Outcome, Outcomes,
    load::{Load, TOOL},
    node::noise,
    stats::{real, rounded},
    validator::Validator,
};
use nsn_base::host::free_port;
use nsn_testnet::bench::process::{LOAD_CORE, NODE_CORE, on_core, retry};
use serde_json::json;
use std::{fs, path::Path, process::Command, time::Duration};

const PLAYERS: u32 = 1000;

/// Time for the shard service to start.
const START: Duration = Duration::from_secs(60);

/// A real validator that is a super-node, on one core; the players are on the other.
pub(crate) fn run(quick: bool) -> Outcomes {
    let program = Validator::program()?;
    let (players, seconds) = if quick { (100, 12) } else { (PLAYERS, 300) };
    let dir = tempfile::tempdir()?;
    let (ca, settings) = (dir.path().join("chain.pem"), dir.path().join("node.toml"));
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
    fs::write(&ca, made.cert.pem())?;
    fs::write(dir.path().join("key.pem"), made.signing_key.serialize_pem())?;
    let (port, root) = (free_port(), dir.path().display());
    let text = format!(
        "[http]\nlisten_addr = \"127.0.0.1:0\"\nhttps_listen_addr = \"127.0.0.1:{port}\"\n\
         certificate = \"{root}/chain.pem\"\nkey = \"{root}/key.pem\"\n"
    );
    fs::write(&settings, text)?;
    let mut command = on_core(NODE_CORE, &program);
    command.arg("--super-node").arg("--nsn-config").arg(settings);
    command.args(["--overlay-listen-addr", "/ip4/127.0.0.1/udp/0/quic-v1"]);
    let node = Validator::start(command, &dir.path().join("data"))?;
    let film = publish(&program, &node, dir.path())?;
    let url = format!("https://localhost:{port}/v1/content/{film}").parse()?;
    let load = Load { players, rate: 1, ramp: players / 20, seconds, act_every: 20 };
    let process = node.process.0.id().to_string();
    let (slots, run) =
        node.slots_during(|| load.run(on_core(LOAD_CORE, TOOL), &[&url], &ca, &process))?;
    Ok(vec![Outcome {
        bench: "web.slots_missed",
        value: real(slots.missed),
        unit: "slots",
        better: "lower",
        target: Some(0.0),
        detail: json!({
            "slots": slots.all,
            "players": players,
            "content": run.content(),
            "failures": run.failures(),
            "mbit": rounded(run.number("/bytes") * 8e-6 / f64::from(seconds)),
        }),
    }])
}

/// Publishes a film as soon as the shard service runs, and returns its id.
fn publish(program: &str, node: &Validator, dir: &Path) -> Result<String, Failure> {
    let file = dir.join("film.mp4");
    fs::write(&file, noise(64 * 1024 * 1024, 4))?;
    let mut command = Command::new(program);
    command
        .args(["content", "publish", "--rpc-url"])
        .arg(format!("http://{}", node.rpc))
        .arg(&file);
    let output = String::from_utf8(retry(&mut command, START)?.stdout)?;
    Ok(output.lines().last().ok_or("no id of the film")?.to_owned())
}
