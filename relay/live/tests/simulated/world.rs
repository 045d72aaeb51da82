//! An encoder, a sender and a tree of nodes with one simulated clock. A request takes one step.

use bytes::Bytes;
use libp2p::{PeerId, identity::ed25519::Keypair};
use nsn_live::{
    Now,
    audience::{Applicant, Audience},
    film::{Film, FilmBuilder},
    follower::{Follower, LeaveReason, Received, Signer, Step},
    health::Health,
    parents::Parents,
    recorder::{Action, Recorder},
    sender::{HEARTBEAT, Sender, first_head, push_part},
    show::Show,
    status::{Event, StreamStatus},
    window::Window,
};
use nsn_media::frame::Frame;
use nsn_shard::{
    content::{ContentId, ShardId, manifest::ShardEntry},
    live::{FilmStatus, HEAD_WAIT, Head, PartEntry, entry_of},
    pool::Source,
    wire::Request,
};
use std::{
    collections::{HashMap, VecDeque},
    time::{Duration, Instant},
};

/// Milliseconds of a step, and of a video frame.
pub(crate) const STEP: u32 = 40;

const ACCOUNT: [u8; 32] = [1; 32];

/// The node to which the sender connects.
pub(crate) const SUPER_NODE: usize = 0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    Silent,
    WrongHeads,
    WrongParts,
    DiskFull,
}

pub(crate) struct Node {
    pub(crate) fault: Option<Fault>,
    pub(crate) places: usize,
    pub(crate) has_room: bool,
    pub(crate) clock_error: i64,
    /// The nodes that its directory lists.
    pub(crate) providers: Vec<usize>,
    pub(crate) parent: Option<usize>,
    pub(crate) reasons: Vec<LeaveReason>,
    pub(crate) events: Vec<Event>,
    /// Number of times that it has missed parts, which ends the responses of its viewers.
    pub(crate) gaps: usize,
    pub(crate) status: Option<StreamStatus>,
    pub(crate) follower: Follower,
    source: Source,
    parents: Parents,
    audience: Audience,
    health: Health,
    step: Step,
    step_since: Instant,
    /// The candidates of its search, and when each is asked.
    candidates: Vec<(usize, Instant)>,
    end: u32,
}

pub(crate) struct Recording {
    pub(crate) head: Head,
    film: FilmBuilder,
}

pub(crate) struct World {
    pub(crate) now: Now,
    pub(crate) nodes: Vec<Node>,
    pub(crate) recorder: Recorder,
    pub(crate) sender: Sender,
    pub(crate) key: Keypair,
    /// The live key on the chain.
    pub(crate) live_key: [u8; 32],
    /// Whether the frame with this stamp is a keyframe.
    pub(crate) is_key: Box<dyn Fn(u32) -> bool>,
    pub(crate) frame_len: usize,
    pub(crate) lacks_film_file_request: bool,
    pub(crate) lacks_film_request: bool,
    pub(crate) recording: Option<Recording>,
    pub(crate) printed: Vec<String>,
    /// What the sender has offered.
    pub(crate) offered_films: Vec<Film>,
    /// What the super-node has stored.
    pub(crate) films: Vec<ContentId>,
    /// The next stamp of the connected encoder.
    stamp: Option<u32>,
    ended: VecDeque<Recording>,
    offered: Option<u64>,
    blobs: HashMap<ShardId, Vec<u8>>,
}

