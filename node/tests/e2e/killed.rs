//! A node that is killed at random moments loses no content and leaves nothing behind.

use std::{
    collections::BTreeSet,
    env, fs,
    path::PathBuf,
    process::Output,
    time::{Duration, Instant},
};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::Value;
use tokio::{task::JoinHandle, time::sleep};

use crate::{
    harness::{Node, Setup, fast, files, make_file, run, same, stdout},
    released::content_id,
};

/// How often the node is killed, at moments that differ in each run: its seed is printed, and
/// `NSN_KILL_SEED` repeats it.
const ROUNDS: usize = 6;

const SHARD: usize = 1 << 20;

/// Shards of a film, of which the last one is shorter.
const SHARDS: usize = 8;

/// Files of other programs in the node's folder and beside the viewer's.
const FOREIGN: [&str; 5] = [
    "node/inbox/holiday.mp4",
    "node/shards/ab/note.txt",
    "node/shards/publishing/README",
    "fetched/film.mp4.part",
    "fetched/notes.txt",
];

/// What the node does when it is killed.
#[derive(Clone, Copy, Debug)]
enum Action {
    Publish,
    Fetch,
    Start,
}

struct Film {
    file: PathBuf,
    id: String,
    /// The hashes of its shards.
    shards: Vec<String>,
    is_published: bool,
}

struct World {
    dir: tempfile::TempDir,
    setup: Setup,
    films: Vec<Film>,
}

impl World {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        for file in FOREIGN.map(|name| dir.path().join(name)) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, "mine").unwrap();
        }
        let args = ["--super-node", "--rpc-methods=unsafe"];
        let setup = Setup::of_chain(&fast("dev"), &dir.path().join("node"), &args);
        Self { dir, setup, films: Vec::new() }
    }

    fn fetched(&self) -> PathBuf {
        self.dir.path().join("fetched/film.mp4")
    }

    /// Publishes a film that an earlier attempt did not complete, or else a new one. Returns its
    /// index.
    fn publish(&mut self, node: &Node) -> (usize, JoinHandle<Output>) {
        let waiting = self.films.iter().position(|film| !film.is_published);
        let index = waiting.unwrap_or_else(|| {
            let file = self.dir.path().join(format!("{}.mp4", self.films.len()));
            make_file(&file, SHARDS * SHARD - 300_000);
            let bytes = fs::read(&file).unwrap();
            self.films.push(Film {
                id: content_id(&bytes, "video/mp4"),
                shards: bytes.chunks(SHARD).map(|shard| blake3::hash(shard).to_string()).collect(),
                file,
                is_published: false,
            });
            self.films.len() - 1
        });
        let file = self.films[index].file.to_str().unwrap();
        (index, spawn(&["content", "publish", file, "--rpc-url", &node.rpc_url]))
    }

    fn fetch(&self, film: &Film, from: &str) -> JoinHandle<Output> {
        let output = self.fetched();
        spawn(&["content", "get", &film.id, "--from", from, "-o", output.to_str().unwrap()])
    }

    /// Checks what a started node has: all contents, complete, and nothing else.
    async fn check(&mut self, node: &Node) {
        let contents = node.query("content_v1_list").await;
        let contents = contents.as_array().unwrap();
        // Older versions do not report them.
        let damaged = |content: &Value| content["damaged_shards"].as_u64().unwrap_or(0);
        assert!(contents.iter().all(|content| damaged(content) == 0), "{contents:?}");
        let listed: BTreeSet<_> =
            contents.iter().map(|content| content["content_id"].as_str().unwrap()).collect();
        let mut expected = BTreeSet::from(["lock".into(), "probe".into()]);
        for film in &mut self.films {
            let is_listed = listed.contains(film.id.as_str());
            assert!(is_listed || !film.is_published, "content {} was lost", film.id);
            // A publication may be complete although its client got no answer.
            film.is_published = is_listed;
            if is_listed {
                let in_folder = |id: &String| format!("{}/{id}", &id[..2]);
                expected.extend([format!("contents/{}", film.id), in_folder(&film.id)]);
                expected.extend(film.shards.iter().map(in_folder));
            }
        }
        let shards = self.setup.base.join("shards");
        for name in FOREIGN.map(|name| self.dir.path().join(name)) {
            assert_eq!(fs::read(&name).unwrap(), b"mine", "{}", name.display());
            expected.extend(name.strip_prefix(&shards).map(|name| name.display().to_string()));
        }
        let found = files(&shards);
        assert!(found == expected, "left behind or missing: {:?}", &found ^ &expected);
        for shard in self.films.iter().filter(|film| film.is_published).flat_map(|f| &f.shards) {
            let bytes = fs::read(shards.join(&shard[..2]).join(shard)).unwrap();
            assert_eq!(blake3::hash(&bytes).to_string(), *shard);
        }
        let inbox = files(&self.setup.base.join("inbox"));
        assert_eq!(inbox, BTreeSet::from(["holiday.mp4".into()]));
    }
}

