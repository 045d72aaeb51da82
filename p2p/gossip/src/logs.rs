//! The logs of all topics as the overlay's task and their readers share them.
//!
//! They belong to the node, so that subscriptions and positions outlast a restart of the overlay.

use crate::{
    Channel, Config, GossipMetrics, Message, PeerId, Topic,
    clock::unix_ms,
    history::History,
    journal::{self, Record},
    message_key::{Head, Key},
    message_log::{
        Arrival, Cursor, Delivery, Filter, Limits, MessageLog, PreviousLog, Progress, Start, Stored,
    },
    own_messages::{self, Saved},
    topic::ByTopic,
};
use nsn_base::sync::lock;
use prometheus_endpoint::{Counter, U64};
use std::{
    collections::HashMap,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, Weak},
    time::{Duration, Instant},
};
use tokio::{
    sync::{mpsc, watch},
    task::spawn_blocking,
};

/// Bytes that a log keeps of received messages, and as many of this node's own.
const CONTROL_BYTES: usize = 24 << 20;
const BULK_BYTES: usize = 48 << 20;

/// Time for which messages may take twice as much, which exceeds the burst of a bound author. The received messages of
/// all topics then take 336 MiB.
const GRACE: Duration = Duration::from_secs(30);

/// Number of the newest messages that wait for a slow subscriber even beyond that, unless a backlog is set. They take
/// at most 256 MiB.
const CONTROL_SPARED: u64 = 256;
const BULK_SPARED: u64 = 16;

fn limits_of(channel: Channel, config: &Config) -> Limits {
    let (backlog, spared, bytes) = match channel {
        Channel::Control => (config.control_backlog, CONTROL_SPARED, CONTROL_BYTES),
        Channel::Bulk => (config.bulk_backlog, BULK_SPARED, BULK_BYTES),
    };
    let backlog = Some(backlog as u64).filter(|count| *count > 0);
    Limits {
        readable: backlog.unwrap_or(u64::MAX),
        spared: backlog.unwrap_or(spared),
        bytes: bytes.max(config.max_payload_on(channel).saturating_mul(2)),
        grace: GRACE,
        age: config.max_ttl,
    }
}

/// A log with its subscribers.
struct State {
    log: MessageLog,
    subscribers: HashMap<u64, Cursor>,
    next_id: u64,
}

struct SharedLog {
    state: Arc<Mutex<State>>,
    /// Wakes the subscribers after a message or a loss.
    changed: watch::Sender<()>,
    missed: Counter<U64>,
}

struct Shared {
    logs: ByTopic<SharedLog>,
    /// Only the overlay's task uses it. It lives here so that no message is logged again after a restart of that.
    history: Mutex<History>,
    /// The own messages of the previous start, until the overlay takes them.
    saved: Mutex<Vec<Saved>>,
}

/// The logs of all topics. Cheap to clone; subscriptions end with the last clone.
#[derive(Clone)]
pub struct Logs(Arc<Shared>);

/// Messages that follow each other in a log.
#[derive(Debug)]
pub struct Page {
    /// The messages, oldest first.
    pub deliveries: Vec<Delivery>,
    /// Where the next page begins, and what is missing before or within this one.
    pub progress: Progress,
}

/// Limits of a [`Page`].
#[derive(Clone, Copy, Debug)]
pub struct PageLimits {
    /// Number of messages.
    pub messages: usize,
    /// Bytes of payload, unless it has only one message.
    pub bytes: usize,
    /// Bytes of one payload. A larger message counts as missed.
    pub message_bytes: usize,
}

