//! Networks of exchanges in virtual time, some of whose nodes lie. A liar is an honest node whose frames are changed.

use super::*;
use crate::{
    Config, Envelope, EnvelopeRef, Filter, GossipMetrics, Logs, PageLimits, Protocols, Standing,
    Start,
    history::Listed,
    pieces::{Offer, PIECE_BYTES},
    simulated_chain::{GENESIS, StaticReputation},
    validate::{
        Origin,
        tests::{identity, job, key, validator},
    },
};
use codec::{Decode, Encode};
use proptest::prelude::{ProptestConfig, proptest};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use std::sync::Arc;

/// The time that a frame takes.
const STEP: Duration = Duration::from_millis(50);
const STEPS_PER_SECOND: u64 = 20;
const LARGE: usize = 300_000;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Conduct {
    Honest,
    OffersAndDoesNotSend,
    SendsWrongData,
    AltersOffers,
    Stalls,
    AsksAgainAndAgain,
    /// Refuses each request, and offers the same again at once.
    Retracts,
    /// Sends altered copies before each frame, as far as they can be decoded.
    Garbles,
    /// Sends nothing at all.
    Gone,
}

struct Node {
    peer: PeerId,
    conduct: Conduct,
    exchange: Exchange,
    logs: Logs,
    writer: LogWriter,
    validator: MessageValidator,
    limiter: AuthorRateLimiter,
    bytes_sent: usize,
    pieces_received: usize,
    lost: usize,
}

struct InFlight {
    from: usize,
    to: usize,
    frame: Frame,
}

struct Network {
    nodes: Vec<Node>,
    frames: Vec<InFlight>,
    /// The nodes that an honest one has held at fault, or has got unrequested data from.
    blamed: BTreeSet<usize>,
    rng: StdRng,
    steps: u64,
    now: Instant,
    now_ms: u64,
}

impl Network {
    /// A ring in which each node is a neighbour of the next `reach` nodes. All are bound.
    fn new(conducts: &[Conduct], reach: usize, config: &Config) -> Self {
        let now = Instant::now();
        let chain = Arc::<StaticReputation>::default();
        let node = |(number, conduct): (u8, &Conduct)| {
            chain.set(key(number), Some(Standing::NEUTRAL));
            let logs = Logs::new(config, &GossipMetrics::unregistered(), None);
            let writer = LogWriter::new(logs.clone());
            let peer = identity(number).peer_id();
            Node {
                peer,
                conduct: *conduct,
                exchange: Exchange::new(peer, config.unfinished_bytes, &writer, now),
                logs,
                writer,
                validator: validator(config, &chain),
                limiter: AuthorRateLimiter::new(config),
                bytes_sent: 0,
                pieces_received: 0,
                lost: 0,
            }
        };
        let mut nodes: Vec<Node> = (10..).zip(conducts).map(node).collect();

        let mut topics = Topics::default();
        topics.add(Topic::Tasks);
        let peers: Vec<PeerId> = nodes.iter().map(|it| it.peer).collect();
        for (number, node) in nodes.iter_mut().enumerate() {
            for other in (1..=reach).flat_map(|way| [number + way, number + peers.len() - way]) {
                node.exchange.add_peer(peers[other % peers.len()], None);
            }
            node.exchange.set_neighbours(|_| topics);
        }
        let rng = StdRng::seed_from_u64(1);
        let now_ms = crate::clock::unix_ms();
        Self { nodes, frames: Vec::new(), blamed: BTreeSet::new(), rng, steps: 0, now, now_ms }
    }

    /// Puts a message into its author's log. Only a large one is offered.
    fn publish(&mut self, author: u8, len: usize, ttl_ms: u32) {
        let mut payload = format!("chat/{}", self.rng.random::<u64>()).into_bytes();
        payload.resize(len, 7);
        let keypair = identity(10 + author).keypair().clone();
        let envelope = Envelope::new(payload, self.now_ms, ttl_ms);
        let data = envelope.sign(&Protocols::new(&GENESIS), Topic::Tasks.name(), &keypair).unwrap();
        self.validate(author.into(), &job(10 + author, data));
        self.flush(author.into());
    }

