//! Each reason against a film, in each protocol, page, list and count, at two relays and a storage node.
//!
//! Each film has a neighbour that shares its first shard, and is pinned at both relays.

use nsn_relay::{
    Source,
    upstream::Link,
    wire::{self, ExchangeTimeouts, Request},
};
use nsn_runtime::RuntimeCall;
use pallet_catalogue::{Call, LinkTarget};
use sp_keyring::Sr25519Keyring::Alice;

use super::{
    takedown::{id_of, wait_status},
    *,
};
use crate::harness::{curl, has_clients};

const SHARD_LEN: usize = 1 << 20;

/// Blocks of a week, after two of which the shortest registration has ended.
const WEEK: u32 = 30;

const TIMEOUTS: ExchangeTimeouts = ExchangeTimeouts { header: BUFFER, stall: BUFFER };

/// What has happened to a film. Dave has registered it and its neighbour, unless another is named.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reason {
    DeniedId,
    /// Eve, who is denied, has registered it after its neighbour.
    LaterOfDenied,
    EarlierOfDenied,
    /// It is an unregistered recording of Eve's channel, at the first relay.
    Recording,
    Barred,
    BarredBesideSpared,
    Retired,
    Ended,
    /// A super-node still publishes it.
    RetiredByStranger,
    /// It is unregistered, and was published at the first relay. The second one is no partner.
    Removed,
    /// It was uploaded to the first relay, and `DeniedId` was made of it.
    OriginalOfDenied,
    /// It was made of an upload that the first relay has removed.
    Withdrawn,
}

/// The statuses of a film at the first relay, the second one and the storage node, and that of its neighbour.
const TABLE: [(Reason, [u16; 3], u16); 12] = [
    (Reason::DeniedId, [451, 451, 451], 451),
    (Reason::LaterOfDenied, [451, 451, 451], 200),
    (Reason::EarlierOfDenied, [451, 451, 451], 451),
    (Reason::Recording, [451, 451, 404], 200),
    (Reason::Barred, [451, 451, 451], 451),
    (Reason::BarredBesideSpared, [451, 451, 451], 200),
    (Reason::Retired, [404, 404, 404], 200),
    (Reason::Ended, [404, 404, 404], 200),
    (Reason::RetiredByStranger, [200, 200, 404], 200),
    (Reason::Removed, [404, 200, 404], 200),
    (Reason::OriginalOfDenied, [451, 200, 404], 200),
    (Reason::Withdrawn, [404, 200, 200], 200),
];

impl Reason {
    fn publisher(self) -> Option<Sr25519Keyring> {
        match self {
            Self::Recording | Self::Removed | Self::OriginalOfDenied => None,
            Self::LaterOfDenied | Self::EarlierOfDenied => Some(Eve),
            _ => Some(Dave),
        }
    }
}

struct Row {
    reason: Reason,
    film: Film,
    neighbour: Film,
}

struct Scene {
    network: Network,
    /// In the order of the table.
    nodes: Vec<Node>,
    setups: Vec<Setup>,
    rows: Vec<Row>,
    _other_storage_node: StorageNode,
}

fn address(account: Sr25519Keyring) -> String {
    account.to_account_id().to_ss58check()
}

fn shard_ids(film: &Film) -> Vec<String> {
    let bytes = fs::read(&film.file).unwrap();
    bytes.chunks(SHARD_LEN).map(|shard| blake3::hash(shard).to_string()).collect()
}

/// The calls that register a film, with a link that is named after the beginning of its id.
fn register(film: &Film, weeks: u32) -> [RuntimeCall; 2] {
    let id = id_of(film);
    let bytes = fs::metadata(&film.file).unwrap().len();
    let title = film.id.clone().into_bytes();
    let target = LinkTarget { content: id, title: title.clone(), description: Vec::new() };
    [
        Call::publish { id, bytes, copies: 2, weeks, media_type: "video/mp4".into(), title }.into(),
        Call::set_link { name: film.id[..8].into(), target: Some(target) }.into(),
    ]
}

async fn publish_with_type(node: &Node, file: PathBuf, media_type: &str) -> Film {
    let command =
        ["content", "publish", file.to_str().unwrap(), "--json", "--media-type", media_type];
    let published = outcome(node.run(&command).await).unwrap();
    Film { file, id: published["content_id"].as_str().unwrap().to_owned() }
}

