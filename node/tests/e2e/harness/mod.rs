//! Starts nodes, queries them, and terminates them by process id at the end of each test.

mod commands;
mod database;
mod programs;
mod setup;
mod uploads;

use std::{
    io::{BufRead, BufReader, Read, Write as _},
    path::PathBuf,
    process::{Child, ExitStatus, Output, Stdio},
    sync::{Arc, Condvar, Mutex},
    time::{Duration, Instant},
};

use codec::{Decode, Encode};
use jsonrpsee::{
    core::{
        ClientError, DeserializeOwned,
        client::{ClientT, Subscription, SubscriptionClientT as _},
        params::ArrayParams,
    },
    http_client::{HttpClient, HttpClientBuilder},
    rpc_params,
    ws_client::{WsClient, WsClientBuilder},
};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
pub(crate) use nsn_base::host::free_port;
use nsn_runtime::{Hash, RuntimeCall};
use serde_json::Value;
use sp_keyring::Sr25519Keyring;
use tempfile::TempDir;

pub(crate) use self::{
    commands::{
        Film, files, get, make_file, outcome, publish, run, run_program, same, signed, stdout,
    },
    database::with_database,
    programs::{curl, ffmpeg, has_clients},
    setup::{NODE, Setup, VALIDATOR, chain_spec, fast, is_optimised, key_file, relay_setup},
    uploads::path_of,
};
use crate::tx;

/// Timeout for anything that a healthy node does within seconds. It is long because CI machines
/// have two cores and run other tests concurrently.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(90);

/// Log of a node.
#[derive(Default)]
struct Log {
    /// The lines so far, and whether the log has ended.
    lines: Mutex<(Vec<String>, bool)>,
    more: Condvar,
}

impl Log {
    fn follow(self: &Arc<Self>, from: impl Read + Send + 'static) {
        let log = self.clone();
        std::thread::spawn(move || {
            for line in BufReader::new(from).lines().map_while(Result::ok) {
                log.lines.lock().unwrap().0.push(line);
                log.more.notify_all();
            }
            log.lines.lock().unwrap().1 = true;
            log.more.notify_all();
        });
    }

    fn wait_for(&self, limit: Duration, found: impl Fn(&str) -> bool) -> Result<String, String> {
        let until = Instant::now() + limit;
        let mut lines = self.lines.lock().unwrap();
        let mut seen = 0;
        loop {
            if let Some(line) = lines.0[seen..].iter().find(|line| found(line)) {
                return Ok(line.clone());
            }
            seen = lines.0.len();
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() || lines.1 {
                return Err(lines.0.join("\n"));
            }
            lines = self.more.wait_timeout(lines, left).unwrap().0;
        }
    }
}

/// A running node.
pub(crate) struct Node {
    child: Child,
    log: Arc<Log>,
    pub(crate) rpc_url: String,
    rpc: HttpClient,
    pub(crate) base: PathBuf,
    args: Vec<String>,
    _folder: Option<Arc<TempDir>>,
}

impl Node {
    /// Starts a node and waits for its JSON-RPC.
    pub(crate) fn start(setup: &Setup) -> Self {
        let mut command = setup.command();
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let log = Arc::new(Log::default());
        log.follow(child.stderr.take().unwrap());
        drop(child.stdout.take());
        let found = log.wait_for(TIMEOUT, |line| line.contains("Running JSON-RPC server"));
        let line = found.unwrap_or_else(|all| {
            let _ = child.kill();
            panic!("the node did not start; its log:\n{all}")
        });
        let address = line.split("addr=").nth(1).unwrap().split([',', ' ']).next().unwrap();
        let rpc_url = format!("http://{address}");
        let rpc = HttpClientBuilder::default().request_timeout(TIMEOUT).build(&rpc_url).unwrap();
        let (base, args) = (setup.base.clone(), setup.args.clone());
        Self { child, log, rpc_url, rpc, base, args, _folder: setup.folder.clone() }
    }

    /// A JSON-RPC call that must succeed.
    pub(crate) async fn call(&self, method: &str, params: ArrayParams) -> Value {
        let answer = self.call_once_started(method, params, None).await;
        answer.unwrap_or_else(|error| panic!("{method}: {error}"))
    }