    fn validate(&mut self, number: usize, job: &ValidationJob) {
        let sender = self.number_of(job.from);
        let node = &mut self.nodes[number];
        match node.validator.validate(job, self.now_ms) {
            Ok(arrival) if !node.writer.history().contains(arrival.stored.key) => {
                if matches!(job.origin, Origin::CatchUp(_)) {
                    assert!(node.limiter.take_pulled(arrival.charge(), self.now_ms));
                    node.exchange.compare_with_all();
                }
                node.exchange.on_accepted(&arrival, &[]);
                node.writer.append(arrival, self.now);
            }
            Ok(_) => {}
            Err(_) => {
                node.exchange.on_forged(&job.from, job.origin.key().unwrap());
                self.blamed.insert(sender);
            }
        }
    }

    fn number_of(&self, peer: PeerId) -> usize {
        self.nodes.iter().position(|node| node.peer == peer).unwrap()
    }

    fn call(&mut self, number: usize, call: impl FnOnce(&mut Exchange, &mut Context<'_>)) {
        let Node { exchange, writer, validator, limiter, .. } = &mut self.nodes[number];
        call(
            exchange,
            &mut Context { logs: writer, validator, limiter, now: self.now, now_ms: self.now_ms },
        );
        self.flush(number);
    }

    fn flush(&mut self, number: usize) {
        let is_honest = self.nodes[number].conduct == Conduct::Honest;
        for output in self.nodes[number].exchange.take_outputs() {
            match output {
                Output::Send(peer, frame) => {
                    let to = self.number_of(peer);
                    for frame in self.alter(self.nodes[number].conduct, frame) {
                        self.nodes[number].bytes_sent += frame.encoded_size();
                        self.frames.push(InFlight { from: number, to, frame });
                    }
                }
                Output::Validate(job) => {
                    self.validate(number, &job);
                    self.flush(number);
                }
                Output::Refused { from, refusal: Refusal::Reject(_), .. }
                | Output::Unrequested(from)
                    if is_honest =>
                {
                    self.blamed.insert(self.number_of(from));
                }
                Output::Refused { .. } | Output::Unrequested(_) => {}
                Output::Lost { topic, head } => {
                    self.nodes[number].lost += 1;
                    self.nodes[number].writer.report_loss(topic, head, self.now);
                }
            }
        }
    }

    fn alter(&mut self, conduct: Conduct, mut frame: Frame) -> Vec<Frame> {
        let spoil = |bytes: &mut libp2p::bytes::Bytes| {
            let mut spoilt = bytes.to_vec();
            *spoilt.last_mut().unwrap() ^= 1;
            *bytes = spoilt.into();
        };
        match (conduct, &mut frame) {
            (Conduct::Gone, _) => return Vec::new(),
            (Conduct::OffersAndDoesNotSend, Frame::Piece { .. } | Frame::Message { .. }) => {
                return Vec::new();
            }
            (Conduct::OffersAndDoesNotSend, Frame::Offer { has_all, .. }) => *has_all = true,
            (Conduct::Stalls, Frame::Piece { .. } | Frame::Message { .. })
                if self.steps % 7 > 1 =>
            {
                return Vec::new();
            }
            (
                Conduct::SendsWrongData,
                Frame::Piece { bytes, .. } | Frame::Message { data: bytes, .. },
            ) => spoil(bytes),
            (Conduct::AltersOffers, Frame::Offer { offer, .. }) => {
                let Offer { author, hash, len, signature, beginning, .. } = &mut **offer;
                match self.rng.random_range(0..5) {
                    0 => *author = key(10),
                    1 => hash[0] ^= 1,
                    2 => *len += 1,
                    3 => signature[0] ^= 1,
                    _ => spoil(beginning),
                }
            }
            (Conduct::Retracts, Frame::Piece { key, index, .. }) => {
                let part = Part { key: *key, piece: Some(*index) };
                return vec![Frame::Gone { part, trace: None }, Frame::HaveAll(*key)];
            }
            (Conduct::Retracts, Frame::Message { author, data, topic }) => {
                let hash =
                    EnvelopeRef::parse(data).unwrap().hash(&Protocols::new(&GENESIS), topic.name());
                let key = Key::new(author, &hash);
                let gone = Frame::Gone { part: Part { key, piece: None }, trace: None };
                return vec![gone, Frame::List(vec![Listed { key, payload_len: 100 }])];
            }
            (Conduct::Garbles, _) => {
                let garble = |_| {
                    let mut bytes = frame.encode();
                    // The fields with numbers and lengths come first.
                    let place = self.rng.random_range(..bytes.len().min(220));
                    bytes[place] = *[0, 1, 0xff, self.rng.random()].choose(&mut self.rng).unwrap();
                    Frame::decode(&mut bytes.as_slice()).ok()
                };
                let garbled: Vec<Frame> = (0..2).filter_map(garble).collect();
                return [garbled, vec![frame]].concat();
            }
            (Conduct::AsksAgainAndAgain, Frame::Request(_)) => return vec![frame; 200],
            _ => {}
        }
        vec![frame]
    }

    fn run(&mut self, secs: u64) {
        (0..secs * STEPS_PER_SECOND).for_each(|_| self.step());
    }

    fn step(&mut self) {
        self.steps += 1;
        self.now += STEP;
        self.now_ms += 1000 / STEPS_PER_SECOND;
        for InFlight { from, to, frame } in std::mem::take(&mut self.frames) {
            self.nodes[to].pieces_received += usize::from(matches!(frame, Frame::Piece { .. }));
            let from = self.nodes[from].peer;
            self.call(to, |exchange, cx| exchange.on_frame(from, frame, cx));
        }
        for number in 0..self.nodes.len() {
            self.call(number, |exchange, cx| exchange.advance(cx));
            if self.steps.is_multiple_of(STEPS_PER_SECOND) {
                self.call(number, |exchange, cx| exchange.on_tick(cx));
            }
        }
    }

    fn honest(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.conduct == Conduct::Honest)
    }
}