impl Logs {
    /// Creates empty logs. It reads the files of the previous start in `folder`, which blocks.
    pub fn new(config: &Config, metrics: &GossipMetrics, folder: Option<&Path>) -> Self {
        let history = History::new(config, unix_ms());
        let mut records = folder.map(journal::read).unwrap_or_default();
        // The age counts from the newest message, since the clock may be fast at a start, and be set back later.
        let newest_ms = records.iter().map(|record| record.created_ms).max().unwrap_or(0);
        let oldest_ms = history.oldest_ms(newest_ms.min(history.started_ms));
        records.retain(|record| record.created_ms >= oldest_ms);
        let mut saved = folder.map(own_messages::read).unwrap_or_default();
        saved.retain(|message| message.expires_ms > history.started_ms);

        let logs = ByTopic::new(|topic| {
            let previous = PreviousLog::new(records.iter().filter(|it| it.topic == topic));
            let log = MessageLog::new(rand::random(), limits_of(topic.channel(), config), previous);
            SharedLog {
                state: Arc::new(Mutex::new(State { log, subscribers: HashMap::new(), next_id: 0 })),
                changed: watch::Sender::new(()),
                missed: metrics.topics.of(topic).missed.clone(),
            }
        });
        Self(Arc::new(Shared { logs, history: Mutex::new(history), saved: Mutex::new(saved) }))
    }

    /// Subscribes to the messages that other nodes publish from now on.
    pub fn subscribe(&self, topic: Topic) -> Subscription {
        self.subscribe_from(topic, Start::Next, Filter::default())
    }

    /// Subscribes to a topic. A slow subscriber misses the oldest messages first.
    pub fn subscribe_from(&self, topic: Topic, start: Start, filter: Filter) -> Subscription {
        let shared = self.0.logs.of(topic);
        let mut state = lock(&shared.state);
        let cursor = state.log.cursor(start, filter);
        let id = state.next_id;
        state.next_id += 1;
        state.subscribers.insert(id, cursor);
        drop(state);

        Subscription {
            topic,
            id,
            state: Arc::clone(&shared.state),
            changed: shared.changed.subscribe(),
            missed: shared.missed.clone(),
            last_gap: None,
        }
    }

    /// Reads messages without a subscription. The page is empty if there are no further ones.
    pub fn page(&self, topic: Topic, start: Start, filter: Filter, limits: PageLimits) -> Page {
        let state = lock(&self.0.logs.of(topic).state);
        let mut cursor = state.log.cursor(start, filter);
        let mut deliveries = Vec::new();
        let mut bytes = 0;

        while let Some(delivery) = state.log.peek(&mut cursor) {
            let size = delivery.message.payload.len();
            let is_full = deliveries.len() >= limits.messages || bytes + size > limits.bytes;
            if is_full && !deliveries.is_empty() {
                break;
            }

            cursor.consume(&delivery);
            if size > limits.message_bytes {
                cursor.progress.missed += 1;
                cursor.progress.has_gap = true;
            } else {
                bytes += size;
                deliveries.push(delivery);
            }
        }
        drop(state);

        cursor.progress.has_gap |= deliveries.iter().any(|it| it.progress.has_gap);
        Page { deliveries, progress: cursor.progress }
    }

    /// Whether the node has been without peers for so long that messages expire.
    pub fn is_cut_off(&self, topic: Topic) -> bool {
        lock(&self.0.logs.of(topic).state).log.is_cut_off
    }

    /// The newest own messages within the limits, oldest first.
    fn newest_own(&self, max_messages: usize, max_bytes: usize) -> Vec<Saved> {
        let mut own = Vec::new();
        for topic in Topic::ALL {
            let state = lock(&self.0.logs.of(topic).state);
            own.extend(state.log.own().map(|Arrival { stored, .. }| Saved {
                topic,
                key: stored.key,
                expires_ms: stored.expires_ms,
                data: stored.data.clone(),
            }));
        }
        own.sort_by_key(|message| message.expires_ms);

        let mut bytes = 0;
        let fitting = own.iter().rev().take(max_messages).take_while(|message| {
            bytes += message.data.len();
            bytes <= max_bytes
        });
        own.split_off(own.len() - fitting.count())
    }

