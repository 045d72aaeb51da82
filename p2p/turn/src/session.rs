//! A session with one TURN server: a socket and an allocation.

use super::{
    client::Client,
    event::{Allocation, AllocationEnd, Event},
    metrics::DatagramDrop,
    outcome::TurnOutcome,
    permission_waiters::PermissionWaiters,
    server_socket::ServerSocket,
    socket::{Datagram, RelayedSocket, SocketChannels},
    worker::{StopReason, TurnCommand, TurnEvent, Worker},
};
use crate::metrics_builder::gauge;
use nsn_base::clock::sleep_until;
use std::{net::SocketAddr, time::Instant};

/// Maximum number of consecutive datagrams to send before other work is polled.
const MAX_SENDS: usize = 64;

/// A session with one TURN server.
pub(super) struct Session<'a> {
    worker: &'a mut Worker,
    client: Client,
    socket: ServerSocket,
    waiters: PermissionWaiters,
    /// The worker's ends of the relayed socket, while there is an allocation.
    socket_channels: Option<SocketChannels>,
    relayed: Option<SocketAddr>,
    /// Timeout and reason, once the allocation is being released.
    closing: Option<(Instant, StopReason)>,
}

impl<'a> Session<'a> {
    pub(super) fn new(worker: &'a mut Worker, client: Client, socket: ServerSocket) -> Self {
        Self {
            worker,
            client,
            socket,
            waiters: PermissionWaiters::default(),
            socket_channels: None,
            relayed: None,
            closing: None,
        }
    }

    /// Runs until the session has ended. Returns the reason, or the server to which this one
    /// redirects.
    pub(super) async fn run(mut self) -> Result<StopReason, SocketAddr> {
        let mut lost = None;
        let end = loop {
            for bytes in self.client.poll(Instant::now()) {
                self.socket.send(&bytes);
            }
            if let Err(outcome) = self.socket.flush() {
                lost = Some(outcome);
            }
            self.process_events().await;
            if let Some(end) = self.client.end_reason() {
                break end;
            }
            if let Some(outcome) = lost {
                break AllocationEnd::Ended(outcome);
            }
            let now = Instant::now();
            let deadline = self.closing.map(|(deadline, _)| deadline);
            if deadline.is_some_and(|deadline| deadline <= now) {
                break AllocationEnd::Ended(TurnOutcome::Released);
            }
            let wakes_at = self.client.wakes_at(now).into_iter().chain(deadline).min();
            let has_capacity = self.socket.has_capacity();
            tokio::select! {
                ready = self.socket.ready() => lost = match ready {
                    Ok(()) => self.read().err(),
                    Err(_) => Some(TurnOutcome::Unreachable),
                },
                Some(first) = outgoing(&mut self.socket_channels), if has_capacity => self.send(first),
                command = self.worker.channels.commands.recv(), if self.closing.is_none() => {
                    self.on_command(command);
                }
                () = sleep_until(wakes_at) => {
                    // Data that has already arrived counts even if its timeout passes at the same
                    // moment. Also, entries may have expired.
                    lost = self.read().err();
                    self.update_state();
                }
            }
        };
        self.finish(end).await
    }

    /// Processes the client's events.
    async fn process_events(&mut self) {
        let events = self.client.events();
        let changed = !events.is_empty();
        for event in events {
            match event {
                Event::RequestEnded(kind, outcome) => {
                    self.worker.metrics.count_request(kind, outcome)
                }
                Event::Dropped(error) => self.worker.metrics.count_invalid_message(error),
                Event::Permitted(ip, granted) => {
                    let waiter_events = self.waiters.on_result(ip, granted);
                    self.worker.send_events(waiter_events).await;
                }
                Event::Opened(allocation) => self.on_opened(allocation).await,
            }
        }
        if changed {
            self.update_state();
        }
    }

    async fn on_opened(&mut self, allocation: Allocation) {
        let Allocation { relayed, mapped, .. } = allocation;
        tracing::info!(target: "nsn::nat", %relayed, "TURN allocation created");
        let (socket, socket_channels) = RelayedSocket::new(relayed, self.worker.config.queue);
        self.socket_channels = Some(socket_channels);
        self.relayed = Some(relayed);
        self.worker.channels.sockets.offer(socket);
        self.worker.send_events([TurnEvent::Opened { relayed, mapped }]).await;
    }

