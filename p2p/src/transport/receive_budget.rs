//! Memory budget for large messages that are being received.
//!
//! A gossip message is buffered until it is complete, and may be 16 MiB long. If hundreds of peers
//! send one each, slowly or never completely, that takes gigabytes. So before a large message is
//! read, its size is reserved from a budget shared by all connections. While the budget is used up,
//! the stream is not read, which also stops its sender. The control topics and `video` have
//! separate budgets, so that votes never wait for videos. While others wait, a message must arrive
//! at a minimum rate, or its stream is reset.

use crate::{
    Config, Metrics, Protocols,
    gossip::{self, ControlLimits, longest_frame},
};
use futures::ready;
use prometheus_endpoint::{Counter, U64};
use std::{
    io,
    pin::Pin,
    slice,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, Sleep, sleep},
};
use tokio_util::sync::PollSemaphore;

/// Messages with at most this many bytes left need no reservation. Most are smaller.
const UNRESERVED_SIZE: u64 = 64 * 1024;

/// Minimum progress of a large message while others wait: this long without data, then 512 KiB a second.
const GRACE_PERIOD: Duration = Duration::from_secs(10);
const MIN_RATE: u64 = 512 * 1024;

/// Interval at which a message below this rate is checked for waiting streams.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Bytes of this node's own messages that are kept while a stream's protocol is negotiated. The
/// names of the gossip protocols are shorter.
const MAX_NAME: usize = 256;

/// The receive budgets of a node, shared by all its connections.
#[derive(Clone)]
pub(super) struct ReceiveBudget {
    channels: [Arc<ChannelBudget>; 2],
    unfinished: Counter<U64>,
    oversized: Counter<U64>,
}

/// The budget of one gossip channel.
struct ChannelBudget {
    /// Common prefix of its protocol names.
    name: String,
    kib: Arc<Semaphore>,
    /// Size of the budget in bytes.
    size: u64,
    /// Maximum message length in bytes. gossipsub closes the stream of a longer one without an
    /// error.
    max_message: u64,
    /// Number of streams that wait for the budget.
    waiting: AtomicUsize,
}

impl ReceiveBudget {
    /// Creates the budgets from the configuration.
    pub(super) fn new(config: &Config, protocols: &Protocols, metrics: &Metrics) -> Self {
        let kib = config.gossip.unfinished_bytes / 1024;
        let channel = |(name, kind)| ChannelBudget {
            name,
            kib: Arc::new(Semaphore::new(kib.min(Semaphore::MAX_PERMITS))),
            size: u64::try_from(kib).unwrap_or(u64::MAX).saturating_mul(1024),
            max_message: u64::try_from(longest_frame(kind, &config.gossip, ControlLimits::OURS))
                .unwrap_or(u64::MAX),
            waiting: AtomicUsize::new(0),
        };
        let channels = [
            (protocols.control(), gossip::Channel::Control),
            (protocols.bulk(), gossip::Channel::Bulk),
        ];
        let (unfinished, oversized) =
            (metrics.gossip.unfinished.clone(), metrics.gossip.oversized());
        Self { channels: channels.map(channel).map(Arc::new), unfinished, oversized }
    }
}

/// Parser for messages that are each prefixed with their length as a varint, as used by
/// multistream-select and gossipsub.
#[derive(Debug, Default)]
struct Frames {
    length: u64,
    bits: u32,
    remaining: u64,
    /// Total length of the current message, of which `remaining` bytes are missing.
    total: u64,
}

impl Frames {
    /// Removes the next part of a message from the front of `bytes`. Returns it and whether the
    /// message ends there; `None` if no bytes are left.
    fn next_part<'a>(&mut self, bytes: &mut &'a [u8]) -> Option<(&'a [u8], bool)> {
        while self.remaining == 0 {
            let (byte, rest) = bytes.split_first()?;
            *bytes = rest;
            self.length |= u64::from(byte & 0x7f).checked_shl(self.bits).unwrap_or_default();
            self.bits = self.bits.saturating_add(7);
            if byte & 0x80 == 0 {
                (self.remaining, self.total) = (self.length, self.length);
                (self.length, self.bits) = (0, 0);
                if self.remaining == 0 {
                    return Some((&[], true));
                }
            }
        }
        let len = usize::try_from(self.remaining).unwrap_or(usize::MAX);
        let (part, rest) = bytes.split_at(len.min(bytes.len()));
        *bytes = rest;
        self.remaining -= u64::try_from(part.len()).unwrap_or(u64::MAX);
        (!part.is_empty()).then_some((part, self.remaining == 0))
    }
}

