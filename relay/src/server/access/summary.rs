//! Summaries: what was served in a period, by content. No I/O.

use super::record::{End, Record, Unit};
use crate::{
    catalogue::Channel,
    content::{BlobId, ContentId},
    wire::{GROUP_LEN, ServedFrom},
};
use schemars::JsonSchema;
use serde::Serialize;
use std::{
    cmp::Reverse,
    collections::{HashMap, HashSet},
    fmt,
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    mem,
    ops::AddAssign,
    sync::Arc,
    time::{Duration, Instant},
};

/// Maximum contents with sums of their own, of about 250 bytes each: 1 MB.
const MAX_CONTENTS: usize = 4096;

/// Maximum viewers that are counted, once for each content, of about 20 bytes each: 1 MB.
const MAX_VIEWS: usize = 65_536;

/// Contents in a summary.
const MAX_LISTED: usize = 100;

/// Contents in the text of a summary.
const MAX_IN_TEXT: usize = 5;

/// What was served in a period.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "ServedSummary")]
pub struct Summary {
    /// Length of the period in seconds, at least 1.
    pub seconds: u64,
    /// Requests for shards and manifests, over all protocols.
    pub requests: u64,
    /// Requests that were refused.
    pub refused: u64,
    /// Responses that ended before their last byte.
    pub aborted: u64,
    /// Clients that were served, without audits.
    pub viewers: u64,
    /// Bytes of response bodies that were sent.
    pub bytes: BytesBySource,
    /// Average time until the first bytes of a body were sent, in milliseconds.
    pub first_byte_ms: u64,
    /// Requests that are missing in the access log and in this summary, because the log could not
    /// be written fast enough.
    pub lost: u64,
    /// The contents of which most was sent, at most 100.
    pub contents: Vec<ContentSummary>,
}

/// What was served of one content, or of the live stream of one channel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "ServedContent")]
pub struct ContentSummary {
    /// Id of the content, or of a shard whose content is not known. For a channel, the public key of its account.
    #[schemars(with = "String")]
    pub id: BlobId,
    /// Name of the channel, or of a content that this super-node stores.
    pub name: Option<String>,
    /// Address of the channel; missing for a content.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub channel: Option<String>,
    /// Requests that were served.
    pub requests: u64,
    /// Clients that were served, without audits.
    pub viewers: u64,
    /// Bytes of response bodies that were sent.
    pub bytes: BytesBySource,
}

/// Bytes by where they were read from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "ServedBytes")]
pub struct BytesBySource {
    /// From this node's memory.
    pub memory: u64,
    /// From this node's disk.
    pub disk: u64,
    /// Fetched from other nodes for the request.
    pub upstream: u64,
}

impl BytesBySource {
    /// The bytes of all sources.
    pub fn total(&self) -> u64 {
        self.memory.saturating_add(self.disk).saturating_add(self.upstream)
    }

    fn add(&mut self, source: ServedFrom, bytes: u64) {
        let sum = match source {
            ServedFrom::Memory => &mut self.memory,
            ServedFrom::Disk => &mut self.disk,
            ServedFrom::Upstream => &mut self.upstream,
        };
        *sum = sum.saturating_add(bytes);
    }
}

impl AddAssign for BytesBySource {
    fn add_assign(&mut self, other: Self) {
        self.add(ServedFrom::Memory, other.memory);
        self.add(ServedFrom::Disk, other.disk);
        self.add(ServedFrom::Upstream, other.upstream);
    }
}

/// The sums of a period.
#[derive(Clone, Debug, Default)]
pub(super) struct Window {
    requests: u64,
    refused: u64,
    aborted: u64,
    lost: u64,
    bytes: BytesBySource,
    /// Responses of which something was sent.
    served: u64,
    /// Total time until their first bytes.
    first_bytes: Duration,
    /// At most [`MAX_CONTENTS`].
    contents: HashMap<BlobId, ContentSums>,
    /// Viewers in all contents, at most [`MAX_VIEWS`].
    views: usize,
}

