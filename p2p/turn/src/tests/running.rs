//! A running worker and its socket, for tests.

use crate::{
    config::TurnConfig,
    metrics::TurnMetrics,
    socket::{RelayedSocket, RelayedSockets},
    worker::{AllocationState, TurnCommand, TurnEvent, Worker, WorkerChannels},
};
use nsn_base::{AddressPolicy, human_duration::HumanDuration, metrics_builder::MetricsBuilder};
use quinn::{
    AsyncUdpSocket,
    udp::{RecvMeta, Transmit},
};
use std::{
    future::poll_fn,
    io::IoSliceMut,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::{mpsc, watch},
    task::JoinHandle,
    time::timeout,
};

/// Timeout of each wait.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);

/// A worker, with the overlay's ends of its channels.
pub(super) struct TestWorker {
    pub(super) commands: mpsc::Sender<TurnCommand>,
    pub(super) events: mpsc::Receiver<TurnEvent>,
    pub(super) state: watch::Receiver<AllocationState>,
    pub(super) sockets: RelayedSockets,
    pub(super) metrics: TurnMetrics,
    task: JoinHandle<()>,
    _folder: tempfile::TempDir,
}

impl TestWorker {
    /// Starts a worker that wants an allocation at one of these servers.
    pub(super) async fn start(
        servers: &[String],
        secret: &str,
        change: impl FnOnce(&mut TurnConfig),
    ) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("credentials");
        std::fs::write(&path, secret).unwrap();
        let mut config = TurnConfig {
            servers: servers.iter().map(|server| server.parse().unwrap()).collect(),
            credentials: Some(path),
            retransmit: [50, 100, 200].map(|ms| HumanDuration(Duration::from_millis(ms))).to_vec(),
            timeout: Duration::from_secs(2),
            retry: Duration::from_millis(50),
            ..TurnConfig::default()
        };
        change(&mut config);
        config.validate().unwrap();
        let (command_sender, commands) = mpsc::channel(8);
        let (event_sender, events) = mpsc::channel(8);
        let (state_sender, state) = watch::channel(AllocationState::default());
        let sockets = RelayedSockets::default();
        let metrics = TurnMetrics::make(&MetricsBuilder(None)).unwrap();
        let channels = WorkerChannels {
            commands,
            events: event_sender,
            state: state_sender,
            sockets: sockets.clone(),
        };
        let worker = Worker::new(&config, AddressPolicy::Any, channels, metrics.clone());
        let task = tokio::spawn(worker.run());
        command_sender.send(TurnCommand::SetWanted(true)).await.unwrap();
        Self { commands: command_sender, events, state, sockets, metrics, task, _folder: folder }
    }

    /// The worker's next event.
    pub(super) async fn next(&mut self) -> TurnEvent {
        timeout(TIMEOUT, self.events.recv()).await.expect("an event").unwrap()
    }

    /// Waits for an allocation. Returns its address and its socket.
    pub(super) async fn wait_for_allocation(&mut self) -> (SocketAddr, Arc<RelayedSocket>) {
        let event = self.next().await;
        let TurnEvent::Opened { relayed, .. } = event else { panic!("{event:?}") };
        (relayed, Arc::new(self.sockets.take(relayed).unwrap()))
    }

    /// Creates permissions. Returns whether the server granted any.
    pub(super) async fn permit(&mut self, ips: &[IpAddr]) -> bool {
        let command = TurnCommand::Permit { token: 9, ips: ips.to_vec() };
        self.commands.send(command).await.unwrap();
        let event = self.next().await;
        let TurnEvent::Permitted { token: 9, any } = event else { panic!("{event:?}") };
        any
    }

    /// Waits until the worker's state fulfils a condition.
    pub(super) async fn wait_for_state(
        &mut self,
        condition: impl FnMut(&AllocationState) -> bool,
    ) -> AllocationState {
        timeout(TIMEOUT, self.state.wait_for(condition)).await.expect("in time").unwrap().clone()
    }

    /// Stops the worker as the overlay does.
    pub(super) async fn stop(self) {
        let Self { commands, task, events, .. } = self;
        drop(commands);
        timeout(TIMEOUT, task).await.expect("the worker ends").unwrap();
        drop(events);
    }
}

/// Sends a datagram as QUIC does.
pub(super) fn send(socket: &RelayedSocket, destination: SocketAddr, contents: &[u8]) {
    let transmit = Transmit { destination, ecn: None, contents, segment_size: None, src_ip: None };
    socket.try_send(&transmit).unwrap();
}

/// Receives a datagram as QUIC does.
pub(super) async fn receive(socket: &RelayedSocket) -> (SocketAddr, Vec<u8>) {
    let mut buffer = [0; 2000];
    let mut meta = [RecvMeta::default()];
    let received =
        poll_fn(|cx| socket.poll_recv(cx, &mut [IoSliceMut::new(&mut buffer)], &mut meta));
    assert_eq!(timeout(TIMEOUT, received).await.expect("a datagram").unwrap(), 1);
    (meta[0].addr, buffer[..meta[0].len].to_vec())
}

/// Number of open file descriptors of this process.
pub(super) fn descriptors() -> usize {
    std::fs::read_dir("/proc/self/fd").unwrap().count()
}
