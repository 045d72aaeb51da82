//! A long text in each parameter of each method and route costs the node little CPU time, and holds up no other call.
//!
//! The methods are those that `rpc_methods` lists, so a new one is tested too, or fails for want of a sample.

mod methods;
mod routes;

use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    time::Duration,
};

use jsonrpsee::{
    core::{
        ClientError,
        client::{ClientT as _, SubscriptionClientT as _},
        traits::ToRpcParams,
    },
    rpc_params,
    ws_client::WsClient,
};
use serde_json::{Value, json, value::RawValue};
use tokio::time::{sleep, timeout};

use self::methods::Sample;
use crate::harness::{Node, Setup, VALIDATOR, is_optimised};

/// CPU time that a text may cost beyond reading its request.
const MAX_CPU: Duration = Duration::from_millis(50);

/// The same for a text at the port of a development build. There, the SDK's unoptimised methods need up to 60 ms
/// to decode and copy 1 MB on an EPYC, and more on a slower machine. A quadratic parser needs minutes.
const MAX_UNOPTIMISED_PORT_CPU: Duration = Duration::from_millis(250);

/// Number of times that a request is sent while it exceeds its limit. Blocks that the node makes meanwhile count too.
const ATTEMPTS: usize = 20;

/// Time for an answer on a busy machine. Decoding 1 MB of base58 takes minutes.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);

/// Length of a text at the node's port, and in a call at the front, whose request has at most 32 KiB.
const PORT_TEXT_LEN: usize = 1_000_000;
const FRONT_TEXT_LEN: usize = (32 << 10) - 512;

/// Beginning, repeated letters and end of texts that parsers go on decoding.
const ALPHABETS: [[&str; 3]; 6] = [
    // Base58, a CID and a name.
    ["", "z", ""],
    // A number, and bytes without `0x`.
    ["", "9", ""],
    ["0x", "ab", ""],
    ["", "ab ", ""],
    // A multiaddress, and a link with its owner.
    ["/p2p/", "z", ""],
    ["", "z", "/talk"],
];

/// A text of about `len` bytes for each alphabet.
fn long_texts(len: usize) -> [String; ALPHABETS.len()] {
    ALPHABETS
        .map(|[start, letters, end]| [start, &letters.repeat(len / letters.len()), end].concat())
}

/// A validator with all methods and routes: an archive, a super-node with uploads, a gateway, and JSON-RPC at its front.
async fn start_node(dir: &std::path::Path) -> Node {
    let roles = ["--super-node", "--relay", "--rpc-methods=unsafe"];
    let archive = ["--state-pruning=archive", "--blocks-pruning=archive"];
    let settings = "[http]\njson_rpc = true\nupload = { room = '1GiB', accounts = ['*'] }";
    let setup = Setup::of_chain("dev", &dir.join("node"), &VALIDATOR).with(&roles).with(&archive);
    let node = Node::start(&setup.with_settings(settings));
    node.query_until("content_v1_registered", |_| true).await;
    node.peer_id().await;
    node
}

/// Measures the requests of one kind against the cost of reading one.
struct Meter<'a> {
    node: &'a Node,
    reading: Duration,
    /// CPU time that a request may cost beyond `reading`.
    limit: Duration,
    /// The requests that have cost too much.
    faults: Vec<String>,
    count: usize,
}

impl<'a> Meter<'a> {
    /// `send` sends a request of the full length that the node refuses without looking at its text.
    async fn new(node: &'a Node, limit: Duration, send: impl AsyncFn()) -> Self {
        let mut meter = Self { node, reading: Duration::MAX, limit, faults: Vec::new(), count: 0 };
        for _ in 0..ATTEMPTS {
            meter.reading = meter.reading.min(meter.cost("reading", &send).await);
        }
        meter
    }

    /// Sends a request, and notes it if each attempt costs too much.
    async fn check(&mut self, name: &str, send: impl AsyncFn()) {
        self.count += 1;
        let mut least = Duration::MAX;
        for _ in 0..ATTEMPTS {
            least = least.min(self.cost(name, &send).await.saturating_sub(self.reading));
            if least <= self.limit {
                return;
            }
        }
        self.faults.push(format!("{name}: {least:?}"));
    }

    /// The node's CPU time until it has answered the request, and another client's call beside it.
    async fn cost(&self, name: &str, send: impl AsyncFn()) -> Duration {
        let before = cpu_time(self.node);
        let both = async { tokio::join!(send(), self.node.query("system_health")) };
        timeout(ANSWER_TIMEOUT, both).await.unwrap_or_else(|_| panic!("no answer beside {name}"));
        cpu_time(self.node) - before
    }

    /// Asserts that no request has cost too much, and that none has left work behind.
    async fn finish(self) {
        eprintln!("{} requests; reading one takes {:?}", self.count, self.reading);
        assert!(self.faults.is_empty(), "too much CPU time:\n{}", self.faults.join("\n"));

        let pause = Duration::from_secs(1);
        let cost = self.cost("the end", async || sleep(pause).await).await;
        assert!(cost < pause / 2, "the node is still busy: {cost:?} in {pause:?}");
    }
}

/// The CPU time of all threads of a node, to 10 ms.
fn cpu_time(node: &Node) -> Duration {
    let stat = fs::read_to_string(format!("/proc/{}/stat", node.pid())).unwrap();
    let user_and_system = stat.split(' ').skip(13).take(2);
    user_and_system.map(|ticks| Duration::from_millis(10 * ticks.parse::<u64>().unwrap())).sum()
}

