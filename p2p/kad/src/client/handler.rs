//! The client side on one connection: assigns requests to streams.
//!
//! After a response a stream is kept for a short time and reused for the next request, which saves
//! its negotiation. Only requests keep a connection open, not idle streams.

use super::{
    Limits, QueuedRequest, Reply,
    exchange::{ExchangeError, exchange},
};
use crate::rpc::{DropReason, RequestFailure};
use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use libp2p::{
    Stream, StreamProtocol,
    core::upgrade::{DeniedUpgrade, ReadyUpgrade},
    swarm::{
        ConnectionHandler, ConnectionHandlerEvent, StreamUpgradeError, SubstreamProtocol,
        handler::ConnectionEvent,
    },
};
use prometheus_endpoint::{CounterVec, U64};
use std::{
    collections::VecDeque,
    pin::Pin,
    task::{Context, Poll},
};
use tokio::time::{Instant, Sleep, sleep_until, timeout_at};

/// Result of a request.
#[derive(Debug)]
pub struct FinishedRequest {
    pub(super) id: u64,
    pub(super) result: Result<Reply, RequestFailure>,
}

/// A finished exchange, and its stream if that can be reused.
struct FinishedExchange {
    job: QueuedRequest,
    result: Result<Reply, ExchangeError>,
    stream: Option<Stream>,
    reused: bool,
}

/// A stream that is kept for the next request until the given time.
struct IdleStream {
    stream: Stream,
    until: Instant,
}

/// Handles the requests of one connection. Their number is bounded by the limit for all
/// connections; there are at most `streams` streams with 32 KiB of buffers each.
pub struct Handler {
    protocol: StreamProtocol,
    limits: Limits,
    dropped: CounterVec<U64>,
    queue: VecDeque<QueuedRequest>,
    /// Streams requested but not negotiated yet.
    opening: usize,
    exchanges: FuturesUnordered<BoxFuture<'static, FinishedExchange>>,
    idle: Vec<IdleStream>,
    /// Timer of the idle stream that expires first.
    close_idle: Option<Pin<Box<Sleep>>>,
    done: VecDeque<FinishedRequest>,
    last_response: Option<Instant>,
}

impl Handler {
    pub(super) fn new(protocol: StreamProtocol, limits: Limits, dropped: CounterVec<U64>) -> Self {
        Self {
            protocol,
            limits,
            dropped,
            queue: VecDeque::new(),
            opening: 0,
            exchanges: FuturesUnordered::new(),
            idle: Vec::new(),
            close_idle: None,
            done: VecDeque::new(),
            last_response: None,
        }
    }

    /// The time at which a request that gets a stream now fails.
    ///
    /// Waiting behind answered requests is no fault of the peer, so it has its whole timeout from its last response.
    fn deadline(&self, job: &QueuedRequest) -> Instant {
        let given = Instant::from(job.deadline);
        let renewed = self.last_response.map_or(given, |at| at + self.limits.peer_timeout);
        renewed.clamp(given, given + self.limits.max_queueing)
    }

    fn start_exchange(&mut self, job: QueuedRequest, mut stream: Stream, reused: bool) {
        let (policy, counter) = (self.limits.policy, self.dropped.clone());
        let dropped = move |reason: DropReason, count: usize| {
            let count = u64::try_from(count).unwrap_or(u64::MAX);
            counter.with_label_values(&[reason.label()]).inc_by(count);
        };
        let deadline = self.deadline(&job);
        self.exchanges.push(
            async move {
                let response = exchange(&mut stream, &job.request, policy, dropped);
                let result = timeout_at(deadline, response).await;
                let result = result.unwrap_or(Err(ExchangeError::Failed(RequestFailure::Timeout)));
                let stream = result.is_ok().then_some(stream);
                FinishedExchange { job, result, stream, reused }
            }
            .boxed(),
        );
    }

    fn on_exchange_ended(
        &mut self,
        FinishedExchange { job, result, stream, reused }: FinishedExchange,
    ) {
        if let Some(stream) = stream {
            self.last_response = Some(Instant::now());
            self.keep(stream);
        }
        let result = match result {
            // The peer may have closed the idle stream, so try a new one.
            Err(ExchangeError::Stale) if reused => {
                self.queue.push_front(job);
                self.idle.clear();
                return;
            }
            Err(ExchangeError::Stale) => Err(RequestFailure::Broken),
            Err(ExchangeError::Failed(failure)) => Err(failure),
            Ok(reply) => Ok(reply),
        };
        self.done.push_back(FinishedRequest { id: job.id, result });
    }