#[derive(Clone, Debug, Default)]
struct ContentSums {
    channel: Option<Arc<Channel>>,
    requests: u64,
    bytes: BytesBySource,
    /// Hashes of PeerIds.
    viewers: HashSet<u64>,
}

impl Window {
    /// Adds a record. `content` is the content that its target belongs to, if that is known.
    pub(super) fn add(&mut self, record: &Record, content: Option<ContentId>) {
        // The next shard of an HTTP response is looked up early, and may never be read.
        let is_unread = record.end == End::Cancelled && record.first_byte.is_none();
        if record.unit == Unit::Response || (record.unit == Unit::Part && is_unread) {
            return;
        }
        self.requests += 1;
        let (Some(source), Some(first_byte)) = (record.source, record.first_byte) else {
            self.refused += u64::from(matches!(record.end, End::Failed(_)));
            return;
        };
        self.aborted += u64::from(record.end != End::Complete);
        self.served += 1;
        self.first_bytes = self.first_bytes.saturating_add(first_byte);
        let mut bytes = BytesBySource::default();
        bytes.add(source, record.bytes);
        self.bytes += bytes;
        if let Some(id) = content.map(BlobId::from).or(record.blob()) {
            // An audit has a fresh key for each request: a manifest, or one group with its hashes.
            let is_manifest = content.is_some() && record.blob() == Some(id);
            let is_group = record.status == Some(206) && record.bytes < 2 * u64::from(GROUP_LEN);
            let is_viewer = record.unit == Unit::Part || !(is_manifest || is_group);
            let viewer = BuildHasherDefault::<DefaultHasher>::default().hash_one(record.viewer);
            self.add_to_content(id, 1, bytes, is_viewer.then_some(viewer));
        }
    }

    /// Adds the record of a part of a live stream.
    pub(super) fn add_live(&mut self, record: &Record, channel: Arc<Channel>) {
        self.add(record, Some(ContentId(BlobId(channel.account))));
        self.label(channel);
    }

    fn label(&mut self, channel: Arc<Channel>) {
        if let Some(sums) = self.contents.get_mut(&BlobId(channel.account)) {
            sums.channel = Some(channel);
        }
    }

    /// Adds records that were lost.
    pub(super) fn add_lost(&mut self, records: u64) {
        self.lost = self.lost.saturating_add(records);
    }

    /// Adds the sums of another period.
    pub(super) fn merge(&mut self, other: &Self) {
        self.requests += other.requests;
        self.refused += other.refused;
        self.aborted += other.aborted;
        self.add_lost(other.lost);
        self.bytes += other.bytes;
        self.served += other.served;
        self.first_bytes = self.first_bytes.saturating_add(other.first_bytes);
        for (id, ContentSums { channel, requests, bytes, viewers }) in &other.contents {
            self.add_to_content(*id, *requests, *bytes, viewers.iter().copied());
            if let Some(channel) = channel {
                self.label(Arc::clone(channel));
            }
        }
    }

    fn add_to_content(
        &mut self,
        id: BlobId,
        requests: u64,
        bytes: BytesBySource,
        viewers: impl IntoIterator<Item = u64>,
    ) {
        if self.contents.len() >= MAX_CONTENTS && !self.contents.contains_key(&id) {
            return;
        }
        let sums = self.contents.entry(id).or_default();
        sums.requests += requests;
        sums.bytes += bytes;
        for viewer in viewers {
            if self.views < MAX_VIEWS && sums.viewers.insert(viewer) {
                self.views += 1;
            }
        }
    }

    /// Whether nothing was requested.
    pub(super) fn is_empty(&self) -> bool {
        self.requests == 0 && self.lost == 0
    }

