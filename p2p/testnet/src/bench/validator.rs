//! A real validator, alone on a development chain, and the slots that it misses under load.

use super::{process::Process, report::Failure};
use nsn_base::host::free_port;
use serde_json::{Value, json};
use std::{
    env,
    io::{BufRead, BufReader, Read, Write},
    net::TcpStream,
    path::Path,
    process::{Command, Stdio},
    sync::mpsc,
    thread::{self, sleep},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// Engine id of AURA in a digest, and the index of the digest item `PreRuntime`.
const AURA: &[u8; 4] = b"aura";
const PRE_RUNTIME: u8 = 6;
/// Timeout for the node's first response.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Blocks authored before the load begins.
const BEFORE: u64 = 2;
/// Number of slots after its own in which a block may still become the best one. The last block is
/// being authored when the load ends.
const GRACE: u64 = 1;

/// A running validator, killed when dropped.
pub struct Validator {
    /// Address of its JSON-RPC server.
    pub rpc: String,
    /// Slot duration in milliseconds, read from the runtime.
    slot_ms: u64,
    pub process: Process,
}

/// Slots during a load.
pub struct Slots {
    pub all: u64,
    pub missed: u64,
}

impl Validator {
    /// Path of `nsn-node`.
    pub fn program() -> Result<String, Failure> {
        env::var("NSN_NODE")
            .map_err(|_| "NSN_NODE is not set to an nsn-node; scripts/bench.sh builds one".into())
    }

    /// Starts a node with `command`, which names the program and further arguments. Its data is in
    /// `dir`.
    pub fn start(mut command: Command, dir: &Path) -> Result<Self, Failure> {
        command.args(["--chain", "dev", "--alice", "--validator", "--force-authoring"]);
        command.args(["--no-mdns", "--no-telemetry", "--no-prometheus", "--rpc-port=0"]);
        command.args(["--port=0", "--unsafe-force-node-key-generation"]);
        command.args(["--shard-listen-addr", &format!("127.0.0.1:{}", free_port())]);
        command.arg("--base-path").arg(dir);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        let process = Process(command.spawn()?);
        let mut node = Self { rpc: String::new(), slot_ms: 0, process };
        let log = node.process.0.stderr.take().ok_or("no standard error")?;
        let (found, address) = mpsc::channel();
        // Reads until the end, so that a full pipe never blocks the node.
        thread::spawn(move || {
            for line in BufReader::new(log).lines().map_while(Result::ok) {
                if let Some((_, rest)) = line.split_once("Running JSON-RPC server: addr=") {
                    let address = rest.split([',', ' ']).next().unwrap_or_default();
                    // Only the first address is needed.
                    let _ = found.send(address.to_owned());
                }
            }
        });
        node.rpc = address.recv_timeout(TIMEOUT).map_err(|_| "the node did not start")?;
        let encoded = node.call("state_call", json!(["AuraApi_slot_duration", "0x"]))?;
        let bytes = encoded.as_str().and_then(decoded).and_then(|bytes| bytes.try_into().ok());
        node.slot_ms = u64::from_le_bytes(bytes.ok_or("the length of a slot is no u64")?);
        Ok(node)
    }

    /// Counts the slots that it misses while `load` runs.
    pub fn slots_during<T>(
        &self,
        load: impl FnOnce() -> Result<T, Failure>,
    ) -> Result<(Slots, T), Failure> {
        while self.head()?.0 < BEFORE {
            sleep(Duration::from_millis(200));
        }
        let calm = self.head()?;
        let result = load()?;
        // Uses the clock: compared with its last block, a node that has stopped authoring would miss
        // no slots.
        let due = self.slot_now()?;
        let mut busy = self.head()?;
        while busy.1 < due && self.slot_now()? <= due + GRACE {
            sleep(Duration::from_millis(50));
            busy = self.head()?;
        }
        let (blocks, all) = (busy.0 - calm.0, busy.1.max(due) - calm.1);
        Ok((Slots { all, missed: all.saturating_sub(blocks) }, result))
    }

    /// The current slot.
    fn slot_now(&self) -> Result<u64, Failure> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis();
        Ok(u64::try_from(now)?.checked_div(self.slot_ms).ok_or("slots have no length")?)
    }

    /// Number of the best block, and its slot.
    fn head(&self) -> Result<(u64, u64), Failure> {
        let header = self.call("chain_getHeader", json!([]))?;
        let number = header.pointer("/number").and_then(Value::as_str).ok_or("no best block")?;
        let number = u64::from_str_radix(number.trim_start_matches("0x"), 16)?;
        let logs = header.pointer("/digest/logs").and_then(Value::as_array);
        let slot = logs.into_iter().flatten().filter_map(Value::as_str).find_map(slot);
        Ok((number, if number == 0 { 0 } else { slot.ok_or("a block without a slot")? }))
    }

    /// A JSON-RPC call over HTTP, on a connection of its own.
    pub fn call(&self, method: &str, params: Value) -> Result<Value, Failure> {
        let body =
            json!({ "jsonrpc": "2.0", "id": 1, "method": method, "params": params }).to_string();
        let mut stream = TcpStream::connect(&self.rpc)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        write!(
            stream,
            "POST / HTTP/1.1\r\nHost: {}\r\nContent-Type: application/json\r\nContent-Length: \
             {}\r\nConnection: close\r\n\r\n{body}",
            self.rpc,
            body.len()
        )?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        let (_, body) = answer.split_once("\r\n\r\n").ok_or("the answer has no body")?;
        let answer: Value = serde_json::from_str(body)?;
        match answer.get("result") {
            Some(result) => Ok(result.clone()),
            None => Err(format!("{method}: {answer}").into()),
        }
    }
}

/// The slot in a hex-encoded digest item: `PreRuntime`, the engine id, a length of 8, and the slot.
fn slot(item: &str) -> Option<u64> {
    let bytes = decoded(item)?;
    let (kind, rest) = bytes.split_first()?;
    let rest = rest.strip_prefix(AURA)?.strip_prefix(&[8 << 2])?;
    (*kind == PRE_RUNTIME).then(|| rest.first_chunk().map(|slot| u64::from_le_bytes(*slot)))?
}

/// The bytes that `0x` and hexadecimal digits stand for.
fn decoded(text: &str) -> Option<Vec<u8>> {
    hex::decode(text.strip_prefix("0x")?).ok()
}
