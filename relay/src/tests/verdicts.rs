//! After random publications, registrations, orders and pins, two relays serve and pin what a simple model says, and a
//! super-node counts the copies that it says.
//!
//! `NSN_SEED=7 NSN_SEEDS=100` runs other histories.

use super::{
    chain::{ACCOUNTS, Chain},
    recordings::Recording,
    world::{Node, Options, Role, config, noise},
};
use crate::{
    BlobId, Config, ContentState, Manifest, Phase, Takedowns,
    gateway::GatewayRequest,
    live::live_id,
    verdict::Verdict,
    wire::{Encoding, Priority, WHOLE},
};
use libp2p::identity::Keypair;
use rand::{prelude::*, rngs::StdRng};
use std::{
    collections::BTreeSet,
    fs,
    net::Ipv4Addr,
    path::Path,
    time::{Duration, Instant},
};
use tokio::time::sleep;

const SHARD_LEN: usize = 64 * 1024;

/// The shards of each film. The last one is its own.
const FILMS: [&[u64]; 5] = [&[0, 10], &[0, 11], &[0, 1, 12], &[1, 13], &[14]];

/// The films that are recordings of live streams: one that shares a shard, and one that shares none.
const RECORDINGS: [usize; 2] = [1, 4];

const STEPS: usize = 50;

/// What happens to a film or an account, which are named by index. A switch is also its own reversal.
#[derive(Clone, Copy, Debug)]
enum Step {
    PublishOrRemove(usize),
    Register { film: usize, account: usize },
    SetState { number: usize, state: ContentState },
    SwitchDenial(usize),
    SwitchAccount(usize),
    SwitchTakedown(usize),
    SwitchSparing(usize),
    Pin(usize),
    Unpin(usize),
    Purge(usize),
    Restart { is_drained: bool },
    RestartKeeper,
}

struct Registration {
    film: usize,
    account: usize,
    state: ContentState,
}

/// The rules of the manual. All films were published at one super-node, of which the relays are partners.
#[derive(Default)]
struct Model {
    removed: BTreeSet<usize>,
    registrations: Vec<Registration>,
    denied: BTreeSet<usize>,
    accounts: BTreeSet<usize>,
    barred: BTreeSet<usize>,
    spared: BTreeSet<usize>,
    pinned: BTreeSet<usize>,
}

fn films_with(shard: u64) -> impl Iterator<Item = usize> {
    (0..FILMS.len()).filter(move |film| FILMS[*film].contains(&shard))
}

fn switch(set: &mut BTreeSet<usize>, item: usize) {
    if !set.remove(&item) {
        set.insert(item);
    }
}

impl Model {
    fn latest(&self, film: usize) -> Option<usize> {
        self.registrations.iter().rposition(|it| it.film == film)
    }

    fn is_active(&self, film: usize) -> bool {
        self.latest(film).is_some_and(|it| self.registrations[it].state == ContentState::Active)
    }

    fn is_gone(&self, film: usize) -> bool {
        self.removed.contains(&film) && !self.is_active(film)
    }

    fn denied_since(&self, film: usize) -> Option<usize> {
        let is_denied = |it: &Registration| it.film == film && self.accounts.contains(&it.account);
        self.registrations.iter().position(is_denied)
    }

    /// Whether the deny list reaches a shard. `counts_gone`: whether a film that is not served protects its shards.
    fn is_denied(&self, shard: u64, counts_gone: bool) -> bool {
        let is_unserved =
            |it| self.is_gone(it) || self.denied.contains(&it) || self.barred.contains(&it);
        let protecting = films_with(shard).filter(|it| counts_gone || !is_unserved(*it));
        let first = protecting.filter_map(|it| self.latest(it)).min().unwrap_or(usize::MAX);

        films_with(shard).any(|it| {
            self.denied.contains(&it) || self.denied_since(it).is_some_and(|since| since <= first)
        })
    }

    /// Whether a shard stops a film at a relay.
    fn is_blocked(&self, film: usize, shard: u64, counts_gone: bool) -> bool {
        let is_barred = films_with(shard).any(|it| self.barred.contains(&it));
        self.is_denied(shard, counts_gone) || (is_barred && !self.spared.contains(&film))
    }

    /// Whether the keeper's copy counts. It knows all films, and follows only the deny list.
    fn is_counted(&self, film: usize) -> bool {
        !FILMS[film].iter().any(|shard| self.is_denied(*shard, true))
    }

    /// Whether a film plays; `None` if that depends on whether the relay still knows a film that it does not serve.
    fn plays(&self, film: usize) -> Option<bool> {
        let plays = |counts_gone| {
            let is_blocked = FILMS[film].iter().any(|it| self.is_blocked(film, *it, counts_gone));
            !self.is_gone(film) && !self.barred.contains(&film) && !is_blocked
        };
        (plays(true) == plays(false)).then(|| plays(true))
    }

