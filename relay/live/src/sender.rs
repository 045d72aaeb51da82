//! What a sender shows its super-node: the heads of the running stream, and beside them one film.
//!
//! Nodes without the request `FilmFile`, or without the disk space for it, get the plain form of a film.
//! Nodes without the request `Film` fetch a film when a head names it, and take no further head meanwhile.
//! They get films only between two streams.

mod further;

use crate::{
    Now,
    film::{FileIds, FilmIds},
};
use bytes::Bytes;
use further::FurtherHead;
use libp2p::identity::ed25519::Keypair;
use nsn_shard::{
    content::{ContentId, manifest::ShardEntry},
    live::{FilmStatus, Head, MAX_PARTS, PartEntry, VERSION},
    wire::Request,
};
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// Time without a new part after which a head is signed anew, so that followers see a sender.
pub const HEARTBEAT: Duration = Duration::from_secs(2);

/// Time that a super-node may take for the parts of one head before the uplink counts as too slow.
const MAX_BACKLOG: Duration = Duration::from_secs(10);

/// Pause after a film was refused.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Number of failures of a film file after which the plain form is tried once. That needs less disk space.
const FILE_ATTEMPTS: u8 = 2;

/// A head without parts and time.
pub const fn first_head(channel: [u8; 32], stream: u64, init_segment: ShardEntry) -> Head {
    Head {
        version: VERSION,
        channel,
        stream,
        time: 0,
        is_ended: false,
        init_segment,
        first: 0,
        gops: 0,
        parts: Vec::new(),
        film: None,
    }
}

/// Adds a part to a head, in place of the oldest if it is full.
pub fn push_part(head: &mut Head, part: PartEntry) {
    if head.parts.len() == MAX_PARTS {
        head.gops += u32::from(head.parts.remove(0).is_key);
        head.first += 1;
    }
    head.parts.push(part);
}

/// The body of a response with a signed head.
fn answer(signed: &[u8]) -> Bytes {
    let depth = 0;
    [&[depth], signed].concat().into()
}

/// The connected super-node.
#[derive(Clone, Copy, Debug)]
pub struct Node {
    /// Viewers at and below it.
    pub viewers: u32,
    /// Bytes per second that it takes.
    pub rate: u64,
    /// Time of the newest head that it has with its parts, and when it said so.
    after: u64,
    asked_at: Instant,
    /// The last film that it has reported as stored.
    stored: Option<ContentId>,
    lacks_film_file_request: bool,
    lacks_film_request: bool,
    /// Whether it is busy with a film although a stream has begun.
    is_blocked: bool,
    /// Number of heads that it has confirmed while there were further qualities.
    heads_with_qualities: u32,
    is_following_qualities: bool,
}

struct OfferedFilm {
    /// The last head of its stream.
    head: Head,
    ids: FilmIds,
    title: Option<String>,
    /// The form that a super-node has stored.
    stored: Option<ContentId>,
    /// Failures of the film file since the plain form was tried.
    file_failures: u8,
    retry_at: Option<Instant>,
}

impl OfferedFilm {
    /// The id that a head names to this node. A node fetches a named film, which works only for the plain form.
    fn id_for(&self, node: Option<Node>) -> Option<ContentId> {
        if self.ids.is_file_chosen {
            return node?.stored.filter(|id| self.stored == Some(*id));
        }

        let is_named = self.stored.is_some() || node?.lacks_film_request;
        is_named.then_some(self.ids.plain)
    }
}

/// The sender of a channel.
pub struct Sender {
    key: Keypair,
    /// Without its time; `None` if there is nothing to send.
    head: Option<Head>,
    /// The time of the latest signature, and that of the first one of this head.
    time: u64,
    first_time: Option<u64>,
    /// By the number of their quality.
    further: BTreeMap<u8, FurtherHead>,
    film: Option<OfferedFilm>,
    node: Option<Node>,
}

impl Sender {
    /// A sender with this live key.
    pub const fn new(key: Keypair) -> Self {
        Self {
            key,
            head: None,
            time: 0,
            first_time: None,
            further: BTreeMap::new(),
            film: None,
            node: None,
        }
    }

    /// Shows the newest head of the running stream, or its last one.
    pub fn set_head(&mut self, head: Head) {
        let is_fetching = self.names_film() && !self.is_head_delivered();
        if let Some(node) = &mut self.node {
            node.is_blocked |= is_fetching && node.lacks_film_request;
        }
        self.replace_head(head);
    }

    /// Offers the film of the stream with this last head.
    pub fn offer_film(&mut self, head: Head, ids: FilmIds, title: Option<String>) {
        self.film =
            Some(OfferedFilm { head, ids, title, stored: None, file_failures: 0, retry_at: None });
        self.show_film();
    }

    /// Forgets an ended stream and its film.
    pub fn release(&mut self, stream: u64) {
        self.film.take_if(|film| film.head.stream == stream);
        self.head.take_if(|head| head.stream == stream);
    }

    /// Whether a connection should be opened, or stay open.
    pub fn wants_connection(&self) -> bool {
        self.head.is_some() && !self.node.is_some_and(|node| node.is_blocked)
    }

    /// Takes note of a super-node that accepts `rate` bytes per second.
    pub fn on_connected(&mut self, rate: u64, now: Instant) {
        self.node = Some(Node {
            viewers: 0,
            rate,
            after: 0,
            asked_at: now,
            stored: None,
            lacks_film_file_request: false,
            lacks_film_request: false,
            is_blocked: false,
            heads_with_qualities: 0,
            is_following_qualities: false,
        });
    }