impl World {
    /// A super-node and relays, each of which has a viewer. The encoder is connected.
    pub(crate) fn new(relays: usize) -> Self {
        let now = Now { instant: Instant::now(), unix_ms: 1 << 40 };
        let node = |_| Node {
            fault: None,
            places: 32,
            has_room: true,
            clock_error: 0,
            providers: vec![SUPER_NODE],
            parent: None,
            reasons: Vec::new(),
            events: Vec::new(),
            gaps: 0,
            status: None,
            follower: Follower::new(1_250_000, now.instant),
            source: Source {
                peer: PeerId::random(),
                addrs: Vec::new(),
                seeder_score: None,
                load: None,
            },
            parents: Parents::default(),
            audience: Audience::new(now.instant),
            health: Health::default(),
            step: Step::RequestHead,
            step_since: now.instant,
            candidates: Vec::new(),
            end: 0,
        };
        let key = Keypair::generate();
        let mut world = Self {
            now,
            nodes: (0..=relays).map(node).collect(),
            recorder: Recorder::default(),
            sender: Sender::new(key.clone()),
            live_key: key.public().to_bytes(),
            key,
            is_key: Box::new(|stamp| stamp % 1000 == 0),
            frame_len: 100,
            lacks_film_file_request: false,
            lacks_film_request: false,
            recording: None,
            printed: Vec::new(),
            offered_films: Vec::new(),
            films: Vec::new(),
            stamp: None,
            ended: VecDeque::new(),
            offered: None,
            blobs: HashMap::new(),
        };
        world.nodes.iter_mut().for_each(|node| node.audience.join());
        world.connect_encoder();
        world
    }

    pub(crate) fn connect_encoder(&mut self) {
        let metadata = Frame::Metadata { size: None, has_video: true, has_audio: false };
        let config = Frame::VideoConfig(b"\x01\x64\0\x1e\xff\xe1\0\x01a\x01\0\x01b".into());
        self.recorder.on_connected(self.now.instant);
        self.recorder.on_frame(metadata, self.now.instant);
        self.recorder.on_frame(config, self.now.instant);
        self.stamp = Some(0);
    }

    pub(crate) fn disconnect_encoder(&mut self) {
        self.recorder.on_disconnected(self.now.instant);
        self.stamp = None;
    }

    pub(crate) fn window(&self, node: usize) -> &Window {
        self.nodes[node].follower.window().unwrap()
    }

    /// Whether a node has all but the newest parts of the running stream.
    pub(crate) fn is_current(&self, node: usize) -> bool {
        let sent = &self.recording.as_ref().unwrap().head;
        let held = self.nodes[node].follower.window().map(|window| &window.head);
        held.is_some_and(|held| held.stream == sent.stream && held.end() + 2 >= sent.end())
    }

    pub(crate) fn problems(&self, node: usize) -> Vec<&str> {
        let problems = self.nodes[node].health.problems(self.now.instant).into_iter();
        problems.filter(|problem| problem.is_present).map(|problem| problem.kind).collect()
    }

    pub(crate) fn run(&mut self, seconds: u32) {
        (0..seconds * 1000 / STEP).for_each(|_| self.step());
    }

    pub(crate) fn step(&mut self) {
        self.now.instant += Duration::from_millis(STEP.into());
        self.now.unix_ms += u64::from(STEP);
        self.record();
        self.send();
        for number in 0..self.nodes.len() {
            match self.nodes[number].parent {
                _ if self.nodes[number].fault == Some(Fault::Silent) => {}
                Some(parent) => self.follow(number, parent),
                None if number != SUPER_NODE => self.search(number),
                None => {}
            }
            self.observe(number);
        }
    }

    fn record(&mut self) {
        if let Some(stamp) = self.stamp {
            let is_key = (self.is_key)(stamp);
            let mut data = vec![1; if is_key { 10 * self.frame_len } else { self.frame_len }];
            data.extend(self.now.unix_ms.to_be_bytes());
            self.recorder.on_frame(
                Frame::Video { stamp, composition_offset: 0, is_key, data },
                self.now.instant,
            );
            self.stamp = Some(stamp + STEP);
        }
        self.recorder.on_tick(self.now.instant);

        while let Some(action) = self.recorder.poll_action() {
            match action {
                Action::Begin(init_segment) => {
                    let show = Show { title: Some("News".into()), ..Show::default() };
                    let shown = show.append_to(&init_segment);
                    let head = first_head(ACCOUNT, self.now.unix_ms, entry_of(&shown));
                    self.blobs.insert(head.init_segment.id, shown);
                    self.recording = Some(Recording {
                        head,
                        film: FilmBuilder::new(init_segment.into()).unwrap(),
                    });
                }
                Action::Append(part) => {
                    let Recording { head, film } = self.recording.as_mut().unwrap();
                    let shard = entry_of(&part.bytes);
                    film.add(shard, &part.bytes).unwrap();
                    push_part(head, PartEntry { shard, millis: part.millis, is_key: part.is_key });
                    self.sender.set_head(head.clone());
                }
                Action::End => {
                    let recording = self.recording.take().unwrap();
                    self.sender.set_head(Head { is_ended: true, ..recording.head.clone() });
                    self.ended.push_back(recording);
                }
                Action::Disconnect => self.stamp = None,
                Action::Print(line) => self.printed.push(line),
            }
        }
    }