    pub(crate) fn downgrade(&self) -> WeakLogs {
        WeakLogs(Arc::downgrade(&self.0))
    }
}

/// A reference to the logs that keeps no subscription alive.
#[derive(Clone)]
pub(crate) struct WeakLogs(Weak<Shared>);

impl WeakLogs {
    pub(crate) fn upgrade(&self) -> Option<Logs> {
        self.0.upgrade().map(Logs)
    }
}

/// The overlay's access to the logs. When it is dropped, each log gets a gap.
pub struct LogWriter {
    logs: Logs,
    journal: Option<mpsc::Sender<Record>>,
}

impl LogWriter {
    pub(crate) fn new(logs: Logs) -> Self {
        Self { logs, journal: None }
    }

    /// Keeps in a folder what the next start needs. The returned task writes it, and ends after this is dropped.
    pub fn persist(
        &mut self,
        folder: PathBuf,
        config: &Config,
    ) -> impl Future<Output = ()> + use<> {
        let (queue, write_journal) = journal::writer(folder.clone());
        self.journal = Some(queue);
        let logs = self.logs.clone();
        // The validation queue takes so much from one sender.
        let max_messages = config.validations / 2;
        let max_bytes = config.validation_bytes / 2;
        async move {
            write_journal.await;
            let own = logs.newest_own(max_messages, max_bytes);
            // The panic hook logs a panic.
            let _ = spawn_blocking(move || own_messages::write(&folder, &own)).await;
        }
    }

    /// The own messages of the previous start. Only the first call has any.
    pub(crate) fn take_saved(&self) -> Vec<Saved> {
        std::mem::take(&mut lock(&self.logs.0.saved))
    }

    fn of(&self, topic: Topic) -> &SharedLog {
        self.logs.0.logs.of(topic)
    }

    /// The messages that were appended lately, also those that have left the logs.
    pub(crate) fn history(&self) -> MutexGuard<'_, History> {
        lock(&self.logs.0.history)
    }

    pub(crate) fn append(&self, arrival: Arrival, now: Instant) {
        self.history().insert(arrival.stored.key, &arrival.message, now);

        let shared = self.of(arrival.message.topic);
        let mut state = lock(&shared.state);
        let State { log, subscribers, .. } = &mut *state;
        let record = log.append(arrival, &subscribers.values(), now);
        drop(state);

        if let Some(journal) = &self.journal {
            // Gossip does not wait for a slow disk.
            let _ = journal.try_send(record);
        }
        shared.changed.send_replace(());
    }

    /// The message with a key, if it is in a log.
    pub(crate) fn find(&self, key: Key) -> Option<(Message, Stored)> {
        Topic::ALL.into_iter().find_map(|topic| {
            let state = lock(&self.of(topic).state);
            state.log.find(key).map(|it| (it.message.clone(), it.stored.clone()))
        })
    }

    /// The memory that the messages of all logs take, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        Topic::ALL.into_iter().map(|topic| lock(&self.of(topic).state).log.bytes()).sum()
    }

    /// Evicts old messages. Returns the number of messages that the slowest subscriber has not read.
    pub(crate) fn on_tick(&self, topic: Topic, now: Instant) -> u64 {
        let State { log, subscribers, .. } = &mut *lock(&self.of(topic).state);
        log.trim(&subscribers.values(), now);
        subscribers.values().map(|cursor| log.unread(cursor)).max().unwrap_or(0)
    }

    /// Gives a gap to the readers that a lost message concerns.
    pub(crate) fn report_loss(&self, topic: Topic, head: Head, now: Instant) {
        lock(&self.of(topic).state).log.interrupt(head, now);
        self.of(topic).changed.send_replace(());
    }

    /// Gives a gap to all readers. While `is_cut_off` holds, each page and each message has one.
    pub(crate) fn interrupt(&self, is_cut_off: bool, now: Instant) {
        for topic in Topic::ALL {
            lock(&self.of(topic).state).log.is_cut_off = is_cut_off;
            self.report_loss(topic, Head::UNKNOWN, now);
        }
    }

    /// Withholds the logged messages of an author from all readers.
    pub(crate) fn hide(&self, author: &PeerId) {
        for topic in Topic::ALL {
            lock(&self.of(topic).state).log.hide(author);
        }
    }
}