    /// Whether an order names a film or one of its publishers.
    fn has_order(&self, film: usize) -> bool {
        self.denied.contains(&film)
            || self.barred.contains(&film)
            || self.denied_since(film).is_some()
    }

    /// Ends the pins of the films that a relay evicts: those that are gone, unless an order names them.
    fn evict(&mut self) {
        let is_evicted = |film: &usize| self.is_gone(*film) && !self.has_order(*film);
        self.pinned = self.pinned.iter().copied().filter(|film| !is_evicted(film)).collect();
    }

    fn draw(&self, chance: &mut StdRng) -> Step {
        // Orders are lifted as often as they are given, or soon nothing would play.
        let mut pick = |given: &BTreeSet<usize>, len| {
            let lifted = given.first().filter(|_| chance.random_bool(0.8));
            lifted.copied().unwrap_or_else(|| chance.random_range(0..len))
        };
        let film = pick(&BTreeSet::new(), FILMS.len());
        let account = pick(&BTreeSet::new(), ACCOUNTS.len());
        let pinned = pick(&self.pinned, FILMS.len());
        let mut steps = vec![
            Step::PublishOrRemove(film),
            Step::PublishOrRemove(film),
            Step::SwitchDenial(pick(&self.denied, FILMS.len())),
            Step::SwitchAccount(pick(&self.accounts, ACCOUNTS.len())),
            Step::SwitchAccount(account),
            Step::SwitchTakedown(pick(&self.barred, FILMS.len())),
            Step::SwitchSparing(film),
            Step::Unpin(pinned),
            Step::Purge(film),
            Step::Restart { is_drained: chance.random() },
            Step::RestartKeeper,
        ];

        if self.plays(film) == Some(true) {
            steps.extend([Step::Pin(film); 8]);
        }
        if !self.is_active(film) {
            steps.extend([Step::Register { film, account }; 4]);
        }
        if let Some(number) = self.latest(film) {
            let states: &[_] = match self.registrations[number].state {
                ContentState::Active => &[ContentState::Retired, ContentState::Ended],
                ContentState::Ended => &[ContentState::Active],
                _ => &[],
            };
            steps.extend(states.iter().map(|&state| Step::SetState { number, state }));
        }
        *steps.choose(chance).unwrap()
    }
}

struct World {
    dir: tempfile::TempDir,
    chain: Chain,
    origin: Node,
    /// A relay that knows of no order or removal, and has all films in its cache.
    outsider: Node,
    /// A super-node with a copy of each film, which the relays do not know. `None` while it restarts.
    keeper: Option<Node>,
    relays: Vec<Node>,
    films: Vec<Manifest>,
    recordings: [Recording; RECORDINGS.len()],
    model: Model,
}

fn bytes_of(film: usize) -> Vec<u8> {
    FILMS[film].iter().flat_map(|shard| noise(SHARD_LEN, *shard)).collect()
}

fn blobs_of(film: &Manifest) -> impl Iterator<Item = BlobId> {
    [film.id().into()].into_iter().chain(film.shards().iter().map(|shard| shard.id.into()))
}

/// Whether a viewer gets the manifest; `None` if it does, but then lacks a shard.
async fn plays(node: &Node, film: &Manifest) -> Option<bool> {
    let gateway = node.relay.gateway().borrow().clone().unwrap();
    let client = gateway.connect(Ipv4Addr::LOCALHOST.into()).unwrap();
    let encoding = Encoding::Raw;
    for id in blobs_of(film) {
        let request =
            GatewayRequest { id, range: None, encoding, priority: Priority::Play, fill: true };
        let Ok(mut body) = client.get(request).await else {
            return (id == film.id().into()).then_some(false);
        };
        while body.next().await.ok()?.is_some() {}
    }
    Some(true)
}

impl World {
    async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let chain = Chain::default();
        let origin = Node::start_on_chain(&chain, Role::Origin, config()).await;
        let outsider = Node::relay_of([origin.source()], config()).await;
        let mut films = Vec::new();
        for film in 0..FILMS.len() {
            films.push(origin.publish(&bytes_of(film)).await);
            assert_eq!(plays(&outsider, &films[film]).await, Some(true));
        }

        let recordings = RECORDINGS.map(|film| Recording::new(&chain, films[film].id()));
        let mut world = Self {
            dir,
            chain,
            origin,
            outsider,
            keeper: None,
            relays: Vec::new(),
            films,
            recordings,
            model: Model::default(),
        };
        world.write_deny_list();