    fn send(&mut self) {
        let now = self.now.instant;
        let sender = &mut self.sender;
        if let Some(stream) = self
            .offered
            .take_if(|stream| sender.stored_film().is_some() && !sender.is_announcing(*stream))
        {
            sender.release(stream);
        }
        if self.offered.is_none()
            && let Some(Recording { head, film }) = self.ended.pop_front()
        {
            self.offered = Some(head.stream);
            let film = film.finish("A").unwrap();
            sender.offer_film(head, film.ids(), None);
            self.offered_films.push(film);
        }

        let node = &mut self.nodes[SUPER_NODE];
        let is_closed = sender.node().is_some() && node.parent.is_none();
        if !sender.wants_connection() || node.fault == Some(Fault::Silent) || is_closed {
            sender.on_disconnected();
            node.parent = None;
        } else if sender.node().is_none() {
            sender.on_connected(1_250_000, now);
            node.follower.on_parent(true);
            node.parent = Some(SUPER_NODE);
            node.step = Step::RequestHead;
            node.step_since = now;
        }

        let request = sender.film_request(now);
        let is_file = matches!(request, Some(Request::FilmFile { .. }));
        if let Some(Request::Film { content, .. } | Request::FilmFile { content, .. }) = request {
            let status = match node.fault {
                _ if self.lacks_film_request || (is_file && self.lacks_film_file_request) => None,
                Some(Fault::DiskFull) => Some(FilmStatus::Failed("full".into())),
                _ => Some(FilmStatus::Stored),
            };
            self.films.extend((status == Some(FilmStatus::Stored)).then_some(content));
            sender.on_film_status(content, status.as_ref(), now);
        }
    }

    fn now_at(&self, node: usize) -> Now {
        Now {
            unix_ms: self.now.unix_ms.wrapping_add_signed(self.nodes[node].clock_error),
            ..self.now
        }
    }

    /// The answer to a `Follow` request; `None` while it waits, or without a place.
    fn request_head(
        &mut self,
        number: usize,
        parent: usize,
    ) -> Option<Result<Received, LeaveReason>> {
        let now = self.now.instant;
        let node = &self.nodes[number];
        let after = node.follower.after();
        let viewers = node.audience.count();
        let applicant =
            Applicant { peer: node.source.peer, is_bound: false, viewers: Some(viewers) };

        let answer = if number == SUPER_NODE {
            self.sender.on_follow(after, viewers, now);
            let is_due = self.sender.has_news() || now >= node.step_since + HEARTBEAT;
            is_due.then(|| self.sender.follow_answer(self.now))?
        } else {
            let parent = &mut self.nodes[parent];
            let window = parent.follower.window().filter(|window| window.head.time > after)?;
            let places = if window.takes_followers() { parent.places } else { 0 };
            let mut answer = window.follow_answer().to_vec();
            answer[100] ^= u8::from(parent.fault == Some(Fault::WrongHeads));
            let is_answered = parent.fault != Some(Fault::Silent)
                && parent.audience.admit(applicant, places, now);
            is_answered.then(|| Bytes::from(answer))?
        };
        let signer = Signer { account: ACCOUNT, live_key: Some(self.live_key), quality: 0 };
        Some(Received::verify(answer, &signer, after, self.now_at(number).unix_ms))
    }