/// Purpose of a stream.
enum StreamKind {
    /// The protocol is being negotiated. Contains this node's current message as far as it is
    /// written.
    Unknown(Vec<u8>),
    Gossip(Messages),
    Other,
}

/// The receiving side of a stream that the peer has opened.
pub(super) struct Incoming {
    kind: StreamKind,
    /// Parses this node's messages during the negotiation, and received ones afterwards.
    frames: Frames,
    budget: ReceiveBudget,
}

impl Incoming {
    pub(super) fn new(budget: &ReceiveBudget) -> Self {
        let kind = StreamKind::Unknown(Vec::new());
        Self { kind, frames: Frames::default(), budget: budget.clone() }
    }

    /// Ready when the stream may be read.
    ///
    /// # Errors
    /// If a large message arrives too slowly.
    pub(super) fn poll_budget(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let StreamKind::Gossip(messages) = &mut self.kind else { return Poll::Ready(Ok(())) };
        let ready = ready!(messages.poll_budget(self.frames.remaining, cx));
        Poll::Ready(ready.inspect_err(|_| self.budget.unfinished.inc()))
    }

    /// Records bytes that were read.
    pub(super) fn on_read(&mut self, mut bytes: &[u8]) {
        let StreamKind::Gossip(messages) = &mut self.kind else { return };
        while let Some((_, is_last)) = self.frames.next_part(&mut bytes) {
            if is_last {
                messages.reservation = None;
            }
        }
        if self.frames.total > messages.channel.max_message {
            self.budget.oversized.inc();
            // Counted once; the rest of the message is not read.
            self.frames.total = 0;
        }
    }

    /// Records bytes that were written. Whatever the peer proposes, this node confirms the protocol
    /// before it reads any of its data.
    pub(super) fn on_written<'a>(&mut self, bytes: impl Iterator<Item = &'a u8>) {
        for byte in bytes {
            let StreamKind::Unknown(message) = &mut self.kind else { return };
            let Some((part, is_last)) = self.frames.next_part(&mut slice::from_ref(byte)) else {
                continue;
            };
            if message.len() < MAX_NAME {
                message.extend_from_slice(part);
            }
            if is_last {
                let message = std::mem::take(message);
                self.on_negotiated(&message);
            }
        }
    }

    fn on_negotiated(&mut self, message: &[u8]) {
        // The header, a refusal, or the list of all protocols, with one on each line.
        let lines = message.iter().filter(|byte| **byte == b'\n').count();
        if message == b"/multistream/1.0.0\n" || message == b"na\n" || lines > 1 {
            return;
        }
        let mut channels = self.budget.channels.iter();
        let channel = channels.find(|channel| message.starts_with(channel.name.as_bytes()));
        self.kind =
            channel.map_or(StreamKind::Other, |channel| StreamKind::Gossip(Messages::new(channel)));
    }
}

/// The gossip messages of one stream.
struct Messages {
    channel: Arc<ChannelBudget>,
    permits: PollSemaphore,
    waiting: Option<WaitingGuard>,
    reservation: Option<BudgetReservation>,
}

/// Counts a stream as waiting while it exists.
struct WaitingGuard(Arc<ChannelBudget>);

impl WaitingGuard {
    fn new(channel: &Arc<ChannelBudget>) -> Self {
        channel.waiting.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(channel))
    }
}

impl Drop for WaitingGuard {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A reservation for the rest of a message, with the time of the next progress check.
struct BudgetReservation {
    _permit: OwnedSemaphorePermit,
    bytes: u64,
    since: Instant,
    next_check: Pin<Box<Sleep>>,
}

impl BudgetReservation {
    fn new(permit: OwnedSemaphorePermit, bytes: u64) -> Self {
        Self {
            _permit: permit,
            bytes,
            since: Instant::now(),
            next_check: Box::pin(sleep(GRACE_PERIOD)),
        }
    }