    /// The summary of a period of this length. `name_of` returns the name of a content, if that is
    /// known.
    pub(super) fn summary(
        &self,
        length: Duration,
        name_of: impl Fn(ContentId) -> Option<String>,
    ) -> Summary {
        let viewers: HashSet<_> = self.contents.values().flat_map(|sums| &sums.viewers).collect();
        let mut contents: Vec<_> = self.contents.iter().collect();
        contents.sort_unstable_by_key(|(id, sums)| (Reverse(sums.bytes.total()), **id));
        let listed = contents.into_iter().take(MAX_LISTED).map(|(id, sums)| ContentSummary {
            id: *id,
            name: sums
                .channel
                .as_ref()
                .map(|it| it.name.clone())
                .or_else(|| name_of(ContentId(*id))),
            channel: sums.channel.as_ref().map(|it| it.address.clone()),
            requests: sums.requests,
            viewers: count(sums.viewers.len()),
            bytes: sums.bytes,
        });
        let first_byte_ms = self.first_bytes.as_millis() / u128::from(self.served.max(1));
        Summary {
            seconds: length.as_secs().max(1),
            requests: self.requests,
            refused: self.refused,
            aborted: self.aborted,
            viewers: count(viewers.len()),
            bytes: self.bytes,
            first_byte_ms: u64::try_from(first_byte_ms).unwrap_or(u64::MAX),
            lost: self.lost,
            contents: listed.collect(),
        }
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seconds, requests, refused, aborted, viewers, first_byte_ms, lost, .. } = self;
        let BytesBySource { memory, disk, upstream } = self.bytes;
        write!(
            f,
            "seconds={seconds} requests={requests} refused={refused} aborted={aborted} \
             viewers={viewers} bytes={} memory={memory} disk={disk} upstream={upstream} \
             first_byte_ms={first_byte_ms} lost={lost}",
            self.bytes.total()
        )?;
        for ContentSummary { id, name, bytes, .. } in self.contents.iter().take(MAX_IN_TEXT) {
            write!(f, " {id}={}", bytes.total())?;
            if let Some(name) = name {
                // Escapes quotes, line breaks and what a terminal would obey.
                write!(f, " {name:?}")?;
            }
        }
        Ok(())
    }
}

/// What was served in the last minute: the half that has ended, and the one that has begun.
pub(super) struct LastMinute {
    ended: Window,
    ended_length: Duration,
    current: Window,
    began: Instant,
}

impl LastMinute {
    pub(super) fn new(now: Instant) -> Self {
        let (ended, current) = (Window::default(), Window::default());
        Self { ended, ended_length: Duration::ZERO, current, began: now }
    }

    /// The sums of the current half, to add to them.
    pub(super) fn current(&mut self) -> &mut Window {
        &mut self.current
    }

    /// Ends the current half, and returns its sums.
    pub(super) fn turn(&mut self, now: Instant) -> Window {
        self.ended_length = now.saturating_duration_since(self.began);
        self.began = now;
        self.ended = mem::take(&mut self.current);
        self.ended.clone()
    }

    /// The sums of both halves, and their length.
    pub(super) fn sums(&self, now: Instant) -> (Window, Duration) {
        let mut sums = self.ended.clone();
        sums.merge(&self.current);
        (sums, self.ended_length + now.saturating_duration_since(self.began))
    }
}