    fn search(&mut self, number: usize) {
        let now = self.now.instant;
        if now >= self.nodes[number].step_since {
            // The providers, and the followers that full ones name.
            let mut known = self.nodes[number].providers.clone();
            for (other, node) in self.nodes.iter().enumerate() {
                if node
                    .parent
                    .is_some_and(|parent| known.contains(&parent) && self.nodes[parent].places == 1)
                {
                    known.push(other);
                }
            }
            let sources: Vec<_> = self.nodes.iter().map(|node| node.source.clone()).collect();

            let node = &mut self.nodes[number];
            let mut search = node.parents.search(node.source.peer, &[]);
            let first = search.first_candidates.clone();
            let earlier = (0..sources.len()).filter(|other| first.contains(&sources[*other]));
            let admit = |other: usize| Some((other, now + search.admit(&sources[other])?));
            node.candidates = earlier.chain(known).filter_map(admit).collect();
            node.step_since = now + HEAD_WAIT;
        }

        for (candidate, _) in
            self.nodes[number].candidates.clone().into_iter().filter(|(_, time)| now >= *time)
        {
            let Some(answer) = self.request_head(number, candidate) else { continue };
            let node = &mut self.nodes[number];
            node.candidates.retain(|(other, _)| *other != candidate);
            match answer {
                Ok(received) => {
                    node.parent = Some(candidate);
                    node.follower.on_parent(false);
                    node.step = node.follower.on_head(received, node.has_room, now);
                    return;
                }
                Err(reason) => node.reasons.push(reason),
            }
        }
    }

    fn follow(&mut self, number: usize, parent: usize) {
        let now = self.now_at(number);
        let step = match self.nodes[number].step.clone() {
            Step::RequestHead => match self.request_head(number, parent) {
                Some(Ok(received)) => self.take_head(number, received),
                Some(Err(reason)) => Step::Leave(reason),
                None if now.instant > self.nodes[number].step_since + HEAD_WAIT => {
                    Step::Leave(LeaveReason::Silent)
                }
                None => return,
            },
            Step::Fetch { not_before: Some(time), .. } if time > now.instant => return,
            Step::Fetch { blobs, .. } => self.fetch(number, parent, &blobs),
            Step::Leave(reason) => {
                let source = self.nodes[parent].source.clone();
                let node = &mut self.nodes[number];
                if reason == LeaveReason::NoRoom {
                    node.health.on_refused(now.instant);
                }
                node.parents.on_left(source, reason);
                node.reasons.push(reason);
                node.parent = None;
                node.candidates.clear();
                node.step_since = now.instant + Parents::pause(node.follower.window().is_some());
                return;
            }
        };
        self.nodes[number].step = step;
        self.nodes[number].step_since = now.instant;
    }

    fn take_head(&mut self, number: usize, received: Received) -> Step {
        let node = &mut self.nodes[number];
        if let Some(film) = received.head.film.filter(|film| !self.films.contains(film)) {
            if node.fault == Some(Fault::DiskFull) {
                // It takes no head for an hour.
                return Step::Fetch {
                    blobs: Vec::new(),
                    not_before: Some(self.now.instant + Duration::from_hours(1)),
                };
            }
            self.films.push(film);
        }
        node.follower.on_head(received, node.has_room, self.now.instant)
    }

    fn fetch(&mut self, number: usize, parent: usize, blobs: &[ShardEntry]) -> Step {
        let now = self.now_at(number);
        let windows =
            [number, parent].into_iter().filter_map(|node| self.nodes[node].follower.window());
        let held: Vec<_> =
            windows.flat_map(|window| window.head.blobs_from(window.start)).collect();
        let is_found = number == SUPER_NODE || blobs.iter().all(|blob| held.contains(blob));
        let is_wrong = self.nodes[parent].fault == Some(Fault::WrongParts);

        let follower = &mut self.nodes[number].follower;
        match is_found && !is_wrong {
            true => follower.on_fetched(&self.blobs[&blobs[0].id], now),
            false => follower.on_fetch_failed(!is_wrong, now.instant),
        }
    }

    fn observe(&mut self, number: usize) {
        let now = self.now_at(number);
        let node = &mut self.nodes[number];
        node.follower.expire(now.unix_ms);

        let window = node.follower.window();
        let viewers = node.audience.count();
        let status = window.map(|window| StreamStatus::new(window, "A", "", viewers, now.unix_ms));
        node.health.on_delay(window.map(|window| window.delay).unwrap_or_default(), now.instant);
        node.events.extend(Event::between(node.status.as_ref(), status.as_ref()));
        if let Some(window) = window {
            node.gaps += usize::from(node.status.is_some() && window.start > node.end);
            node.end = window.head.end();
        }
        node.status = status;
    }
}