    /// Until when the message may delay others if no more data arrives.
    fn due(&self, remaining: u64) -> Instant {
        let received = self.bytes.saturating_sub(remaining);
        self.since + GRACE_PERIOD + Duration::from_secs(received / MIN_RATE)
    }
}

impl Messages {
    fn new(channel: &Arc<ChannelBudget>) -> Self {
        let permits = PollSemaphore::new(Arc::clone(&channel.kib));
        Self { channel: Arc::clone(channel), permits, waiting: None, reservation: None }
    }

    /// Ready when the stream may be read, if `remaining` bytes of a message are missing.
    fn poll_budget(&mut self, remaining: u64, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // gossipsub refuses a message above the budget as soon as it has read its length.
        if self.reservation.is_none()
            && remaining > UNRESERVED_SIZE
            && remaining <= self.channel.size
        {
            let kib = u32::try_from(remaining.div_ceil(1024)).unwrap_or(u32::MAX);
            let Poll::Ready(permit) = self.permits.poll_acquire_many(cx, kib) else {
                self.waiting.get_or_insert_with(|| WaitingGuard::new(&self.channel));
                return Poll::Pending;
            };
            self.waiting = None;
            // The semaphore is never closed, so there always is a permit.
            self.reservation = permit.map(|permit| BudgetReservation::new(permit, remaining));
        }
        let Some(reservation) = &mut self.reservation else { return Poll::Ready(Ok(())) };
        // Polled until it is pending, so that it wakes the stream.
        while reservation.next_check.as_mut().poll(cx).is_ready() {
            let (due, now) = (reservation.due(remaining), Instant::now());
            if due <= now && self.channel.waiting.load(Ordering::Relaxed) > 0 {
                let text =
                    "timed out: large message received too slowly while others wait for memory";
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, text)));
            }
            reservation.next_check.as_mut().reset(due.max(now + CHECK_INTERVAL));
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testnet::GENESIS;
    use futures::{FutureExt, future::poll_fn};
    use proptest::prelude::*;

    /// A budget of 1 MiB for each channel.
    fn budget() -> ReceiveBudget {
        let mut config = Config::default();
        config.gossip.unfinished_bytes = 1 << 20;
        ReceiveBudget::new(&config, &Protocols::new(&GENESIS), &Metrics::unregistered().unwrap())
    }

    fn framed(message: &[u8]) -> Vec<u8> {
        [&length_prefix(message.len())[..], message].concat()
    }

    fn length_prefix(mut length: usize) -> Vec<u8> {
        let mut bytes = Vec::new();
        while length >= 0x80 {
            bytes.push(u8::try_from(length & 0x7f).unwrap() | 0x80);
            length >>= 7;
        }
        bytes.push(u8::try_from(length).unwrap());
        bytes
    }

    /// A stream on which this node has sent these negotiation messages.
    fn negotiated(budget: &ReceiveBudget, messages: &[&str]) -> Incoming {
        let mut incoming = Incoming::new(budget);
        incoming.on_written(framed(b"/multistream/1.0.0\n").iter());
        for message in messages {
            incoming.on_written(framed(message.as_bytes()).iter());
        }
        incoming
    }

    /// A stream on which the protocol of `video` was negotiated.
    fn gossip(budget: &ReceiveBudget) -> Incoming {
        negotiated(budget, &[&format!("{}/1.1.0\n", Protocols::new(&GENESIS).bulk())])
    }

    fn may_read(incoming: &mut Incoming) -> bool {
        poll_fn(|cx| incoming.poll_budget(cx)).now_or_never().is_some()
    }

    #[tokio::test]
    async fn large_messages_wait_for_the_budget() {
        let budget = budget();
        let [mut first, mut second, mut small] = [(); 3].map(|()| gossip(&budget));
        first.on_read(&length_prefix(700_000));
        assert!(may_read(&mut first), "it has a reservation now");
        second.on_read(&length_prefix(700_000));
        assert!(!may_read(&mut second));
        small.on_read(&length_prefix(60_000));
        assert!(may_read(&mut small));
        let mut control =
            negotiated(&budget, &[&format!("{}/1.1.0\n", Protocols::new(&GENESIS).control())]);
        control.on_read(&length_prefix(700_000));
        assert!(may_read(&mut control), "votes have their own budget");
        first.on_read(&vec![0; 699_999]);
        assert!(may_read(&mut first) && !may_read(&mut second));
        first.on_read(&[0]);
        assert!(may_read(&mut second), "the first message is complete");
        let mut third = gossip(&budget);
        third.on_read(&length_prefix(700_000));
        assert!(!may_read(&mut third));
        drop(second);
        assert!(may_read(&mut third), "a closed stream releases its reservation");
        // gossipsub refuses a message of this length.
        third = gossip(&budget);
        third.on_read(&length_prefix(1 << 30));
        assert!(may_read(&mut third));
        assert_eq!(budget.oversized.get(), 1);
    }