/// Uploads a file, and reports like the upload worker that `finished` was made of it.
async fn upload_original(node: &Node, file: PathBuf, finished: &Film) -> Film {
    let invited = node.call("upload_v1_invite", rpc_params!["anna", 1 << 30, 1]).await;
    let worker = json!({ "account": address(Dave), "converts": true, "takes_all": true });
    let options =
        ["--oauth2-bearer", invited["token"].as_str().unwrap(), "-T", file.to_str().unwrap()];
    curl(&node.url("/v1/uploads/").await, &options).await;

    let link = node.call("upload_v1_tasks", rpc_params![worker]).await["films"][0].take();
    for event in ["registering", "done"] {
        let report =
            json!({ "event": event, "content_id": finished.id, "copies": 2, "message": "" });
        node.call(
            "upload_v1_report",
            rpc_params![&link["name"], &link["publication"]["revision"], report],
        )
        .await;
    }
    Film { file, id: link["content_id"].as_str().unwrap().to_owned() }
}

impl Scene {
    async fn new() -> Self {
        let network = Network::with_week(WEEK).await;
        let mut stores =
            network.add_storage_nodes(&[Bob, Charlie], &["--rpc-methods=unsafe"]).await;
        let setup = |name: &str, roles| network.setup(name, roles).with(&["--rpc-methods=unsafe"]);
        let setups = vec![
            setup("first", &["--relay", "--super-node"]).with_settings("http.upload.room = '1GiB'"),
            setup("second", &["--relay"]),
            setup(&Bob.to_string(), &["--super-node"]),
        ];

        let mut nodes = join_all(setups[..2].iter().cloned().map(start)).await;
        nodes.push(stores.remove(0).node);
        nodes[0].shard_addr().await;
        Self { network, nodes, setups, rows: Vec::new(), _other_storage_node: stores.remove(0) }
    }

    fn row(&self, reason: Reason) -> &Row {
        self.rows.iter().find(|row| row.reason == reason).unwrap()
    }

    /// A file whose first shard depends on `shared`, and whose second one on `name`.
    fn file(&self, shared: &str, name: &str) -> PathBuf {
        let first = self.network.dir.path().join(shared);
        make_file(&first, SHARD_LEN);

        let file = self.network.dir.path().join(format!("{name}.mp4"));
        fs::write(&file, [fs::read(first).unwrap(), name.into()].concat()).unwrap();
        file
    }

    async fn publish(&mut self, reason: Reason) {
        let name = format!("{reason:?}");
        let file = self.file(&name, &name);
        let first = &self.nodes[0];
        let origin = &self.network.validator;

        let film = match reason {
            Reason::Recording => {
                publish_with_type(first, file, &format!("video/mp4;channel={}", address(Eve))).await
            }
            Reason::Removed => publish_with_type(first, file, "video/mp4").await,
            Reason::OriginalOfDenied => {
                // Only the first relay would block a neighbour with its bytes.
                let file = self.file("original", "original");
                upload_original(first, file, &self.row(Reason::DeniedId).film).await
            }
            _ => publish_with_type(origin, file, "video/mp4").await,
        };
        let file = self.file(&name, &format!("Beside{name}"));
        let neighbour = publish_with_type(origin, file, "video/mp4").await;
        self.rows.push(Row { reason, film, neighbour });
    }

    /// Registers the films, and has all nodes fetch them.
    async fn spread(&self) {
        let of_dave = self.rows.iter().flat_map(|row| {
            let weeks = if row.reason == Reason::Ended { 1 } else { 100 };
            let own = (row.reason.publisher() == Some(Dave)).then(|| register(&row.film, weeks));
            own.into_iter().chain([register(&row.neighbour, 100)]).flatten()
        });
        let of_eve = |reason| register(&self.row(reason).film, 100).to_vec();
        self.network.submit_all(Eve, of_eve(Reason::EarlierOfDenied)).await;
        self.network.submit_all(Dave, of_dave.collect()).await;
        self.network.submit_all(Eve, of_eve(Reason::LaterOfDenied)).await;

        for Row { reason, film, neighbour } in &self.rows {
            for relay in &self.nodes[..2] {
                wait_status(relay, film, 200).await;
                wait_status(relay, neighbour, 200).await;
                // A relay does not cache what its origin has.
                if relay.base != self.nodes[0].base || reason.publisher().is_some() {
                    stdout(relay.run(&["relay", "pin", &neighbour.id]).await);
                }
            }
            wait_status(&self.nodes[2], neighbour, 200).await;
            if reason.publisher().is_some() && *reason != Reason::Ended {
                wait_status(&self.nodes[2], film, 200).await;
            }
        }
    }

