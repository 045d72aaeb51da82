//! QUIC connections over one line, with the product's settings, in virtual time.

use bytes::{Bytes, BytesMut};
use libp2p::identity::Keypair;
use nsn_shard::{
    testing::line::{Direction, LinkProfile},
    transport::{self, Congestion, Quic, ServerSettings, Windows},
};
use quinn_proto::{Connection, ConnectionHandle, DatagramEvent, Dir, Endpoint, Side, StreamId};
use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant},
};

/// Step of the clock: the resolution of the async runtime's timers.
const TICK: Duration = Duration::from_millis(1);
/// Length of the headers of IPv4 and UDP.
const HEADERS: usize = 28;
const ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 9003);
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
static SEGMENT: [u8; 64 * 1024] = [0; _];

/// One end of a connection.
struct Host {
    endpoint: Endpoint,
    connection: Option<(ConnectionHandle, Connection)>,
    stream: Option<StreamId>,
    /// Packets on their way to it, by arrival and order of sending.
    incoming: BTreeMap<(Instant, u64), BytesMut>,
}

impl Host {
    fn new(server: Option<quinn::ServerConfig>) -> Self {
        let endpoint = Endpoint::new(Arc::default(), server.map(Arc::new), true, Some([0; 32]));
        Self { endpoint, connection: None, stream: None, incoming: BTreeMap::new() }
    }

    fn receive(&mut self, now: Instant) {
        while let Some(packet) = self.incoming.first_entry().filter(|it| it.key().0 <= now) {
            let reply = &mut Vec::new();
            match self.endpoint.handle(now, ADDRESS, None, None, packet.remove(), reply) {
                Some(DatagramEvent::NewConnection(incoming)) => {
                    self.connection = self.endpoint.accept(incoming, now, reply, None).ok();
                }
                Some(DatagramEvent::ConnectionEvent(_, event)) => {
                    self.connection.as_mut().unwrap().1.handle_event(event);
                }
                Some(DatagramEvent::Response(_)) | None => {}
            }
        }

        let Some((handle, connection)) = &mut self.connection else { return };
        connection.handle_timeout(now);
        while connection.poll().is_some() {}
        while let Some(event) = connection.poll_endpoint_events() {
            if let Some(event) = self.endpoint.handle_event(*handle, event) {
                connection.handle_event(event);
            }
        }

        if self.stream.is_none() {
            self.stream = match connection.side() {
                Side::Server => connection.streams().accept(Dir::Bi),
                Side::Client => {
                    let stream = connection.streams().open(Dir::Bi);
                    stream.inspect(|it| connection.send_stream(*it).finish().unwrap())
                }
            };
        }
    }

    fn transmit(&mut self, to: &mut Self, line: &mut Direction, link: &LinkProfile, now: Instant) {
        let Some((_, connection)) = &mut self.connection else { return };
        let mut packet = Vec::new();
        while connection.poll_transmit(now, 1, &mut packet).is_some() {
            if let Some(arrival) = line.arrival(packet.len() + HEADERS, link, now) {
                to.incoming.insert((arrival, line.sent), packet.as_slice().into());
            }
            packet.clear();
        }
    }

    /// Writes at most `max` bytes, and returns their number.
    fn write(&mut self, max: usize) -> Option<usize> {
        let mut stream = self.connection.as_mut()?.1.send_stream(self.stream?);
        let segment = Bytes::from_static(&SEGMENT[..max.min(SEGMENT.len())]);
        Some(stream.write_chunks(&mut [segment]).ok()?.bytes)
    }

    /// Reads what has arrived in order, and returns the number of bytes.
    fn read(&mut self) -> Option<usize> {
        let mut stream = self.connection.as_mut()?.1.recv_stream(self.stream?);
        let mut chunks = stream.read(true).ok()?;
        let lengths = std::iter::from_fn(|| Some(chunks.next(usize::MAX).ok()??.bytes.len()));
        let bytes = lengths.sum();
        let _ = chunks.finalize();
        Some(bytes)
    }
}

/// A download.
pub(crate) struct Flow {
    server: Host,
    client: Host,
    /// Bytes that the server still has to write; endless at first.
    pub(crate) backlog: usize,
}

impl Flow {
    fn new(congestion: Congestion, now: Instant) -> Self {
        let identity = Keypair::generate_ed25519();
        let settings = ServerSettings {
            listen_addr: ADDRESS,
            sockets: 1,
            socket_buffer: 0,
            max_streams: 1,
            send_window: 8 * 1024 * 1024,
            idle_timeout: IDLE_TIMEOUT,
            quic: Quic { congestion, ..Quic::default() },
        };
        let server = Host::new(transport::server_config(&identity, &settings).ok());

        let peer = identity.public().to_peer_id();
        let config =
            transport::client_config(&identity, peer, Windows::SHARDS, IDLE_TIMEOUT).unwrap();
        let mut client = Host::new(None);
        client.connection =
            client.endpoint.connect(now, config, ADDRESS, transport::SERVER_NAME).ok();

        Self { server, client, backlog: usize::MAX }
    }

    /// The sender's congestion window in bytes.
    pub(crate) fn window(&self) -> u64 {
        self.server.connection.as_ref().unwrap().1.stats().path.cwnd
    }
}

/// Downloads that share a line.
pub(crate) struct Network {
    pub(crate) link: LinkProfile,
    pub(crate) flows: Vec<Flow>,
    down: Direction,
    up: Direction,
    now: Instant,
}

impl Network {
    pub(crate) fn new(link: LinkProfile, senders: &[Congestion], seed: u64) -> Self {
        let now = Instant::now();
        let flows = senders.iter().map(|congestion| Flow::new(*congestion, now)).collect();
        Self { link, flows, down: Direction::new(seed, now), up: Direction::new(!seed, now), now }
    }

    /// Runs for some seconds, and returns the Mbit/s of each download.
    pub(crate) fn run(&mut self, seconds: f64) -> Vec<f64> {
        let Self { link, flows, down, up, now } = self;
        let end = *now + Duration::from_secs_f64(seconds);
        let mut received = vec![0; flows.len()];

        while *now < end {
            *now += TICK;
            for (Flow { server, client, backlog }, received) in flows.iter_mut().zip(&mut received)
            {
                client.receive(*now);
                *received += client.read().unwrap_or(0);
                client.transmit(server, up, link, *now);

                server.receive(*now);
                if *backlog > 0 {
                    *backlog -= server.write(*backlog).unwrap_or(0);
                }
                server.transmit(client, down, link, *now);
            }
        }
        received.into_iter().map(|bytes| bytes as f64 * 8e-6 / seconds).collect()
    }

    /// Percentage of the sent bytes that the full queue has dropped.
    pub(crate) fn dropped_percent(&self) -> f64 {
        self.down.dropped as f64 * 100.0 / self.down.sent as f64
    }
}
