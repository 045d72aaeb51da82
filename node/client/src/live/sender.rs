//! The connection to a super-node, which requests heads and parts over it. So it works behind any NAT.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use bytes::Bytes;
use codec::DecodeAll as _;
use futures::future::BoxFuture;
use nsn_base::{clock::unix_ms, sync::lock};
use nsn_relay::{
    BlobId,
    client::{Address, Config},
    live::{Head, MAX_AGE},
    offer::{Answers, ReverseConnection},
    wire::{Code, ExchangeError, Request},
};
use tokio::{
    sync::watch,
    task::spawn_blocking,
    time::{sleep, timeout},
};

use super::{
    key::LiveKey,
    recording::{self, Place},
};
use crate::{Error, print_remark, text::escape};

/// Time without a new part after which a head is signed anew, so that followers see a sender.
const HEARTBEAT: Duration = Duration::from_secs(2);

/// Interval at which the connection is tested, and at which super-nodes are tried.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Time that a super-node may take for the parts of one head before the encoder is slowed down.
const MAX_BACKLOG: Duration = Duration::from_secs(10);

/// Time without an answer after which the next super-node is tried.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Time for attempts at the start. The super-node may finalise a new channel later than the node at --rpc.
const START_TIMEOUT: Duration = Duration::from_secs(3);

/// A blob that super-nodes may request.
#[derive(Clone)]
pub(super) enum Served {
    Memory(Bytes),
    Recorded(Place),
}

/// What is known of the connected super-node.
#[derive(Clone, Copy, Default)]
pub(super) struct Progress {
    /// Time of the newest head that it has with its parts.
    pub(super) after: u64,
    /// When it last asked for a head; `None` without a connection.
    asked_at: Option<Instant>,
    pub(super) viewers: u32,
    /// Bytes per second that it takes.
    pub(super) rate: Option<u64>,
}

pub(super) struct Sender {
    pub(super) key: LiveKey,
    nodes: Vec<Address>,
    /// `None` between two streams.
    head: watch::Sender<Option<Head>>,
    pub(super) blobs: Mutex<HashMap<BlobId, Served>>,
    pub(super) progress: watch::Sender<Progress>,
}

impl Sender {
    pub(super) fn new(key: LiveKey, nodes: Vec<Address>) -> Self {
        let (head, blobs, progress) = Default::default();
        Self { key, nodes, head, blobs, progress }
    }

    /// Replaces the head, and returns the time that it gets.
    pub(super) fn set_head(&self, head: Option<Head>) -> u64 {
        let known = self.head.borrow().as_ref().map_or(0, |it| it.time);
        let time = unix_ms().max(known.max(self.progress.borrow().after) + 1);
        self.head.send_replace(head.map(|head| Head { time, ..head }));
        time
    }

    /// Whether the connected super-node takes the parts more slowly than they come.
    pub(super) fn is_behind(&self) -> bool {
        self.progress.borrow().asked_at.is_some_and(|at| at.elapsed() > MAX_BACKLOG)
    }

    /// Fails unless one of the super-nodes takes the channel.
    pub(super) async fn check(self: &Arc<Self>) -> Result<(), Error> {
        let (mut reasons, start) = (Vec::new(), Instant::now());
        let goes_on =
            |(n, _): &(usize, _)| *n < self.nodes.len() || start.elapsed() < START_TIMEOUT;
        for (_, address) in self.nodes.iter().cycle().enumerate().take_while(goes_on) {
            match self.connect(*address).await {
                Ok(connection) => {
                    connection.close().await;
                    self.progress.send_modify(|it| it.asked_at = None);
                    return Ok(());
                }
                Err(reason) if reasons.contains(&reason) => sleep(CHECK_INTERVAL).await,
                Err(reason) => reasons.push(reason),
            }
        }
        Err(Error::Argument(reasons.join("; ")))
    }