impl Node {
    /// The number of messages in its log, and whether a reader from its start has a gap.
    fn read(&self, prefix: &[u8]) -> (usize, bool) {
        let limits =
            PageLimits { messages: usize::MAX, bytes: usize::MAX, message_bytes: usize::MAX };
        let filter = Filter { prefix: prefix.to_vec(), has_own: true };
        let end =
            self.logs.page(Topic::Tasks, Start::Next, filter.clone(), limits).progress.position;
        let log = end.to_string().split('-').next().unwrap().to_owned();
        let start = Start::After(format!("{log}-0-0-0").parse().unwrap());
        let page = self.logs.page(Topic::Tasks, start, filter, limits);
        (page.deliveries.len(), page.progress.has_gap)
    }
}

#[test]
fn each_node_gets_each_piece_once() {
    let mut network = Network::new(&[Conduct::Honest; 12], 2, &Config::default());
    network.publish(0, LARGE, 60_000);
    network.run(3);

    for node in &network.nodes[1..] {
        assert_eq!(node.read(b""), (1, false));
        assert_eq!(node.pieces_received, LARGE.div_ceil(PIECE_BYTES));
        assert_eq!(node.exchange.unfinished_bytes(), 0);
    }
    assert!(network.blamed.is_empty());
}

#[test]
fn honest_nodes_get_all_messages_beside_a_third_of_liars() {
    use Conduct::*;
    for lie in
        [OffersAndDoesNotSend, SendsWrongData, AltersOffers, Stalls, AsksAgainAndAgain, Retracts]
    {
        let conducts = [Honest, Honest, lie].repeat(4);
        let mut network = Network::new(&conducts, 3, &Config::default());
        network.publish(1, LARGE, 60_000);
        (0..20).for_each(|_| network.publish(3, 100, 60_000));
        network.run(30);

        for node in network.honest() {
            assert_eq!(node.read(b""), (21, false), "{lie:?}");
            assert_eq!(node.exchange.unfinished_bytes(), 0, "{lie:?}");
            // Four honest neighbours need a copy at most. Two liars get their budget, and a refusal for each request.
            assert!(
                node.bytes_sent < 4 * LARGE + 2 * (2 * LARGE + (2 << 20)),
                "{lie:?}: {}",
                node.bytes_sent
            );
            assert!(node.pieces_received <= 2 * LARGE.div_ceil(PIECE_BYTES), "{lie:?}");
        }
        assert!(network.blamed.iter().all(|number| conducts[*number] == lie), "{lie:?}");
        assert!(lie != SendsWrongData || !network.blamed.is_empty());
    }
}