/// The response to an HTTP/1.1 request. `head` is its first line and its own headers, each with its line end.
async fn exchange(address: &str, head: String, body: String) -> String {
    let address = address.to_owned();
    let exchange = move || {
        let mut stream = TcpStream::connect(&address).unwrap();
        stream.set_read_timeout(Some(ANSWER_TIMEOUT)).unwrap();
        let host =
            if head.contains("\r\nhost:") { String::new() } else { format!("host: {address}\r\n") };
        let len = body.len();
        let request =
            format!("{head}{host}connection: close\r\ncontent-length: {len}\r\n\r\n{body}");
        stream.write_all(request.as_bytes()).unwrap();
        let mut response = Vec::new();
        stream.read_to_end(&mut response).unwrap();
        String::from_utf8_lossy(&response).into_owned()
    };
    tokio::task::spawn_blocking(exchange).await.unwrap()
}

/// The response to a call over HTTP. Waits while the rate limit of the front refuses it.
async fn post(address: &str, method: &str, params: &Value) -> String {
    let head = "POST / HTTP/1.1\r\ncontent-type: application/json\r\n";
    let body = format!(r#"{{"jsonrpc":"2.0","id":1,"method":"{method}","params":{params}}}"#);
    loop {
        let response = exchange(address, head.to_owned(), body.clone()).await;
        if !response.starts_with("HTTP/1.1 429") {
            assert!(response.starts_with("HTTP/1.1 200"), "{method}: {response:.500}");
            return response;
        }
        sleep(Duration::from_secs(1)).await;
    }
}

/// Parameters by position or by name.
struct Params<'a>(&'a Value);

impl ToRpcParams for Params<'_> {
    fn to_rpc_params(self) -> Result<Option<Box<RawValue>>, serde_json::Error> {
        serde_json::value::to_raw_value(self.0).map(Some)
    }
}

/// Makes a call over a WebSocket. The method may refuse it.
async fn call(client: &WsClient, method: &str, params: &Value) {
    let answer = client.request::<Value, _>(method, Params(params)).await;
    assert!(matches!(answer, Ok(_) | Err(ClientError::Call(_))), "{method}: {answer:?}");
}

/// Checks each call that has one of the `texts` in one place of the sample.
async fn check_sample(
    meter: &mut Meter<'_>,
    sample: &Sample,
    texts: &[String],
    send: impl AsyncFn(&Value),
) {
    for (place, text) in
        sample.places().iter().flat_map(|place| texts.iter().map(move |text| (place, text)))
    {
        let params = sample.with_text(place, text);
        let name = format!("{} with {text:.8} at {place}", sample.method);
        meter.check(&name, async || send(&params).await).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_text_makes_a_method_costly() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_node(dir.path()).await;
    let address = node.rpc_url.trim_start_matches("http://");
    let client = node.websocket().await;
    let following = client.subscribe::<Value, _>(
        "chainHead_v1_follow",
        rpc_params![true],
        "chainHead_v1_unfollow",
    );
    let mut following = following.await.unwrap();
    let pinned = following.next().await.unwrap().unwrap()["finalizedBlockHashes"][0].take();
    let samples = methods::samples(&node, &pinned, Some(&following)).await;

    let texts = long_texts(PORT_TEXT_LEN);
    let unread = json!([texts[0]]);
    let limit = if is_optimised() { MAX_CPU } else { MAX_UNOPTIMISED_PORT_CPU };
    let mut over_http =
        Meter::new(&node, limit, async || drop(post(address, "nope", &unread).await)).await;
    let mut over_websocket =
        Meter::new(&node, limit, async || call(&client, "nope", &unread).await).await;
    for sample in &samples {
        let method = &sample.method;
        if sample.needs_websocket {
            let send = async |params: &Value| call(&client, method, params).await;
            check_sample(&mut over_websocket, sample, &texts, send).await;
        } else {
            let send = async |params: &Value| drop(post(address, method, params).await);
            check_sample(&mut over_http, sample, &texts, send).await;
        }
    }

    let by_name = json!({ &texts[0]: 1 });
    let send = async || drop(post(address, "relay_v1_find", &by_name).await);
    over_http.check("the name of a parameter", send).await;
    over_http.finish().await;
    over_websocket.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_text_makes_a_request_at_the_front_costly() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_node(dir.path()).await;
    let site = node.url("").await;
    let address = site.trim_start_matches("http://");

    let texts = long_texts(FRONT_TEXT_LEN);
    let unread = json!([texts[0]]);
    let mut calls =
        Meter::new(&node, MAX_CPU, async || drop(post(address, "nope", &unread).await)).await;
    let block = node.block_hash(0).await;
    for sample in methods::samples(&node, &block, None).await {
        let method = &sample.method;
        let is_passed_on = !sample.places().is_empty()
            && !post(address, method, &sample.params).await.contains("does not pass this call on");
        if is_passed_on {
            let send = async |params: &Value| drop(post(address, method, params).await);
            check_sample(&mut calls, &sample, &texts, send).await;
        }
    }
    assert!(calls.count > 0);
    calls.finish().await;

    routes::check(&node, address).await;
}