    /// Keeps a super-node connected while there is a stream. Returns when another sender has taken over.
    pub(super) async fn send(self: &Arc<Self>) -> Error {
        let (mut heads, mut reported) = (self.head.subscribe(), Vec::new());
        for address in self.nodes.iter().cycle() {
            drop(heads.wait_for(Option::is_some).await);
            let reason = match self.connect(*address).await {
                Ok(connection) => {
                    if !std::mem::take(&mut reported).is_empty() {
                        print_remark(format_args!("sending to {}", address.socket));
                    }
                    let mut error = None;
                    while error.is_none() && heads.borrow().is_some() {
                        sleep(CHECK_INTERVAL).await;
                        error = connection.request(&Request::Status).await.err();
                    }
                    self.progress.send_modify(|it| it.asked_at = None);
                    match (connection.close_reason(), error) {
                        (Some((Code::Limited, _)), _) => break,
                        (Some((_, reason)), _) => {
                            format!("{} has closed the connection: {reason}", address.socket)
                        }
                        (None, Some(error)) => format!("{}: {error}", address.socket),
                        (None, None) => continue,
                    }
                }
                Err(reason) => reason,
            };
            if heads.borrow().is_some() && !reported.contains(&reason) {
                print_remark(format_args!(
                    "{}; recording goes on, and the stream will follow",
                    escape(&reason)
                ));
                reported.push(reason);
            }
            sleep(CHECK_INTERVAL).await;
        }
        Error::Argument("another program streams with this live key now; the next start publishes this recording".into())
    }

    /// Offers the channel to a super-node. The error is for the user.
    async fn connect(self: &Arc<Self>, address: Address) -> Result<ReverseConnection, String> {
        let (node, identity) = (address.socket, self.key.pair.clone().into());
        let config = Config { header_timeout: ANSWER_TIMEOUT, ..Config::default() };
        let connection = ReverseConnection::connect(address, &identity, config, self.clone());
        let connection = connection.await.map_err(|error| error.to_string())?;
        let answer =
            connection.request(&Request::Live { channel: self.key.account.clone().into() }).await;
        let answer = answer.map_err(|error| match error {
            ExchangeError::Refused { code: Code::BadRequest, .. } => format!(
                "{node} takes no stream from here: it needs --super-node, this version, and for another machine {} in shards.live.accept",
                self.key.account
            ),
            ExchangeError::Refused { code: Code::NotFound, .. } => {
                format!("{node} refuses the channel: it has another live key, is deleted or barred, or the operator denies it")
            }
            error => format!("{node}: {error}"),
        })?;
        let (now, rate) =
            <(u64, u64)>::decode_all(&mut &*answer).map_err(|error| format!("{node}: {error}"))?;
        if Duration::from_millis(now.abs_diff(unix_ms())) > MAX_AGE / 2 {
            return Err(format!(
                "the clocks of this machine and of {node} differ by more than 30 s: set the wrong one"
            ));
        }
        self.progress.send_modify(|it| (it.asked_at, it.rate) = (Some(Instant::now()), Some(rate)));
        Ok(connection)
    }

    /// The next head after the time `after`, as the body of a response.
    async fn head_after(&self, after: u64) -> Bytes {
        let mut heads = self.head.subscribe();
        let _ = timeout(
            HEARTBEAT,
            heads.wait_for(|head| head.as_ref().is_some_and(|it| it.time > after)),
        )
        .await;
        let now = unix_ms();
        let is_old = |head: &&mut Head| {
            head.time <= after || Duration::from_millis(now.saturating_sub(head.time)) > HEARTBEAT
        };
        self.head.send_modify(|head| {
            head.iter_mut().filter(is_old).for_each(|it| it.time = now.max(after + 1))
        });
        let signed =
            heads.borrow().as_ref().map(|head| [&[0][..], &head.sign(&self.key.pair)].concat());
        signed.unwrap_or_default().into()
    }
}

impl Answers for Sender {
    fn answer(&self, request: Request) -> BoxFuture<'_, Option<Bytes>> {
        Box::pin(async move {
            match request {
                Request::Follow { after, viewers, .. } => {
                    // A node cannot have a head that was not signed yet.
                    let after = after.min(self.head.borrow().as_ref().map_or(0, |it| it.time));
                    let (asked_at, viewers) = (Some(Instant::now()), viewers.unwrap_or(0));
                    self.progress
                        .send_modify(|it| *it = Progress { after, asked_at, viewers, ..*it });
                    Some(self.head_after(after).await)
                }
                Request::Get { id, .. } => {
                    let served = lock(&self.blobs).get(&id).cloned()?;
                    match served {
                        Served::Memory(bytes) => Some(bytes),
                        Served::Recorded(place) => spawn_blocking(move || recording::read(&place))
                            .await
                            .ok()?
                            .ok()
                            .map(Into::into),
                    }
                }
                _ => None,
            }
        })
    }
}