    /// A JSON-RPC call that is repeated while its service is not running, unless that error contains
    /// `expected`. Services start after the JSON-RPC server.
    async fn call_once_started(
        &self,
        method: &str,
        params: ArrayParams,
        expected: Option<&str>,
    ) -> Result<Value, ClientError> {
        let until = Instant::now() + TIMEOUT;
        loop {
            let answer = self.try_call(method, params.clone()).await;
            let error = answer.as_ref().err().map(ToString::to_string).unwrap_or_default();
            let is_expected = expected.is_some_and(|text| error.contains(text));
            if is_expected || !error.contains("still starting") || Instant::now() > until {
                return answer;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// A JSON-RPC call.
    pub(crate) async fn try_call(
        &self,
        method: &str,
        params: ArrayParams,
    ) -> Result<Value, ClientError> {
        self.rpc.request(method, params).await
    }

    /// Repeats a JSON-RPC call until `good` accepts the answer.
    pub(crate) async fn call_until(
        &self,
        method: &str,
        params: ArrayParams,
        good: impl Fn(&Value) -> bool,
    ) -> Value {
        let until = Instant::now() + TIMEOUT;
        loop {
            let last = self.try_call(method, params.clone()).await;
            if let Ok(value) = &last
                && good(value)
            {
                return value.clone();
            }
            assert!(Instant::now() < until, "{method} never became good; last {last:?}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Like [`call`](Self::call), without parameters.
    pub(crate) async fn query(&self, method: &str) -> Value {
        self.call(method, rpc_params![]).await
    }

    /// Like [`call_until`](Self::call_until), without parameters.
    pub(crate) async fn query_until(&self, method: &str, good: impl Fn(&Value) -> bool) -> Value {
        self.call_until(method, rpc_params![], good).await
    }

    /// Asserts that a JSON-RPC call fails with an error that contains `text`.
    pub(crate) async fn refuses(&self, method: &str, params: ArrayParams, text: &str) {
        let error = self.call_once_started(method, params, Some(text)).await.expect_err(method);
        assert!(error.to_string().contains(text), "{method}: {error}");
    }

    /// Calls a function of the runtime at the finalised block.
    pub(crate) async fn call_runtime<T: Decode>(&self, name: &str, arguments: impl Encode) -> T {
        let head = self.query("chain_getFinalizedHead").await;
        let params = rpc_params![name, format!("0x{}", hex::encode(arguments.encode())), head];
        T::decode(&mut &*decoded(&self.call("state_call", params).await)).unwrap()
    }

    pub(crate) async fn websocket(&self) -> WsClient {
        WsClientBuilder::default().build(self.rpc_url.replace("http://", "ws://")).await.unwrap()
    }

    /// Runs a command of `nsn-node` for this node.
    pub(crate) async fn run(&self, args: &[&str]) -> Output {
        run(&[args, &["--rpc-url", &self.rpc_url]].concat()).await
    }

    /// Whether a check of `nsn-node doctor` ends in a warning.
    pub(crate) async fn doctor_warns(&self, check: &str) -> bool {
        let out = self.run(&["doctor", "--json"]).await;
        let report: Value = serde_json::from_slice(&out.stdout).unwrap();
        let mut findings = report["findings"].as_array().unwrap().iter();
        findings.any(|finding| finding["check"] == check && finding["verdict"] == "warning")
    }

    /// Asserts that `nsn-node doctor` finds a problem, and that its report contains `text`.
    pub(crate) async fn assert_doctor_says(&self, text: &str) {
        let out = self.run(&["doctor"]).await;
        let report = String::from_utf8(out.stdout).unwrap();
        assert!(out.status.code() == Some(1) && report.contains(text), "{}: {report}", out.status);
    }

    /// Publishes a new file, which it writes beside the base path, into the same temporary folder.
    pub(crate) async fn publish_film(&self, name: &str, len: usize) -> Film {
        let file = self.base.with_file_name(name);
        make_file(&file, len);
        let id = publish(self, &file).await["content_id"].as_str().unwrap().to_owned();
        Film { file, id }
    }

    /// Submits a transaction, without waiting for its block.
    pub(crate) async fn submit(&self, call: RuntimeCall, signer: Sr25519Keyring, nonce: u32) {
        let version = self.query("state_getRuntimeVersion").await;
        let version = serde_json::from_value(version["specVersion"].clone()).unwrap();
        let extrinsic = tx::signed(call, signer, nonce, self.genesis().await, version);
        let extrinsic = format!("0x{}", hex::encode(extrinsic.encode()));
        self.call("author_submitExtrinsic", rpc_params![extrinsic]).await;
    }

    /// Binds the node key `secret` to `account`, in the first transaction of that account.
    pub(crate) async fn bind(&self, secret: &[u8; 32], account: Sr25519Keyring) {
        self.submit(tx::bind(secret, account, self.genesis().await), account, 0).await;
    }

    pub(crate) async fn genesis(&self) -> Hash {
        serde_json::from_value(self.block_hash(0).await).unwrap()
    }

    pub(crate) async fn block_hash(&self, number: u64) -> Value {
        self.call("chain_getBlockHash", rpc_params![number]).await
    }

    /// Number of the best block.
    pub(crate) async fn height(&self) -> u64 {
        number(&self.query("chain_getHeader").await)
    }

    /// Number of the last finalised block.
    pub(crate) async fn finalized(&self) -> u64 {
        let head = self.query("chain_getFinalizedHead").await;
        number(&self.call("chain_getHeader", rpc_params![head]).await)
    }

    /// Waits until `blocks` more blocks are finalised.
    pub(crate) async fn wait_finalized(&self, blocks: u64) {
        let height = self.finalized().await + blocks;
        let until = Instant::now() + TIMEOUT;
        while self.finalized().await < height {
            assert!(Instant::now() < until, "no finality");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    /// Waits until the best block is at least `height`.
    pub(crate) async fn wait_height(&self, height: u64) {
        self.query_until("chain_getHeader", |header| number(header) >= height).await;
    }

    /// The PeerId, once the overlay is running.
    pub(crate) async fn peer_id(&self) -> Value {
        self.query_until("p2p_v1_status", |_| true).await["peer_id"].take()
    }

    /// Loopback addresses in the block network, with `/p2p/`.
    pub(crate) async fn chain_addrs(&self) -> Vec<String> {
        let addrs = self.query("system_localListenAddresses").await;
        let all = addrs.as_array().unwrap().iter().map(|addr| addr.as_str().unwrap().to_owned());
        all.filter(|addr| addr.contains("127.0.0.1")).collect()
    }

    /// Options by which other nodes find this one in both networks.
    pub(crate) async fn bootnode_options(&self) -> Vec<String> {
        let (overlay, chain) = (self.overlay_addrs().await, self.chain_addrs().await);
        let overlay = overlay.iter().map(|addr| format!("--overlay-bootnodes={addr}"));
        overlay.chain(chain.iter().map(|addr| format!("--bootnodes={addr}"))).collect()
    }

    /// The overlay's addresses, each with `/p2p/`.
    pub(crate) async fn overlay_addrs(&self) -> Vec<String> {
        let status = self.query_until("p2p_v1_status", is_listening).await;
        let peer = status["peer_id"].as_str().unwrap();
        let addrs = status["listen_addrs"].as_array().unwrap().iter().map(|addr| {
            let addr = addr.as_str().unwrap();
            if addr.contains("/p2p/") { addr.into() } else { format!("{addr}/p2p/{peer}") }
        });
        addrs.collect()
    }

    /// The shard service's address, with `/p2p/`.
    pub(crate) async fn shard_addr(&self) -> String {
        let status = self.query_until("relay_v1_status", is_listening).await;
        status["listen_addrs"][0].as_str().unwrap().to_owned()
    }

    /// Waits until at least `count` overlay peers are connected.
    pub(crate) async fn wait_overlay_peers(&self, count: u64) {
        let has_enough = |status: &Value| status["connected_peers"].as_u64() >= Some(count);
        self.query_until("p2p_v1_status", has_enough).await;
    }

    /// Waits until the directory names providers of a content, and returns them.
    pub(crate) async fn wait_providers(&self, id: &str) -> Value {
        self.call_until("content_v1_findProviders", rpc_params![id], |all| all[0].is_object()).await
    }

    /// Waits until the node reports a problem of this kind, and returns its message.
    pub(crate) async fn wait_problem(&self, kind: &str) -> String {
        let all = self.query_until("node_v1_problems", |all| problem(all, kind).is_some()).await;
        problem(&all, kind).unwrap()["message"].as_str().unwrap().to_owned()
    }

    /// Waits until the node reports no problem of this kind.
    pub(crate) async fn wait_solved(&self, kind: &str) {
        self.query_until("node_v1_problems", |all| problem(all, kind).is_none()).await;
    }

    /// Value of a metric, summed over its labels; 0 if it does not exist.
    pub(crate) fn metric(&self, name: &str) -> f64 {
        self.labelled(name, "")
    }

    /// Like [`metric`](Self::metric), of the values whose labels contain `label`.
    pub(crate) fn labelled(&self, name: &str, label: &str) -> f64 {
        let text = self.metrics_text();
        text.lines()
            .filter(|line| line.contains(label))
            .filter(|line| line.strip_prefix(name).is_some_and(|rest| rest.starts_with(['{', ' '])))
            .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
            .sum()
    }

    /// All metrics as text.
    pub(crate) fn metrics_text(&self) -> String {
        let port = self.args.iter().skip_while(|arg| *arg != "--prometheus-port").nth(1).unwrap();
        let response = http_get(&format!("127.0.0.1:{port}"), "/metrics", "");
        response.split_once("\r\n\r\n").unwrap().1.to_owned()
    }

    /// Waits for a log line that contains `text`.
    pub(crate) fn wait_log(&self, text: &str) -> String {
        self.log
            .wait_for(TIMEOUT, |line| line.contains(text))
            .unwrap_or_else(|all| panic!("{text:?} never logged; log:\n{all}"))
    }

    /// The whole log so far.
    pub(crate) fn log_text(&self) -> String {
        self.log.lines.lock().unwrap().0.join("\n")
    }

    /// Kills the node, like a crash.
    pub(crate) fn sigkill(mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Stops the node with SIGTERM. Returns the time it took, the exit status and the log.
    pub(crate) fn stop(self) -> (Duration, ExitStatus, String) {
        self.signal(Signal::SIGTERM);
        self.wait_exit()
    }

    /// Waits until the node ends. Returns the time it took, the exit status and the log.
    pub(crate) fn wait_exit(mut self) -> (Duration, ExitStatus, String) {
        let start = Instant::now();
        while start.elapsed() < TIMEOUT {
            if let Some(status) = self.child.try_wait().unwrap() {
                return (start.elapsed(), status, self.log_text());
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        panic!("the node did not stop; log:\n{}", self.log_text());
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn signal(&self, signal: Signal) {
        signal_to(&self.child, signal);
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("---- log of {} ----\n{}", self.args.join(" "), self.log_text());
        }
    }
}

/// Starts a node without blocking the other tasks of a test.
pub(crate) async fn start(setup: Setup) -> Node {
    tokio::task::spawn_blocking(move || Node::start(&setup)).await.unwrap()
}

/// Starts a validator that is also the super-node.
pub(crate) fn origin() -> Node {
    Node::start(&Setup::origin())
}

/// Starts a relay, and waits until it is connected to `bootnode`.
pub(crate) async fn start_relay(bootnode: &Node, args: &[&str]) -> Node {
    let relay = Node::start(&relay_setup(bootnode, args).await);
    relay.wait_overlay_peers(1).await;
    relay
}

/// Stops nodes one after the other. Each must exit with success.
pub(crate) fn stop_all(nodes: impl IntoIterator<Item = Node>) {
    for node in nodes {
        let (_, status, log) = node.stop();
        assert!(status.success(), "{status}; log:\n{log}");
    }
}

/// Subscribes to a gossip topic.
pub(crate) async fn subscribe<T: DeserializeOwned>(
    client: &WsClient,
    topic: &str,
) -> Result<Subscription<T>, ClientError> {
    client.subscribe("p2p_v1_subscribe", rpc_params![topic], "p2p_v1_unsubscribe").await
}

/// Whether the status of the overlay or of the shard service has an address.
pub(crate) fn is_listening(status: &Value) -> bool {
    status["listen_addrs"][0].is_string()
}

/// The problem of this kind in an answer of `node_v1_problems`.
pub(crate) fn problem<'a>(problems: &'a Value, kind: &str) -> Option<&'a Value> {
    problems.as_array().unwrap().iter().find(|problem| problem["kind"] == kind)
}

/// The bytes that `0x` and hexadecimal digits stand for.
pub(crate) fn decoded(text: &Value) -> Vec<u8> {
    hex::decode(text.as_str().unwrap().trim_start_matches("0x")).unwrap()
}

/// Number of the block with the JSON `header`.
pub(crate) fn number(header: &Value) -> u64 {
    let number = header["number"].as_str().unwrap();
    u64::from_str_radix(number.trim_start_matches("0x"), 16).unwrap()
}

/// Sends a signal to a process.
pub(crate) fn signal_to(child: &Child, signal: Signal) {
    kill(Pid::from_raw(i32::try_from(child.id()).unwrap()), signal).unwrap();
}

/// Repeats a check until it returns a value, every half a second.
pub(crate) async fn until<T>(limit: Duration, what: &str, check: impl AsyncFn() -> Option<T>) -> T {
    let end = Instant::now() + limit;
    loop {
        if let Some(value) = check().await {
            return value;
        }
        assert!(Instant::now() < end, "{what}: not within {limit:?}");
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

/// The whole response to a request. `headers` are further lines, each with its end.
pub(crate) fn http_get(address: &str, path: &str, headers: &str) -> String {
    let mut stream = std::net::TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {address}\r\n{headers}Connection: close\r\n\r\n")
        .unwrap();
    let mut response = Vec::new();
    stream.read_to_end(&mut response).unwrap();
    String::from_utf8_lossy(&response).into_owned()
}