impl Drop for LogWriter {
    fn drop(&mut self) {
        self.interrupt(false, Instant::now());
    }
}

/// What a subscriber gets next.
#[derive(Debug)]
pub enum Item {
    /// A message.
    Message(Delivery),
    /// A gap that no message follows yet.
    Gap(Topic, Progress),
}

/// A subscription to one topic. Its methods are cancel safe.
pub struct Subscription {
    topic: Topic,
    id: u64,
    state: Arc<Mutex<State>>,
    changed: watch::Receiver<()>,
    missed: Counter<U64>,
    /// The last [`Item::Gap`] that was consumed. The gap of a node that is cut off goes on, and is reported once.
    last_gap: Option<Progress>,
}

impl Subscription {
    /// The next message; `None` once the logs are gone.
    pub async fn recv(&mut self) -> Option<Message> {
        let delivery = self.peek().await?;
        self.consume(&delivery);
        Some(delivery.message)
    }

    /// Like [`Self::recv`], but the message stays the next one until it is consumed or evicted.
    pub async fn peek(&mut self) -> Option<Delivery> {
        loop {
            if let Item::Message(delivery) = self.peek_item(false).await? {
                return Some(delivery);
            }
        }
    }

    /// Like [`Self::peek`]. With `wants_gaps`, a gap does not wait for the next message.
    pub async fn peek_item(&mut self, wants_gaps: bool) -> Option<Item> {
        // A long replay would otherwise never yield.
        tokio::task::coop::consume_budget().await;
        loop {
            match self.try_peek() {
                Some(Item::Gap(..)) if !wants_gaps => {}
                Some(item) => return Some(item),
                None => {}
            }
            self.changed.changed().await.ok()?;
        }
    }

    fn try_peek(&self) -> Option<Item> {
        let State { log, subscribers, .. } = &mut *lock(&self.state);
        let cursor = subscribers.get_mut(&self.id)?;
        let missed_before = cursor.progress.missed;
        let delivery = log.peek(cursor);
        let progress = cursor.progress;
        self.missed.inc_by(progress.missed - missed_before);

        let is_new_gap = progress.has_gap && self.last_gap != Some(progress);
        delivery.map(Item::Message).or(is_new_gap.then_some(Item::Gap(self.topic, progress)))
    }

    /// Moves behind the item that [`Self::peek_item`] has returned last.
    pub fn consume_item(&mut self, item: &Item) {
        match item {
            Item::Message(delivery) => self.consume(delivery),
            Item::Gap(_, progress) => {
                self.last_gap = Some(*progress);
                if let Some(cursor) = lock(&self.state).subscribers.get_mut(&self.id) {
                    cursor.progress.has_gap = false;
                }
            }
        }
    }

    /// Moves behind the message that [`Self::peek`] has returned last.
    pub fn consume(&mut self, delivery: &Delivery) {
        if let Some(cursor) = lock(&self.state).subscribers.get_mut(&self.id) {
            cursor.consume(delivery);
        }
    }

