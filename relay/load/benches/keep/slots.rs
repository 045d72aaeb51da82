//! `keep.slots_missed`: whether a validator continues to author blocks while it is a storage node that
//! fetches, checks and deletes contents as fast as its settings allow.

use crate::{
    Failure, Outcome, Outcomes,
    stats::{real, rounded},
    validator::Validator,
};
use nsn_base::host::free_port;
use nsn_load::node::noise;
use nsn_testnet::bench::process::{LOAD_CORE, NODE_CORE, Process, on_core, retry};
use serde_json::{Value, json};
use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
    thread::sleep,
    time::{Duration, Instant},
};

/// Length of a film in bytes.
const FILM: usize = 1 << 30;
const QUICK_FILM: usize = 64 << 20;

/// Time for a command, which waits until its call is finalised.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Runs the program's commands against the validator.
struct Client<'a> {
    program: &'a str,
    node: &'a Validator,
    key: &'a Path,
}

impl Client<'_> {
    fn command(&self, args: &[&str], key_option: &str) -> Command {
        let mut command = on_core(LOAD_CORE, self.program);
        command.args(args).arg(key_option).arg(self.key);
        command.arg("--rpc-url").arg(format!("http://{}", self.node.rpc));
        command.stdin(Stdio::null());
        command
    }

    /// Signs a call. Repeats it while the node is starting.
    fn sign(&self, args: &[&str]) -> Result<(), Failure> {
        retry(&mut self.command(args, "--key-file"), TIMEOUT).map(drop)
    }

    /// Number of contents that the validator has stored for the network.
    fn stored(&self) -> Result<u64, Failure> {
        let status = self.node.call("storage_v1_status", json!([]))?;
        Ok(status.pointer("/whole").and_then(Value::as_u64).unwrap_or_default())
    }
}

/// Publishes a film after the other until the time is over, each from a program that offers it, and
/// retires it. Returns how many the validator has stored.
fn publish(client: &Client, dir: &Path, len: usize, seconds: u64) -> Result<u64, Failure> {
    let (began, file) = (Instant::now(), dir.join("film.mp4"));
    let time = Duration::from_secs(seconds);
    for stored in 0_u64.. {
        fs::write(&file, noise(len, stored))?;
        let args = ["content", "publish", file.to_str().ok_or("no path")?, "--copies", "2"];
        let mut command = client.command(&args, "--account");
        // It is killed afterwards: it waits for a second copy, which no node keeps.
        let _publisher = Process(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?);
        // Stored, and after that deleted.
        for is_there in [true, false] {
            while (client.stored()? > 0) != is_there {
                if began.elapsed() > time {
                    return Ok(stored + u64::from(!is_there));
                }
                sleep(Duration::from_millis(100));
            }
            if is_there {
                let newest = client.node.call("content_v1_registered", json!([null, 1]))?;
                let id = newest.pointer("/0/content_id").and_then(Value::as_str);
                client.sign(&["content", "retire", id.ok_or("no content")?])?;
            }
        }
    }
    Ok(0)
}

/// A real validator on one core; the publishers are on the other.
pub(crate) fn run(quick: bool) -> Outcomes {
    let program = Validator::program()?;
    let (len, seconds) = if quick { (QUICK_FILM, 40) } else { (FILM, 300) };
    let dir = tempfile::tempdir()?;
    let key = dir.path().join("alice.key");
    fs::write(&key, "//Alice")?;
    let mut command = on_core(NODE_CORE, &program);
    let overlay = format!("/ip4/127.0.0.1/udp/{}/quic-v1", free_port());
    command.args(["--super-node", "--overlay-listen-addr", &overlay]);
    let node = Validator::start(command, &dir.path().join("data"))?;
    let client = Client { program: &program, node: &node, key: &key };
    client.sign(&["peer", "bind"])?;
    client.sign(&["storage", "register", "--units", "1"])?;
    let (slots, films) = node.slots_during(|| publish(&client, dir.path(), len, seconds))?;
    if films == 0 {
        return Err("the validator has stored no film".into());
    }
    let megabytes = real(films) * len as f64 / 1e6;
    Ok(vec![Outcome {
        bench: "keep.slots_missed",
        value: real(slots.missed),
        unit: "slots",
        better: "lower",
        target: Some(0.0),
        detail: json!({
            "slots": slots.all,
            "films": films,
            "megabytes_a_second": rounded(megabytes / seconds as f64),
        }),
    }])
}