fn count(len: usize) -> u64 {
    u64::try_from(len).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Refusal, server::access::record::Target, wire::Priority};
    use libp2p::PeerId;
    use proptest::prelude::*;
    use std::time::SystemTime;

    fn content(n: u8) -> ContentId {
        ContentId(BlobId([n; 32]))
    }

    fn served(viewer: PeerId, source: ServedFrom, bytes: u64) -> Record {
        Record {
            unit: Unit::Request,
            ended_at: SystemTime::UNIX_EPOCH,
            took: Duration::from_millis(9),
            way: "quic",
            addr: None,
            viewer,
            target: Some(Target::Blob(BlobId([0; 32]))),
            http: None,
            priority: Some(Priority::Play),
            status: Some(200),
            source: Some(source),
            bytes,
            first_byte: Some(Duration::from_millis(4)),
            end: End::Complete,
        }
    }

    fn summary(window: &Window) -> Summary {
        window.summary(Duration::from_secs(60), |_| None)
    }

    #[test]
    fn requests_are_added_up_by_content() {
        let (one, other) = (PeerId::random(), PeerId::random());
        let mut window = Window::default();
        window.add(&served(one, ServedFrom::Memory, 100), Some(content(1)));
        window.add(&served(one, ServedFrom::Disk, 300), Some(content(2)));
        let cancelled = Record { end: End::Cancelled, ..served(other, ServedFrom::Upstream, 50) };
        window.add(&cancelled, Some(content(1)));
        let refused = Record {
            first_byte: None,
            source: None,
            end: End::Failed(Refusal::Requests),
            ..served(other, ServedFrom::Memory, 0)
        };
        window.add(&refused, None);
        let found = summary(&window);
        assert_eq!((found.requests, found.refused, found.aborted), (4, 1, 1));
        assert_eq!((found.viewers, found.first_byte_ms), (2, 4));
        assert_eq!(found.bytes, BytesBySource { memory: 100, disk: 300, upstream: 50 });
        let listed: Vec<_> =
            found.contents.iter().map(|it| (it.id, it.viewers, it.bytes.total())).collect();
        assert_eq!(listed, [(BlobId([2; 32]), 1, 300), (BlobId([1; 32]), 2, 150)]);
    }

    #[test]
    fn http_response_counts_by_its_shards() {
        let mut window = Window::default();
        let viewer = PeerId::random();
        let part = Record { unit: Unit::Part, ..served(viewer, ServedFrom::Disk, 100) };
        window.add(&part, Some(content(1)));
        let unread = Record { first_byte: None, bytes: 0, end: End::Cancelled, ..part };
        window.add(&unread, Some(content(1)));
        let response = Record { unit: Unit::Response, ..served(viewer, ServedFrom::Disk, 100) };
        window.add(&response, Some(content(1)));
        let found = summary(&window);
        assert_eq!((found.requests, found.bytes.total()), (1, 100));
    }

    #[test]
    fn audits_are_no_viewers() {
        let mut window = Window::default();
        let request = |bytes| served(PeerId::random(), ServedFrom::Disk, bytes);
        window.add(&request(50_000), Some(content(0)));
        window.add(&Record { status: Some(206), ..request(17_000) }, Some(content(1)));
        assert_eq!((summary(&window).requests, summary(&window).viewers), (2, 0));
        window.add(&Record { status: Some(206), ..request(66_000) }, Some(content(1)));
        assert_eq!(summary(&window).viewers, 1);
    }

    #[test]
    fn names_cannot_break_the_text() {
        let mut window = Window::default();
        window.add(&served(PeerId::random(), ServedFrom::Disk, 7), Some(content(1)));
        let name = |_| Some("a \"film\"\n\u{9b}31m\u{202e}".to_owned());
        let text = window.summary(Duration::ZERO, name).to_string();
        assert!(text.starts_with("seconds=1 requests=1 "), "{text}");
        assert!(text.ends_with(r#"=7 "a \"film\"\n\u{9b}31m\u{202e}""#), "{text}");
    }

    #[test]
    fn last_minute_consists_of_two_halves() {
        let (start, half) = (Instant::now(), Duration::from_secs(30));
        let mut minute = LastMinute::new(start);
        for n in 1..4_u32 {
            let record = served(PeerId::random(), ServedFrom::Disk, 1);
            minute.current().add(&record, Some(content(1)));
            let (sums, length) = minute.sums(start + half * n);
            let expected = n.min(2);
            assert_eq!(summary(&sums).requests, u64::from(expected));
            assert_eq!(length, half * expected);
            assert_eq!(summary(&minute.turn(start + half * n)).requests, 1);
        }
    }

    proptest! {
        #[test]
        fn merged_periods_equal_one(
            requests in prop::collection::vec((0..4_usize, 0..5_u8, 0..100_u64, any::<bool>()), 0..40),
        ) {
            let viewers: [PeerId; 4] = std::array::from_fn(|_| PeerId::random());
            let (mut whole, mut first, mut second) =
                (Window::default(), Window::default(), Window::default());
            for (viewer, id, bytes, is_first) in requests {
                let record = served(viewers[viewer], ServedFrom::Memory, bytes);
                whole.add(&record, Some(content(id)));
                let part = if is_first { &mut first } else { &mut second };
                part.add(&record, Some(content(id)));
            }
            first.merge(&second);
            prop_assert_eq!(summary(&first), summary(&whole));
            prop_assert_eq!(first.views, whole.views);
        }
    }
}