    /// Number of messages that this subscription missed because it was read too slowly.
    pub fn missed(&self) -> u64 {
        lock(&self.state).subscribers.get(&self.id).map_or(0, |cursor| cursor.progress.missed)
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        lock(&self.state).subscribers.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message_log::tests::arrival;
    use futures::FutureExt;

    fn append(writer: &LogWriter, size: usize) {
        writer.append(arrival(rand::random(), vec![0; size]), Instant::now());
    }

    #[tokio::test]
    async fn subscription_outlasts_the_overlay_and_reports_the_gap() {
        let logs = Logs::new(&Config::default(), &GossipMetrics::unregistered(), None);
        let mut subscription = logs.subscribe(Topic::Tasks);
        for has_gap in [false, true] {
            append(&LogWriter::new(logs.clone()), 1);
            let delivery = subscription.peek().await.unwrap();
            subscription.consume(&delivery);
            assert_eq!(delivery.progress.has_gap, has_gap);
        }
    }

    #[test]
    fn subscriber_that_wants_gaps_gets_each_once_without_a_message() {
        let logs = Logs::new(&Config::default(), &GossipMetrics::unregistered(), None);
        let writer = LogWriter::new(logs.clone());
        let filter = Filter { prefix: b"chat/".to_vec(), has_own: false };
        let mut subscription = logs.subscribe_from(Topic::Tasks, Start::Next, filter);
        let mut gaps = || {
            let next = || {
                let item = subscription.peek_item(true).now_or_never()??;
                subscription.consume_item(&item);
                matches!(item, Item::Gap(..)).then_some(())
            };
            std::iter::from_fn(next).take(9).count()
        };

        for (payload, count) in [(b"jobs/1", 0), (b"chat/1", 1), (b"jobs/2", 0)] {
            writer.report_loss(Topic::Tasks, Head::of(payload), Instant::now());
            assert_eq!(gaps(), count);
        }
        writer.interrupt(true, Instant::now());
        assert_eq!(gaps(), 1);
    }

    #[test]
    fn reader_that_asks_every_three_seconds_gets_all_beside_an_author_at_its_full_rate() {
        // The messages a second of a bound author, and their size at its full rate of bytes.
        for (per_second, size) in [(320, 10), (320, 6553), (2, 1 << 20)] {
            let logs = Logs::new(&Config::default(), &GossipMetrics::unregistered(), None);
            let writer = LogWriter::new(logs.clone());
            let filter = Filter { prefix: b"chat/".to_vec(), has_own: false };
            let limits = PageLimits { messages: 256, bytes: 1 << 18, message_bytes: 1 << 22 };
            let mut start = Start::Oldest;
            let mut now = Instant::now();

            for _ in 0..20 {
                for _ in 0..3 {
                    now += Duration::from_secs(1);
                    writer.append(arrival(rand::random(), b"chat/hello".to_vec()), now);
                    (0..per_second)
                        .for_each(|_| writer.append(arrival(rand::random(), vec![0; size]), now));
                    writer.on_tick(Topic::Tasks, now);
                }
                let page = logs.page(Topic::Tasks, start, filter.clone(), limits);
                assert_eq!((page.deliveries.len(), page.progress.has_gap), (3, false));
                start = Start::After(page.progress.position);
            }
            assert!(writer.bytes() <= 2 * CONTROL_BYTES);
        }
    }

    #[test]
    fn pages_keep_their_limits_and_get_past_a_huge_message() {
        let logs = Logs::new(&Config::default(), &GossipMetrics::unregistered(), None);
        let writer = LogWriter::new(logs.clone());
        for size in [1, 1, 1, 1, 9, 15, 21, 2] {
            append(&writer, size);
        }

        let limits = PageLimits { messages: 3, bytes: 10, message_bytes: 20 };
        let mut start = Start::Oldest;
        for (sizes, missed) in [(&[1, 1, 1][..], 0), (&[1, 9], 0), (&[15], 0), (&[2], 1), (&[], 0)]
        {
            let Page { deliveries, progress } =
                logs.page(Topic::Tasks, start, Filter::default(), limits);
            assert_eq!(
                deliveries.iter().map(|it| it.message.payload.len()).collect::<Vec<_>>(),
                sizes
            );
            assert_eq!((progress.missed, progress.has_gap), (missed, missed > 0));
            start = Start::After(progress.position);
        }
    }
}