    /// Updates the metrics and the visible state.
    fn update_state(&self) {
        let (permissions, channels) = self.client.counts(Instant::now());
        let allocation = self.client.allocation();
        let metrics = &self.worker.metrics;
        metrics.allocations.set(u64::from(allocation.is_some()));
        metrics.permissions.set(gauge(permissions));
        metrics.channels.set(gauge(channels));
        self.worker.channels.state.send_modify(|state| {
            (state.permissions, state.channels) = (permissions, channels);
            state.allocation = allocation;
        });
    }

    fn on_command(&mut self, command: Option<TurnCommand>) {
        let now = Instant::now();
        let reason = match command {
            Some(TurnCommand::SetWanted(true)) => return,
            Some(TurnCommand::Renew) => return self.client.renew(now),
            Some(TurnCommand::Permit { token, ips }) => {
                // Results that are available at once are reported with the next events.
                if let Some(event) = self.waiters.add(token, &ips) {
                    let _ = self.worker.channels.events.try_send(event);
                }
                for ip in ips {
                    self.client.create_permission(ip, now);
                }
                return;
            }
            Some(TurnCommand::SetWanted(false)) => StopReason::Unwanted,
            None => StopReason::Closed,
        };
        self.client.close(now);
        self.closing = Some((now + self.worker.config.release_timeout, reason));
    }

    /// Sends the first datagram and others that are queued.
    fn send(&mut self, first: Datagram) {
        self.send_datagram(first);
        for _ in 0..MAX_SENDS {
            let channels = self.socket_channels.as_mut().filter(|_| self.socket.has_capacity());
            let Some(next) = channels.and_then(|it| it.outgoing.try_recv().ok()) else { return };
            self.send_datagram(next);
        }
    }

    fn send_datagram(&mut self, Datagram { peer, payload }: Datagram) {
        let metrics = &self.worker.metrics;
        match self.client.send(peer, &payload, Instant::now()) {
            Ok(bytes) if self.socket.send(&bytes) => metrics.bytes_sent.inc_by(length(&payload)),
            Ok(_) => metrics.count_dropped(DatagramDrop::LinkFull),
            Err(reason) => metrics.count_dropped(reason),
        }
    }

    /// Processes what the server has sent.
    fn read(&mut self) -> Result<(), TurnOutcome> {
        let Self { client, socket, socket_channels, worker, .. } = self;
        let (now, metrics) = (Instant::now(), &worker.metrics);
        socket.read(|received| {
            let data = match received {
                Ok(bytes) => client.on_bytes(bytes, now),
                Err(error) => return metrics.count_invalid_message(error),
            };
            let Some((data, socket_channels)) = data.zip(socket_channels.as_ref()) else { return };
            let length = length(&data.payload);
            match socket_channels.incoming.try_send(data) {
                Ok(()) => metrics.bytes_received.inc_by(length),
                // Dropped, as by a full socket buffer, or because the transport has closed the socket.
                Err(_) => metrics.count_dropped(DatagramDrop::QueueFull),
            }
        })
    }

    /// Ends the session. Returns the reason, or the server to which this one redirects.
    async fn finish(mut self, end: AllocationEnd) -> Result<StopReason, SocketAddr> {
        let failed = self.waiters.fail();
        self.worker.send_events(failed).await;
        let had_allocation = self.relayed.is_some();
        if let Some(relayed) = self.relayed {
            self.worker.channels.sockets.withdraw();
            self.worker.send_events([TurnEvent::Lost { relayed }]).await;
        }
        self.worker.metrics.ended();
        self.worker.channels.state.send_modify(|state| {
            state.allocation = None;
            (state.permissions, state.channels) = (0, 0);
        });
        match (self.closing, end) {
            (Some((_, reason)), _) => Ok(reason),
            (None, AllocationEnd::Ended(outcome)) => {
                Ok(StopReason::Failed(outcome, had_allocation))
            }
            (None, AllocationEnd::Redirect(to)) => Err(to),
        }
    }
}

fn length(bytes: &[u8]) -> u64 {
    u64::try_from(bytes.len()).unwrap_or(u64::MAX)
}

/// The next datagram to send; `None` without an allocation, and once the transport has closed its
/// socket. Cancel safe.
async fn outgoing(socket_channels: &mut Option<SocketChannels>) -> Option<Datagram> {
    socket_channels.as_mut()?.outgoing.recv().await
}