fn spawn(args: &[&str]) -> JoinHandle<Output> {
    let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
    tokio::spawn(async move { run(&args.iter().map(String::as_str).collect::<Vec<_>>()).await })
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_node_keeps_contents_and_leaves_nothing() {
    let seed =
        env::var("NSN_KILL_SEED").map_or_else(|_| rand::random(), |seed| seed.parse().unwrap());
    let mut random = StdRng::seed_from_u64(seed);
    let mut world = World::new();

    // How long each action takes when nothing disturbs it. The first start creates the database.
    Node::start(&world.setup).sigkill();
    let began = Instant::now();
    let mut node = Node::start(&world.setup);
    let from = node.shard_addr().await;
    let start = began.elapsed();
    let began = Instant::now();
    let (first, published) = world.publish(&node);
    assert!(published.await.unwrap().status.success());
    world.films[first].is_published = true;
    let publish = began.elapsed();
    let began = Instant::now();
    assert!(world.fetch(&world.films[first], &from).await.unwrap().status.success());
    let fetch = began.elapsed();
    eprintln!("seed {seed}; start {start:?}, publish {publish:?}, fetch {fetch:?}");

    for round in 0..ROUNDS {
        let action = [Action::Publish, Action::Fetch, Action::Start][round % 3];
        let moment = random.random_range(0.0..1.1);
        eprintln!("round {round}: killed at {moment:.3} of {action:?}");
        let after = |action: Duration| sleep(action.mul_f64(moment));
        let published: Vec<_> =
            (0..world.films.len()).filter(|film| world.films[*film].is_published).collect();
        let film = published[random.random_range(0..published.len())];
        match action {
            Action::Publish => {
                let (film, client) = world.publish(&node);
                after(publish).await;
                node.sigkill();
                world.films[film].is_published |= client.await.unwrap().status.success();
                node = Node::start(&world.setup);
            }
            Action::Fetch => {
                let _ = fs::remove_file(world.fetched());
                let client = world.fetch(&world.films[film], &from);
                after(fetch).await;
                node.sigkill();
                node = Node::start(&world.setup);
                // A connected viewer goes on when the node is back; otherwise, the same command resumes.
                if !client.await.unwrap().status.success() {
                    node.shard_addr().await;
                    stdout(world.fetch(&world.films[film], &from).await.unwrap());
                }
                assert!(same(&world.films[film].file, &world.fetched()));
                let beside = ["film.mp4", "film.mp4.part", "notes.txt"].map(str::to_owned);
                assert_eq!(files(&world.dir.path().join("fetched")), BTreeSet::from(beside));
            }
            Action::Start => {
                node.sigkill();
                let mut starting = world.setup.command();
                let mut starting = starting.stderr(std::process::Stdio::null()).spawn().unwrap();
                after(start).await;
                starting.kill().unwrap();
                starting.wait().unwrap();
                node = Node::start(&world.setup);
            }
        }
        assert_eq!(node.shard_addr().await, from);
        world.check(&node).await;
    }
}