    /// Keeps a stream for the next request. It does not keep the connection open, see
    /// `connection_keep_alive`.
    fn keep(&mut self, mut stream: Stream) {
        stream.ignore_for_keep_alive();
        let until = Instant::now() + self.limits.stream_idle;
        self.idle.push(IdleStream { stream, until });
    }

    /// The oldest queued request that has not timed out.
    fn next_job(&mut self) -> Option<QueuedRequest> {
        let now = Instant::now();
        while let Some(job) = self.queue.pop_front() {
            if self.deadline(&job) > now {
                return Some(job);
            }
            self.done
                .push_back(FinishedRequest { id: job.id, result: Err(RequestFailure::Timeout) });
        }
        None
    }

    /// Handles a newly opened stream.
    fn on_stream_opened(&mut self, stream: Stream) {
        self.opening = self.opening.saturating_sub(1);
        match self.next_job() {
            Some(job) => self.start_exchange(job, stream, false),
            None => self.keep(stream),
        }
    }

    fn on_stream_failed(&mut self, error: &StreamUpgradeError<std::convert::Infallible>) {
        self.opening = self.opening.saturating_sub(1);
        let failure = match error {
            StreamUpgradeError::Timeout => RequestFailure::Timeout,
            StreamUpgradeError::NegotiationFailed => RequestFailure::Unsupported,
            StreamUpgradeError::Io(_) | StreamUpgradeError::Apply(_) => RequestFailure::Broken,
        };
        if let Some(job) = self.queue.pop_front() {
            self.done.push_back(FinishedRequest { id: job.id, result: Err(failure) });
        }
    }

    /// Closes idle streams that have expired.
    fn poll_idle(&mut self, cx: &mut Context<'_>) {
        loop {
            let now = Instant::now();
            self.idle.retain(|idle| idle.until > now);
            let Some(first) = self.idle.first() else {
                self.close_idle = None;
                return;
            };
            // Streams are in the order of their expiry.
            let until = first.until;
            let sleep = self.close_idle.get_or_insert_with(|| Box::pin(sleep_until(until)));
            if sleep.deadline() != until {
                sleep.as_mut().reset(until);
            }
            if sleep.poll_unpin(cx).is_pending() {
                return;
            }
        }
    }
}

type Event = ConnectionHandlerEvent<ReadyUpgrade<StreamProtocol>, (), FinishedRequest>;

impl ConnectionHandler for Handler {
    type FromBehaviour = QueuedRequest;
    type ToBehaviour = FinishedRequest;
    type InboundProtocol = DeniedUpgrade;
    type OutboundProtocol = ReadyUpgrade<StreamProtocol>;
    type InboundOpenInfo = ();
    type OutboundOpenInfo = ();

    /// kad serves the inbound streams.
    fn listen_protocol(&self) -> SubstreamProtocol<DeniedUpgrade> {
        SubstreamProtocol::new(DeniedUpgrade, ())
    }

    fn connection_keep_alive(&self) -> bool {
        self.opening > 0 || !self.queue.is_empty() || !self.exchanges.is_empty()
    }

    fn on_behaviour_event(&mut self, job: QueuedRequest) {
        self.queue.push_back(job);
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Event> {
        loop {
            if let Some(done) = self.done.pop_front() {
                return Poll::Ready(ConnectionHandlerEvent::NotifyBehaviour(done));
            }
            let has_room = self.exchanges.len() + self.opening < self.limits.streams;
            if has_room
                && !self.queue.is_empty()
                && let Some(idle) = self.idle.pop()
            {
                match self.next_job() {
                    Some(job) => self.start_exchange(job, idle.stream, true),
                    None => self.idle.push(idle),
                }
                continue;
            }
            if has_room && self.opening < self.queue.len() {
                self.opening += 1;
                let protocol = SubstreamProtocol::new(ReadyUpgrade::new(self.protocol.clone()), ())
                    .with_timeout(self.limits.peer_timeout);
                return Poll::Ready(ConnectionHandlerEvent::OutboundSubstreamRequest { protocol });
            }
            if let Poll::Ready(Some(finished)) = self.exchanges.poll_next_unpin(cx) {
                self.on_exchange_ended(finished);
                continue;
            }
            self.poll_idle(cx);
            return Poll::Pending;
        }
    }

    fn on_connection_event(
        &mut self,
        event: ConnectionEvent<'_, DeniedUpgrade, ReadyUpgrade<StreamProtocol>>,
    ) {
        match event {
            ConnectionEvent::FullyNegotiatedOutbound(opened) => {
                self.on_stream_opened(opened.protocol)
            }
            ConnectionEvent::DialUpgradeError(failed) => self.on_stream_failed(&failed.error),
            // There are no inbound streams, and kad tracks the protocols that the peer supports.
            _ => {}
        }
    }
}