        let keeper = world.start(&world.dir.path().join("keeper"), Role::Origin).await;
        for film in 0..FILMS.len() {
            keeper.publish(&bytes_of(film)).await;
        }
        world.keeper = Some(keeper);
        for name in ["first", "second"] {
            world.start_relay(&world.dir.path().join(name)).await;
        }
        world
    }

    async fn start(&self, folder: &Path, role: Role) -> Node {
        let deny_list = Some(self.dir.path().join("denied.txt"));
        let removals_file = Some(folder.join("removals.json"));
        let settings = Config { deny_list, removals_file, ..config() };
        // The same after a restart, so that the node finds what its index has saved.
        let secret = *blake3::hash(folder.as_os_str().as_encoded_bytes()).as_bytes();
        let identity = Some(Keypair::ed25519_from_bytes(secret).unwrap());
        let options = Options { chain: Some(&self.chain), identity, ..Options::default() };
        Node::start_at_with(folder, role, settings, options).await
    }

    async fn start_relay(&mut self, folder: &Path) {
        let relay = self.start(folder, Role::Relay).await;
        for Recording { channel, parent } in &self.recordings {
            relay.directory.add(live_id(&channel.account), parent.source.clone());
        }
        relay.directory.add_everywhere(self.origin.source());
        relay.directory.add_everywhere(self.outsider.source());
        self.relays.push(relay);
    }

    fn write_deny_list(&self) {
        let ids = self.model.denied.iter().map(|film| self.films[*film].id().to_string());
        let accounts = self.model.accounts.iter().map(|account| ACCOUNTS[*account].to_owned());
        let lines: Vec<_> = ids.chain(accounts).collect();

        let draft = self.dir.path().join("draft");
        fs::write(&draft, lines.join("\n")).unwrap();
        fs::rename(draft, self.dir.path().join("denied.txt")).unwrap();
    }

    async fn take(&mut self, step: Step) {
        let model = &mut self.model;
        match step {
            Step::PublishOrRemove(film) => {
                switch(&mut model.removed, film);
                self.publish_or_remove(film).await;
            }
            Step::Register { film, account } => {
                model.registrations.push(Registration {
                    film,
                    account,
                    state: ContentState::Active,
                });
                self.chain.publish_as(ACCOUNTS[account], &self.films[film]);
            }
            Step::SetState { number, state } => {
                model.registrations[number].state = state;
                self.chain.set_state(number.try_into().unwrap(), state);
            }
            Step::SwitchDenial(film) => switch(&mut model.denied, film),
            Step::SwitchAccount(account) => switch(&mut model.accounts, account),
            Step::SwitchTakedown(film) => switch(&mut model.barred, film),
            Step::SwitchSparing(film) => switch(&mut model.spared, film),
            Step::Pin(film) => {
                model.pinned.insert(film);
                for node in &self.relays {
                    node.relay.pin_film(self.films[film].id()).await.unwrap();
                }
            }
            Step::Unpin(film) | Step::Purge(film) => {
                model.pinned.remove(&film);
                self.release(film, matches!(step, Step::Purge(_))).await;
            }
            Step::Restart { is_drained } => {
                let relay = self.relays.pop().unwrap();
                if is_drained {
                    relay.relay.drain();
                    relay.relay.phase().wait_for(|it| *it == Phase::Drained).await.unwrap();
                }
                let folder = relay.path().to_owned();
                relay.stop().await.unwrap();
                self.start_relay(&folder).await;
            }
            Step::RestartKeeper => {
                let keeper = self.keeper.take().unwrap();
                let folder = keeper.path().to_owned();
                keeper.stop().await.unwrap();
                self.keeper = Some(self.start(&folder, Role::Origin).await);
            }
        }

        self.model.evict();
        match step {
            Step::SwitchDenial(_) | Step::SwitchAccount(_) => self.write_deny_list(),
            Step::SwitchTakedown(_) | Step::SwitchSparing(_) => {
                let [barred, spared] = [&self.model.barred, &self.model.spared]
                    .map(|films| films.iter().map(|film| self.films[*film].id()).collect());
                self.chain.set_takedowns(Takedowns { barred, spared, is_incomplete: false });
            }
            _ => {}
        }
    }

    /// Unpins or purges a film, which must cost the other pinned films no blob.
    async fn release(&self, film: usize, is_purged: bool) {
        let id = self.films[film].id();
        for Node { relay, .. } in &self.relays {
            match is_purged {
                true => relay.purge(id.into()).await.unwrap(),
                false => relay.unpin_film(id).await,
            };

            let cache = relay.shared.cache.as_ref().unwrap();
            for other in self.model.pinned.iter().filter(|it| self.model.plays(**it) == Some(true))
            {
                assert!(blobs_of(&self.films[*other]).all(|blob| cache.is_pinned(blob)), "{other}");
            }
        }
    }

    /// The first film whose pins at a relay differ from the model.
    async fn wrong_pins(&self, node: &Node) -> Option<usize> {
        let cache = node.relay.shared.cache.as_ref().unwrap();
        let pinned = self.model.pinned.iter();
        let wanted: BTreeSet<_> = pinned.flat_map(|film| blobs_of(&self.films[*film])).collect();

        for (film, manifest) in self.films.iter().enumerate() {
            let is_pinned = self.model.pinned.contains(&film);
            let must_be_whole = is_pinned && self.model.plays(film) == Some(true);
            let is_right = |blob| match cache.is_pinned(blob) {
                true => wanted.contains(&blob),
                false => !must_be_whole,
            };
            if cache.is_film_pinned(manifest.id()).await != is_pinned
                || !blobs_of(manifest).all(is_right)
            {
                return Some(film);
            }
        }
        None
    }

    async fn publish_or_remove(&self, film: usize) {
        if !self.model.removed.contains(&film) {
            return drop(self.origin.publish(&bytes_of(film)).await);
        }

        let origin = &self.origin.relay;
        origin.remove_content(self.films[film].id()).await.unwrap().unwrap();
        let list = origin.shared.judge.sources.removals.own();
        for relay in &self.relays {
            let removals = &relay.relay.shared.judge.sources.removals;
            removals.add_of_partner(&origin.peer_id().to_string(), &list).await;
        }
    }

    /// The first recording whose live address differs from the model.
    async fn wrong_recording(&self, node: &Node) -> Option<usize> {
        for (film, recording) in RECORDINGS.into_iter().zip(&self.recordings) {
            let expected = self.model.plays(film);
            if expected.is_some() && recording.plays(node).await != expected {
                return Some(film);
            }
        }
        None
    }

    /// The first film that the keeper counts differently from the model.
    async fn wrong_count(&self) -> Option<usize> {
        let keeper = self.keeper.as_ref().unwrap();
        // A node learns that a film is older than a denied account's when a viewer asks for it.
        for film in &self.films {
            plays(keeper, film).await;
        }

        let gateway = keeper.relay.gateway().borrow().clone().unwrap();
        let ids: Vec<_> = self.films.iter().map(Manifest::id).collect();
        let shares = gateway.kept(&ids).await.unwrap();
        (0..FILMS.len()).find(|film| (shares[*film] == WHOLE) != self.model.is_counted(*film))
    }

    /// The first way in which a node differs from the model.
    async fn difference(&self) -> Option<String> {
        let mut difference = self.wrong_count().await.map(|it| format!("the count of film {it}"));
        for (number, relay) in self.relays.iter().enumerate() {
            for (film, manifest) in self.films.iter().enumerate() {
                let played = plays(relay, manifest).await;
                let verdict = relay.relay.verdict(manifest.id().into());

                // Also for a film that does not play anyway, or the next step could overtake the order.
                let has_order =
                    matches!(verdict, Verdict::Denied | Verdict::DeniedAccount | Verdict::Barred);
                if has_order != self.model.has_order(film) {
                    difference.get_or_insert(format!("film {film} at relay {number}: {verdict:?}"));
                }

                let Some(expected) = self.model.plays(film) else { continue };
                if played != Some(expected) || verdict.is_served() != expected {
                    difference.get_or_insert(format!(
                        "film {film} at relay {number}: {played:?} and {verdict:?}, expected {expected}"
                    ));
                }
            }
            if let Some(film) = self.wrong_pins(relay).await {
                difference.get_or_insert(format!("the pins of film {film} at relay {number}"));
            }
            if let Some(film) = self.wrong_recording(relay).await {
                difference.get_or_insert(format!("the stream of film {film} at relay {number}"));
            }
        }
        difference
    }
}

async fn run(seed: u64) {
    let mut chance = StdRng::seed_from_u64(seed);
    let mut world = World::new().await;
    let mut history = Vec::new();
    // A relay pins only a film whose manifest it has.
    assert_eq!(world.difference().await, None);

    for _ in 0..STEPS {
        let step = world.model.draw(&mut chance);
        history.push(step);
        world.take(step).await;

        let deadline = Instant::now() + Duration::from_secs(20);
        while let Some(difference) = world.difference().await {
            assert!(Instant::now() < deadline, "seed {seed}: {difference}, after {history:?}");
            sleep(Duration::from_millis(20)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn relays_serve_what_the_model_says() {
    let setting = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let first = setting("NSN_SEED").unwrap_or(0);
    for seed in first..first + setting("NSN_SEEDS").unwrap_or(3) {
        Box::pin(run(seed)).await;
    }
}
