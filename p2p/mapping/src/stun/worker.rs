//! Task with the STUN socket: resolves server names, sends the requests of a round and receives the
//! responses.

use super::{
    message::MAX_BYTES,
    round::{StunOutcome, StunReport, StunRound, StunRules, Transmit},
};
use crate::{AddressPolicy, config::StunConfig};
use prometheus_endpoint::{CounterVec, U64};
use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    time::{Duration, Instant},
};
use tokio::{
    net::{UdpSocket, lookup_host},
    sync::mpsc,
    time::{sleep_until, timeout},
};

/// Datagrams read before the round is polled again, so that a flood cannot keep it from ending.
const MAX_READS: usize = 64;

/// Command to start a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StunRequest {
    /// Detect the NAT behaviour with a new socket; otherwise only query the address with the
    /// existing one.
    pub(crate) discover: bool,
}

/// Result of a round, with the configured server names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RoundResult {
    pub(crate) report: StunReport,
    /// Server name for each address in the report; names that could not be resolved are in
    /// `unresolved`.
    pub(crate) names: Vec<(SocketAddr, String)>,
    pub(crate) unresolved: Vec<String>,
    /// Whether the round used a new socket.
    pub(crate) is_new_socket: bool,
}

impl RoundResult {
    /// Returns the reflexive address or the failure of each server, with the response time, by
    /// server name.
    pub(super) fn by_name(
        &self,
    ) -> impl Iterator<Item = (&str, Result<SocketAddr, StunOutcome>, Duration)> {
        let unresolved = self.unresolved.iter();
        let unresolved =
            unresolved.map(|name| (name.as_str(), Err(StunOutcome::Unresolved), Duration::ZERO));
        let queried = self.names.iter().map(|(addr, name)| {
            let entry = self.report.results.iter().find(|entry| entry.server == *addr);
            let (result, took) = entry
                .map_or((Err(StunOutcome::Unsent), Duration::ZERO), |entry| {
                    (entry.result, entry.took)
                });
            (name.as_str(), result, took)
        });
        unresolved.chain(queried)
    }
}

/// The STUN worker. Holds at most one socket, a buffer of 1.3 KB and the state of one round.
pub(crate) struct Worker {
    config: StunConfig,
    policy: AddressPolicy,
    /// Capacity 1: requests sent meanwhile are merged into the next one.
    requests: mpsc::Receiver<StunRequest>,
    /// The next round starts after the result was received.
    results: mpsc::Sender<RoundResult>,
    outcomes: CounterVec<U64>,
    socket: Option<UdpSocket>,
}

impl Worker {
    pub(crate) fn new(
        config: &StunConfig,
        policy: AddressPolicy,
        requests: mpsc::Receiver<StunRequest>,
        results: mpsc::Sender<RoundResult>,
        outcomes: CounterVec<U64>,
    ) -> Self {
        Self { config: config.clone(), policy, requests, results, outcomes, socket: None }
    }

    /// Runs until either channel closes, even during a round, and then closes the socket.
    pub(crate) async fn run(mut self) {
        let results = self.results.clone();
        while let Some(request) = self.requests.recv().await {
            let result = tokio::select! {
                result = self.round(request) => result,
                () = results.closed() => return,
            };
            if results.send(result).await.is_err() {
                return;
            }
        }
    }

    fn count(&self, outcome: StunOutcome) {
        self.outcomes.with_label_values(&[outcome.label()]).inc();
    }

    /// Queries all servers once. Takes at most the time to resolve names plus two request
    /// timeouts.
    async fn round(&mut self, StunRequest { discover }: StunRequest) -> RoundResult {
        let mut result = RoundResult::default();
        let mut servers = Vec::new();
        for (name, resolved) in self.resolve().await {
            // A socket has one address family, which the first server determines.
            let family = servers.first().map(SocketAddr::is_ipv4);
            let is_suitable = |addr: &SocketAddr| {
                family.is_none_or(|v4| v4 == addr.is_ipv4())
                    && self.policy.allows_ip(addr.ip())
                    && addr.port() != 0
            };
            match resolved.into_iter().find(is_suitable) {
                Some(addr) => {
                    if !servers.contains(&addr) {
                        servers.push(addr);
                    }
                    result.names.push((addr, name));
                }
                None => {
                    self.count(StunOutcome::Unresolved);
                    result.unresolved.push(name);
                }
            }
        }
        if discover {
            // Close the old socket before opening a new one.
            self.socket = None;
        }
        let Some(first) = servers.first() else { return result };
        result.is_new_socket = self.socket.is_none();
        let socket = match self.socket.take() {
            Some(socket) => socket,
            None => match bind(*first).await {
                Ok(socket) => socket,
                Err(error) => {
                    tracing::debug!(target: "nsn::nat", %error, "cannot open STUN socket");
                    return result;
                }
            },
        };
        let rules = StunRules {
            retransmit: self.config.retransmit.iter().map(|wait| **wait).collect(),
            policy: self.policy,
        };
        let round = StunRound::new(rules, &servers, discover, Instant::now());
        result.report = self.exchange(&socket, round).await;
        // If there was no response at all, the socket may be the cause, so it is not reused.
        if result.report.results.iter().any(|server| server.result.is_ok()) {
            self.socket = Some(socket);
        }
        result
    }

    async fn exchange(&self, socket: &UdpSocket, mut round: StunRound) -> StunReport {
        let mut buffer = [0; MAX_BYTES + 1];
        loop {
            for Transmit { to, bytes } in round.poll(Instant::now()) {
                if let Err(error) = socket.send_to(&bytes, to).await {
                    tracing::debug!(target: "nsn::nat", %to, %error, "cannot send STUN request");
                    round.on_unsent(to, Instant::now());
                }
            }
            round.outcomes().into_iter().for_each(|outcome| self.count(outcome));
            let Some(at) = round.wakes_at() else { return round.report() };
            tokio::select! {
                // A response takes precedence over a timeout at the same time.
                biased;
                readable = socket.readable() => {
                    if readable.is_err() {
                        return round.report();
                    }
                    for _ in 0..MAX_READS {
                        // Errors are ICMP messages, or mean that the queue is empty.
                        match socket.try_recv_from(&mut buffer) {
                            Ok((length, from)) => {
                                let bytes = buffer.get(..length).unwrap_or_default();
                                round.on_datagram(from, bytes, Instant::now());
                            }
                            Err(_) => break,
                        }
                    }
                }
                () = sleep_until(at.into()) => {}
            }
        }
    }

    /// Resolves the names of all servers.
    async fn resolve(&self) -> Vec<(String, Vec<SocketAddr>)> {
        let limit = self.config.resolve_timeout;
        let resolve_one = |name: &String| {
            let name = name.clone();
            async move {
                let addrs = timeout(limit, lookup_host(name.clone())).await;
                let addrs = addrs.ok().and_then(Result::ok);
                // Prefer IPv4, where NATs are common.
                let mut addrs: Vec<SocketAddr> = addrs.into_iter().flatten().take(16).collect();
                addrs.sort_by_key(|at| !at.is_ipv4());
                (name, addrs)
            }
        };
        futures::future::join_all(self.config.servers.iter().map(resolve_one)).await
    }
}

/// Opens a socket of the same address family as `to`, with any port.
async fn bind(to: SocketAddr) -> io::Result<UdpSocket> {
    match to {
        SocketAddr::V4(_) => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await,
        SocketAddr::V6(_) => UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).await,
    }
}