    async fn end_films(&self) {
        let id = |reason| self.row(reason).film.id.as_str();
        let network = &self.network;
        let first = &self.nodes[0];

        for reason in [Reason::Retired, Reason::Ended] {
            stdout(network.validator.run(&["content", "remove", id(reason)]).await);
        }
        for reason in [Reason::Retired, Reason::RetiredByStranger] {
            network.sign(Dave, &format!("content retire {}", id(reason))).await.unwrap();
        }

        let spared = &self.row(Reason::BarredBesideSpared).neighbour.id;
        let beside_spared = format!("{} --spare {spared}", id(Reason::BarredBesideSpared));
        for target in [id(Reason::Barred), &beside_spared] {
            network.sign(Alice, &format!("content take-down {target}")).await.unwrap();
        }

        let withdrawn = &self.row(Reason::Withdrawn).film;
        upload_original(first, self.file("upload", "upload"), withdrawn).await;
        stdout(first.run(&["content", "remove", &withdrawn.id, id(Reason::Removed)]).await);
        for node in &self.nodes {
            stdout(node.run(&["relay", "deny", id(Reason::DeniedId), &address(Eve)]).await);
        }
    }

    /// Waits until no cell differs from the table.
    async fn check(&self) {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let wrong =
                join_all((0..self.nodes.len()).map(|it| self.wrong_cells(it))).await.concat();
            if wrong.is_empty() {
                return;
            }
            assert!(Instant::now() < deadline, "{} cells:\n{}", wrong.len(), wrong.join("\n"));
        }
    }

    async fn wrong_cells(&self, place: usize) -> Vec<String> {
        let mut visit = Visit::new(&self.nodes[place], place).await;
        for (row, (_, statuses, beside)) in self.rows.iter().zip(TABLE) {
            visit.check_cache(row, statuses[place], beside).await;
            visit.check_requests(&row.film, row.reason.publisher(), statuses[place]).await;
            visit.check_requests(&row.neighbour, Some(Dave), beside).await;
            visit.check_counts(row, statuses[place]).await;
        }

        let lists = visit.lists().await;
        for (row, (_, statuses, beside)) in self.rows.iter().zip(TABLE) {
            for (name, text) in &lists {
                // A storage node passes on announcements of films that it does not have.
                if statuses[place] != 200 && (visit.is_relay() || *name != "announced") {
                    visit.expect(&row.film, name, text.contains(&row.film.id), false);
                }
                if beside != 200 || ["/", "/feed.xml", "/v1/registered"].contains(name) {
                    visit.expect(
                        &row.neighbour,
                        name,
                        text.contains(&row.neighbour.id),
                        beside == 200,
                    );
                }
            }
        }
        visit.wrong
    }
}

/// One look at a node.
struct Visit<'a> {
    node: &'a Node,
    place: usize,
    site: String,
    link: Link,
    wrong: Vec<String>,
}

impl<'a> Visit<'a> {
    async fn new(node: &'a Node, place: usize) -> Self {
        let Address { socket, peer } = node.shard_addr().await.parse().unwrap();
        let link = Link::dial(&Source { addrs: vec![socket], ..Source::unresolved(peer) }).await;
        Self { node, place, site: node.url("").await, link: link.unwrap(), wrong: Vec::new() }
    }

    fn is_relay(&self) -> bool {
        self.place < 2
    }

    fn expect<T: Copy + PartialEq + std::fmt::Debug>(
        &mut self,
        film: &Film,
        what: &str,
        found: T,
        expected: T,
    ) {
        if found != expected {
            let name = film.file.file_stem().unwrap().display();
            self.wrong
                .push(format!("{name} at {}, {what}: {found:?}, not {expected:?}", self.place));
        }
    }