    /// Forgets the super-node.
    pub fn on_disconnected(&mut self) {
        self.node = None;
        self.further.values_mut().for_each(|further| further.after = None);
        self.show_film();
    }

    /// Takes a `Follow` request. It is answered when [`Self::has_news`], or after [`HEARTBEAT`].
    pub fn on_follow(&mut self, after: u64, viewers: u32, now: Instant) {
        let has_seen_qualities = after > 0 && self.has_running_qualities();
        if let Some(node) = &mut self.node {
            // It cannot have a head that was not signed yet.
            node.after = after.min(self.time);
            node.viewers = viewers;
            node.asked_at = now;
            node.heads_with_qualities =
                node.heads_with_qualities.saturating_add(has_seen_qualities.into());
        }

        let is_confirmed = self.names_film() && self.is_head_delivered();
        if let Some(film) = self.film.as_mut().filter(|_| is_confirmed) {
            film.stored.get_or_insert(film.ids.plain);
        }
        self.show_film();
    }

    /// Whether the super-node lacks the present head.
    pub fn has_news(&self) -> bool {
        self.head.is_some() && !self.is_head_delivered()
    }

    /// The body of the response to a `Follow` request.
    pub fn follow_answer(&mut self, now: Now) -> Bytes {
        let Some(head) = &self.head else { return Bytes::new() };
        self.time = now.unix_ms.max(self.time + 1);
        self.first_time.get_or_insert(self.time);

        answer(&Head { time: self.time, ..head.clone() }.sign(&self.key))
    }

    /// The request for the film, if one is due.
    pub fn film_request(&self, now: Instant) -> Option<Request> {
        let film = self.film.as_ref()?;
        let node = self.node?;
        if film.id_for(self.node).is_some() || film.retry_at.is_some_and(|time| now < time) {
            return None;
        }

        let Head { channel, stream, .. } = film.head;
        let title = film.title.clone();
        let is_file_due = film.ids.is_file_chosen || film.file_failures < FILE_ATTEMPTS;
        Some(match film.ids.file.filter(|_| is_file_due && !node.lacks_film_file_request) {
            Some(FileIds { content, pieces }) => {
                Request::FilmFile { channel, stream, content, pieces, title }
            }
            None if film.ids.is_file_chosen => return None,
            None => Request::Film { channel, stream, content: film.ids.plain, title },
        })
    }

    /// Takes the answer to that request; `None` if the super-node does not know it.
    pub fn on_film_status(&mut self, id: ContentId, status: Option<&FilmStatus>, now: Instant) {
        let Some((film, node)) = self.film.as_mut().zip(self.node.as_mut()) else { return };
        let is_file = film.ids.is_file(id);
        if !is_file && id != film.ids.plain {
            return;
        }

        match status {
            Some(FilmStatus::Fetching) => {}
            Some(FilmStatus::Stored) => {
                film.ids.choose(id);
                film.stored = Some(id);
                node.stored = Some(id);
            }
            Some(FilmStatus::Failed(_)) => {
                film.file_failures = if is_file { film.file_failures.saturating_add(1) } else { 0 };
                film.retry_at = Some(now + RETRY_PAUSE);
            }
            None if is_file => node.lacks_film_file_request = true,
            None => node.lacks_film_request = true,
        }
        self.show_film();
    }

    /// The id under which a super-node has the offered film, once one does.
    pub fn stored_film(&self) -> Option<ContentId> {
        let film = self.film.as_ref()?;

        // An earlier run has stored the film file elsewhere. Waiting for this node would hold up all later films.
        let is_elsewhere =
            film.ids.is_file_chosen && self.node.is_some_and(|node| node.lacks_film_file_request);
        film.stored.or(film.ids.file.filter(|_| is_elsewhere).map(|file| file.content))
    }

    /// Whether viewers still lack a last head of an ended stream.
    pub fn is_announcing(&self, stream: u64) -> bool {
        (self.has_news() || self.has_awaited_qualities())
            && self.head.as_ref().is_some_and(|head| head.stream == stream)
    }

    /// The connected super-node.
    pub const fn node(&self) -> Option<Node> {
        self.node
    }

    /// Whether that takes the parts more slowly than they come.
    pub fn is_behind(&self, now: Instant) -> bool {
        self.node.is_some_and(|node| !node.is_blocked && now > node.asked_at + MAX_BACKLOG)
    }

    /// Lets the stream of the film be the head, once an ended stream's last one has been delivered.
    fn show_film(&mut self) {
        let Some(film) = &self.film else { return };
        let is_needed =
            |head: &Head| !head.is_ended || (head.stream != film.head.stream && self.has_news());
        if self.head.as_ref().is_some_and(is_needed) {
            return;
        }

        self.replace_head(Head {
            is_ended: true,
            film: film.id_for(self.node),
            ..film.head.clone()
        });
    }

    fn replace_head(&mut self, head: Head) {
        if self.head.as_ref() != Some(&head) {
            self.head = Some(head);
            self.first_time = None;
        }
    }

    fn names_film(&self) -> bool {
        self.head
            .as_ref()
            .zip(self.film.as_ref())
            .is_some_and(|(head, film)| head.film == Some(film.stored.unwrap_or(film.ids.plain)))
    }

    fn is_head_delivered(&self) -> bool {
        self.node.zip(self.first_time).is_some_and(|(node, time)| node.after >= time)
    }
}
