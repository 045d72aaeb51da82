//! Task with the STUN socket: resolves server names, sends the requests of a round and receives the
//! responses.

use super::{
    message::MAX_BYTES,
    round::{StunOutcome, StunReport, StunRound, StunRules, Transmit},
};
use crate::{AddressPolicy, config::StunConfig};
use futures::future::join_all;
use nsn_base::{address::any_port_towards, resolver::Resolver, uplink::has_route};
use prometheus_endpoint::{CounterVec, U64};
use std::{net::SocketAddr, time::Instant};
use tokio::{
    net::UdpSocket,
    sync::mpsc,
    time::{sleep_until, timeout},
};

/// Datagrams read before the round is polled again, so that a flood cannot keep it from ending.
const MAX_READS: usize = 64;

/// Maximum number of failed addresses that are remembered: 16 for each of 16 servers.
const MAX_FAILED: usize = 256;

/// Result of a round.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RoundResult {
    pub(crate) report: StunReport,
    /// Address of each configured server, in their order; `None` if its name could not be resolved.
    pub(crate) addrs: Vec<Option<SocketAddr>>,
    /// Whether the round used a new socket.
    pub(crate) is_new_socket: bool,
}

/// The STUN worker. Holds at most one socket, a buffer of 1.3 KB and the state of one round.
pub(crate) struct Worker {
    config: StunConfig,
    policy: AddressPolicy,
    outcomes: CounterVec<U64>,
    socket: Option<UdpSocket>,
    /// Addresses of servers that have failed, the latest last.
    failed: Vec<SocketAddr>,
}

impl Worker {
    pub(crate) fn new(
        config: &StunConfig,
        policy: AddressPolicy,
        outcomes: CounterVec<U64>,
    ) -> Self {
        Self { config: config.clone(), policy, outcomes, socket: None, failed: Vec::new() }
    }

    /// Runs a round for each request, which says whether to discover. Ends when either channel
    /// closes, even during a round.
    pub(crate) async fn run(
        mut self,
        mut requests: mpsc::Receiver<bool>,
        results: mpsc::Sender<RoundResult>,
    ) {
        while let Some(discover) = requests.recv().await {
            let result = tokio::select! {
                result = self.round(discover) => result,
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
    /// timeouts. With `discover` it uses a new socket, and detects the NAT's mapping behaviour.
    pub(crate) async fn round(&mut self, discover: bool) -> RoundResult {
        let mut result = RoundResult::default();
        let mut servers = Vec::new();
        for resolved in join_all(self.config.servers.iter().map(|name| self.resolve(name))).await {
            // A socket has one address family, which the first server determines.
            let family = servers.first().map(SocketAddr::is_ipv4);
            let is_suitable = |addr: &SocketAddr| {
                family.is_none_or(|v4| v4 == addr.is_ipv4())
                    && self.policy.allows_ip(addr.ip())
                    && addr.port() != 0
            };
            // The addresses of a name take turns until one answers.
            let failed_at = |addr: &SocketAddr| self.failed.iter().position(|it| it == addr);
            let suitable = resolved.into_iter().filter(is_suitable);
            let addr = suitable.min_by_key(|addr| (!has_route(addr.ip()), failed_at(addr)));
            match addr {
                Some(addr) if servers.contains(&addr) => {}
                Some(addr) => servers.push(addr),
                None => self.count(StunOutcome::Unresolved),
            }
            result.addrs.push(addr);
        }
        if discover {
            // Close the old socket before opening a new one.
            self.socket = None;
        }
        let Some(first) = servers.first() else { return result };
        self.socket.take_if(|it| it.local_addr().is_ok_and(|own| own.is_ipv4() != first.is_ipv4()));
        result.is_new_socket = self.socket.is_none();
        let socket = match self.socket.take() {
            Some(socket) => socket,
            None => match UdpSocket::bind(any_port_towards(*first)).await {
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
        self.note_failures(&result.report);
        // If there was no response at all, the socket may be the cause, so it is not reused.
        if result.report.results.iter().any(|server| server.result.is_ok()) {
            self.socket = Some(socket);
        }
        result
    }

    fn note_failures(&mut self, report: &StunReport) {
        for server in &report.results {
            self.failed.retain(|addr| *addr != server.server);
            self.failed.extend(server.result.is_err().then_some(server.server));
        }
        self.failed.drain(..self.failed.len().saturating_sub(MAX_FAILED));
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

    /// Resolves the name of a server. IPv4 comes first, where NATs are common.
    async fn resolve(&self, name: &str) -> Vec<SocketAddr> {
        let Some((host, port)) = name.rsplit_once(':') else { return Vec::new() };
        let Ok(port) = port.parse() else { return Vec::new() };
        let lookup = Resolver::for_settings().sockets(host, port);
        let found = timeout(self.config.resolve_timeout, lookup).await;

        let mut addrs = found.ok().and_then(Result::ok).unwrap_or_default();
        addrs.sort_by_key(|at| !at.is_ipv4());
        addrs
    }
}