    async fn check_requests(
        &mut self,
        film: &Film,
        publisher: Option<Sr25519Keyring>,
        status: u16,
    ) {
        let id = &film.id;
        let manifest = wire::get_blob(&self.link, id.parse().unwrap(), true, TIMEOUTS).await;
        self.expect(film, "QUIC", manifest.is_ok(), status == 200);

        let places = ["v1/content", "v1/manifest", "watch", "embed", "poster"];
        let mut paths = places.map(|place| format!("/{place}/{id}")).to_vec();
        if let Some(publisher) = publisher {
            let link = format!("{}/{}", address(publisher), &id[..8]);
            paths.extend([
                format!("/v1/link/{link}"),
                format!("/film/{link}"),
                format!("/private/{id}"),
            ]);
        }

        // One curl for all, since a node limits the new connections of an address.
        let urls: Vec<_> = paths.iter().map(|path| format!("{}{path}", self.site)).collect();
        let targets = urls.iter().flat_map(|url| ["-o/dev/null", url]);
        let args = ["-s", "-m60", "-w%{http_code} %{exitcode}\n"].into_iter().chain(targets);
        let answers =
            String::from_utf8(run_program("curl", &Vec::from_iter(args)).await.stdout).unwrap();

        assert_eq!(answers.lines().count(), paths.len());
        for (path, answer) in paths.iter().zip(answers.lines()) {
            self.expect(film, &path[..12], answer, &format!("{status} 0"));
        }
    }

    /// Checks that a relay has deleted what only a refused film has, and nothing of a served neighbour.
    async fn check_cache(&mut self, row: &Row, status: u16, beside: u16) {
        if !self.is_relay() || (self.place == 0 && row.reason.publisher().is_none()) {
            return;
        }

        let own = self.node.call("relay_v1_explain", rpc_params![&shard_ids(&row.film)[1]]).await;
        self.expect(&row.film, "cached", own["tiers"] != json!([]), status == 200);
        if beside == 200 {
            let shard = &shard_ids(&row.neighbour)[0];
            let shared = self.node.call("relay_v1_explain", rpc_params![shard]).await;
            self.expect(&row.neighbour, "pinned", shared["pinned"] == true, true);
        }
    }

    /// Checks what other nodes are told.
    async fn check_counts(&mut self, row: &Row, status: u16) {
        let ids = [&row.film, &row.neighbour].map(|film| film.id.parse::<ContentId>().unwrap());
        let request = Request::Has { ids: vec![ids[0].into()] };
        let has = wire::send_request(&self.link, &request, TIMEOUTS).await.unwrap();
        let has = has.body(1, BUFFER, |_| {}).await.unwrap();
        self.expect(&row.film, "Has", has[0] == 1, status == 200);

        let kept = wire::kept(&self.link, &ids, TIMEOUTS).await.unwrap();
        // The storage node refuses the shard that these share with their neighbours, also to other nodes.
        let is_refused = matches!(row.reason, Reason::DeniedId | Reason::EarlierOfDenied);
        self.expect(
            &row.neighbour,
            "Kept",
            kept[1] == wire::WHOLE,
            !self.is_relay() && !is_refused,
        );
        if status == 451 {
            self.expect(&row.film, "Kept", kept[0], 0);
            let shard = shard_ids(&row.film)[1].parse().unwrap();
            let own = wire::get_blob(&self.link, shard, true, TIMEOUTS).await;
            self.expect(&row.film, "its own shard", own.is_ok(), false);
        }
    }

    async fn lists(&self) -> Vec<(&'static str, String)> {
        let text = async |path| curl(&format!("{}{path}", self.site), &[]).await.text();
        let mut registered: Vec<Value> =
            serde_json::from_str(&text("/v1/registered").await).unwrap_or_default();
        registered.retain(|film| film["is_available"] == true);

        let announced = self.node.query("content_v1_announced").await.to_string();
        let mut lists =
            vec![("/v1/registered", json!(registered).to_string()), ("announced", announced)];
        for path in ["/", "/feed.xml", "/v1/contents"] {
            lists.push((path, text(path).await));
        }
        lists
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_reason_holds_everywhere_and_after_a_restart() {
    if !has_clients() {
        return;
    }
    let mut scene = Scene::new().await;
    for (reason, ..) in TABLE {
        scene.publish(reason).await;
    }
    scene.spread().await;

    scene.end_films().await;
    scene.check().await;

    crate::harness::stop_all(scene.nodes.drain(..));
    scene.nodes = join_all(scene.setups.iter().cloned().map(start)).await;
    scene.check().await;
}