    #[tokio::test]
    async fn slow_large_message_is_reset_under_contention() {
        let budget = budget();
        let [mut slow, mut next] = [(); 2].map(|()| gossip(&budget));
        slow.on_read(&length_prefix(700_000));
        assert!(may_read(&mut slow));
        // Lets the minimum time pass.
        let is_due = |slow: &mut Incoming| {
            let StreamKind::Gossip(Messages { reservation: Some(reservation), .. }) =
                &mut slow.kind
            else {
                panic!()
            };
            reservation.since = Instant::now().checked_sub(GRACE_PERIOD).unwrap();
            reservation.next_check = Box::pin(sleep(Duration::ZERO));
        };
        is_due(&mut slow);
        let ready = poll_fn(|cx| slow.poll_budget(cx)).now_or_never();
        assert!(ready.unwrap().is_ok(), "no other stream waits");
        next.on_read(&length_prefix(700_000));
        assert!(!may_read(&mut next));
        slow.on_read(&vec![0; 2 * usize::try_from(MIN_RATE).unwrap() / 3]);
        is_due(&mut slow);
        let error = poll_fn(|cx| match slow.poll_budget(cx) {
            Poll::Ready(Ok(())) => Poll::Pending,
            other => other,
        });
        assert_eq!(error.await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert_eq!(budget.unfinished.get(), 1);
        drop(slow);
        assert!(may_read(&mut next));
        assert_eq!(budget.channels[1].waiting.load(Ordering::Relaxed), 0);
    }

    #[tokio::test]
    async fn only_gossip_streams_use_the_budget() {
        let budget = budget();
        let (other, video) = ("/nsn/other/kad/1\n", Protocols::new(&GENESIS).bulk());
        let (video, list) = (format!("{video}/1.1.0\n"), format!("\x11{other}\x11{other}\n"));
        let refused = [vec!["na\n"; 20], vec![list.as_str(), video.as_str()]].concat();
        for (messages, uses_budget) in
            [(refused, true), (vec!["na\n", other, video.as_str()], false)]
        {
            let mut incoming = negotiated(&budget, &messages);
            // The peer's own proposals do not count.
            incoming.on_read(&length_prefix(900_000));
            assert!(may_read(&mut incoming));
            let free = budget.channels[1].kib.available_permits();
            assert_eq!(free < 1024, uses_budget);
        }
    }

    proptest! {
        /// The result does not depend on how the bytes are split.
        #[test]
        fn messages_are_parsed_from_any_split(
            messages in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..300), 0..8),
            cuts in prop::collection::vec(1usize..50, 1..20),
        ) {
            let bytes: Vec<u8> = messages.iter().flat_map(|message| framed(message)).collect();
            let (mut frames, mut received, mut message) = (Frames::default(), vec![], vec![]);
            let (mut rest, mut cuts) = (&bytes[..], cuts.into_iter().cycle());
            while !rest.is_empty() {
                let (mut now, later) = rest.split_at(cuts.next().unwrap().min(rest.len()));
                rest = later;
                while let Some((part, is_last)) = frames.next_part(&mut now) {
                    message.extend_from_slice(part);
                    if is_last {
                        received.push(std::mem::take(&mut message));
                    }
                }
            }
            prop_assert_eq!(received, messages);
        }

        #[test]
        fn arbitrary_bytes_never_panic(reads in prop::collection::vec(
            prop::collection::vec(any::<u8>(), 0..600), 0..8,
        )) {
            let mut incoming = Incoming::new(&budget());
            for bytes in &reads {
                incoming.on_written(bytes.iter());
            }
            let mut incoming = gossip(&budget());
            for bytes in &reads {
                incoming.on_read(bytes);
            }
        }
    }
}