#[test]
fn author_that_vanishes_leaves_only_a_gap_for_its_prefix() {
    // After one step only its neighbours have the offer, and no piece.
    for steps in [1, 3] {
        let mut network = Network::new(&[Conduct::Honest; 6], 1, &Config::default());
        network.publish(0, LARGE, 120_000);
        (0..steps).for_each(|_| network.step());
        network.nodes[0].conduct = Conduct::Gone;
        network.run(30);
        assert_eq!(network.honest().all(|node| node.exchange.unfinished_bytes() > 0), steps > 1);

        network.run(40);
        for node in network.honest() {
            assert_eq!((node.read(b"chat/"), node.read(b"jobs/")), ((0, true), (0, false)));
            assert_eq!((node.lost, node.exchange.unfinished_bytes()), (1, 0));
        }
        assert!(network.blamed.is_empty());
    }
}

#[test]
fn transfer_goes_on_after_a_cut_that_outlasts_the_lifetime() {
    let mut network = Network::new(&[Conduct::Honest; 3], 1, &Config::default());
    network.publish(0, LARGE, 2000);
    (0..3).for_each(|_| network.step());
    network.nodes[0].conduct = Conduct::Gone;
    network.run(20);
    network.nodes[0].conduct = Conduct::Honest;
    network.run(20);
    assert!(network.honest().all(|node| node.read(b"") == (1, false)));
}

#[test]
fn missed_messages_are_caught_up_and_an_expired_one_is_a_gap() {
    let mut network =
        Network::new(&[Conduct::Gone, Conduct::Honest, Conduct::Honest], 1, &Config::default());
    for (len, ttl_ms) in [(100, 60_000), (LARGE, 60_000), (100, 5000)] {
        network.publish(0, len, ttl_ms);
    }
    network.run(10);
    network.nodes[0].conduct = Conduct::Honest;
    network.run(40);

    for node in &network.nodes[1..] {
        assert_eq!((node.read(b"chat/"), node.read(b"jobs/")), ((2, true), (0, false)));
        assert_eq!(node.lost, 1);
    }
}

#[test]
fn nodes_with_the_same_messages_exchange_only_summaries() {
    let mut network = Network::new(&[Conduct::Honest; 4], 1, &Config::default());
    (0..100).for_each(|_| network.publish(0, 100, 120_000));
    network.run(20);
    assert!(network.honest().all(|node| node.read(b"") == (100, false)));

    let before = network.nodes[0].bytes_sent;
    network.run(40);
    assert!(network.nodes[0].bytes_sent - before < 400);
}

#[test]
fn unfinished_transfers_stay_within_their_memory() {
    let config = Config { unfinished_bytes: 1 << 20, ..Config::default() };
    let conducts = [Conduct::OffersAndDoesNotSend, Conduct::Honest, Conduct::Honest];
    let mut network = Network::new(&conducts, 1, &config);
    network.publish(1, LARGE, 60_000);
    for _ in 0..40 {
        network.publish(0, 70_000, 60_000);
        network.step();
        assert!(network.honest().all(|node| node.exchange.unfinished_bytes() < 3 << 19));
    }
    network.run(2);
    assert_eq!(network.nodes[2].read(b"").0, 1, "the other author keeps its transfer");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn fuzzed_frames_keep_no_message_from_honest_nodes(seed: u64) {
        let conducts = [Conduct::Honest, Conduct::Honest, Conduct::Garbles, Conduct::Honest];
        let mut network = Network::new(&conducts, 2, &Config::default());
        network.rng = StdRng::seed_from_u64(seed);
        for (author, len) in [(0, 70_000), (1, 100), (1, 20)] {
            network.publish(author, len, 60_000);
        }
        network.run(15);

        assert!(network.honest().all(|node| node.read(b"").0 == 3));
        assert!(network.blamed.iter().all(|number| *number == 2));
    }
}
