//! Settings of the shard service.

use super::{
    AccessLogConfig, SubstreamsConfig, admission::ConnectionLimits, listen::default_sockets,
};
use crate::{
    store::MAX_GROUPS_PER_READ,
    transport::{Quic, ServerSettings},
    wire::GROUP_LEN,
};
use nsn_base::{host::has_ipv6, token_bucket::TokenRate};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};

/// Settings of the shard service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// UDP address to listen on; port 0 selects a free port. `[::]` stands for all IPv6 and IPv4
    /// addresses. Overridden by `--shard-listen-addr`. Default: `[::]:9003`, or 0.0.0.0:9003 on a
    /// host without IPv6.
    #[schemars(extend("operator" = true))]
    pub listen_addr: SocketAddr,
    /// Listens on a free port if that of `listen_addr` is taken. Set on development and local chains,
    /// where several nodes run on one machine.
    #[serde(skip)]
    pub free_port_if_taken: bool,
    /// Number of UDP sockets at `listen_addr`, from 1 to 64. Each has its own task that receives
    /// packets, and up to 3 MB of memory for them. Systems other than Linux use one. Default: the
    /// number of cores, at most 16.
    #[schemars(extend("operator" = true))]
    pub sockets: usize,
    /// Maximum open connections. Each holds at most 64 KiB of unread requests. Default: 4,096.
    #[schemars(extend("operator" = true, "follows_machine" = true))]
    pub max_connections: u32,
    /// Maximum of connections and requests together, since each may need a file descriptor. No setting:
    /// the node derives it.
    #[serde(skip)]
    pub descriptors: Option<usize>,
    /// Maximum open connections per client address (IPv6: per /64); 0 for no limit. Default: 64,
    /// which applies once half of `max_connections` are open, since many viewers may share an
    /// address; any other value always applies.
    #[schemars(extend("operator" = true))]
    pub connections_per_source: u32,
    /// Replaces the default of `connections_per_source` while connections are not scarce; 0 for no
    /// limit. No setting: the node derives it.
    #[serde(skip)]
    pub relaxed_per_source: u32,
    /// Maximum new connections per second, which is also the burst; 0 for no limit. Default: 100,
    /// and 1,000 while the scheduling delay is below `late_at_most`, so that all viewers can return
    /// after a restart; any other value always applies. If this key is not set and
    /// `max_connections` is above 4,096, that is the burst, and the rate grows with the cores.
    #[schemars(extend("operator" = true))]
    pub connections_per_second: u32,
    /// Replaces the default of `connections_per_second` while the CPU is not overloaded. No setting: the
    /// node derives it.
    #[serde(skip)]
    pub relaxed_rate: Option<TokenRate>,
    /// Maximum new connections per second from one client address (IPv6: one /64), which is also
    /// the burst; 0 for no limit. Default: 10, and 100 while the scheduling delay is below
    /// `late_at_most`; any other value always applies.
    #[schemars(extend("operator" = true))]
    pub connections_per_second_per_source: u32,
    /// Client addresses whose connection rate is tracked. Default: 10,000, about 1 MB.
    #[schemars(extend("follows_machine" = true))]
    pub source_table: usize,
    /// Concurrent handshakes from which on new connections must validate their address first (QUIC
    /// Retry). That costs them a round trip and keeps spoofed addresses from using up the rates
    /// above. 0 always requires it. Default: 32.
    pub handshakes_unproven: u32,
    /// Maximum concurrent requests per connection. Default: 200.
    pub max_streams: u32,
    /// Maximum concurrent requests of all connections; further ones are refused as busy. Default:
    /// 8,192 of about 8 KiB each, 64 MiB in total.
    #[schemars(extend("operator" = true, "follows_machine" = true))]
    pub max_requests: usize,
    /// Maximum concurrent requests per client address (IPv6: per /64), and a sixteenth of that once
    /// half of `max_requests` are in use; 0 for no limit. Default: 2,048.
    #[schemars(extend("operator" = true))]
    pub requests_per_source: u32,
    /// Maximum rate of response bodies to all viewers together, in bytes per second; 0 for no
    /// limit. When it is reached, viewers share it fairly. They share a full uplink without this
    /// setting too. Default: 0.
    #[schemars(extend("operator" = true, "reloadable" = true))]
    pub bytes_per_second: u64,
    /// Maximum rate of response bodies to one viewer, in bytes per second; 0 for no limit. Default:
    /// 0.
    #[schemars(extend("operator" = true, "reloadable" = true))]
    pub bytes_per_second_per_viewer: u64,
    /// Burst of one viewer after a pause, as the time in which its own rate would deliver it.
    /// Default: 2 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub viewer_burst: Duration,
    /// Viewers whose rate is tracked, not counting those with queued data, and as many that are
    /// remembered as served. Default: 10,000, about 4 MB.
    #[schemars(extend("follows_machine" = true))]
    pub viewer_table: usize,
    /// Bandwidth share of a viewer whose account has the best reputation, in percent of the share
    /// of an unknown viewer. It grows linearly between the scores 500 and 1,000. Default: 200.
    #[schemars(extend("operator" = true))]
    pub known_weight: u32,
    /// Minimum useful rate per viewer, in bytes per second. Bandwidth counts as fully used once
    /// `bytes_per_second` or the uplink cannot give each active viewer this rate. Default: 125,000,
    /// a film at 1 Mbit/s.
    pub least_share: u64,
    /// Scheduling delay, averaged over a few seconds, at which the service counts as fully
    /// utilised; 0 disables the check. Timers fire late when the CPU is overloaded. Default: 500
    /// ms.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub late_at_most: Duration,
    /// Utilisation in percent at which prefetches are refused: the highest of requests, memory,
    /// bandwidth, scheduling delay and, for blobs that need a fill, fills. 0 disables it. Default:
    /// 75.
    #[schemars(extend("operator" = true))]
    pub shed_prefetch_above: u8,
    /// Utilisation in percent at which viewers that were not served yet are refused: the highest of
    /// requests, memory, bandwidth, scheduling delay and connections. 0 disables it. Default: 90.
    #[schemars(extend("operator" = true))]
    pub shed_viewers_above: u8,
    /// Time after which a viewer refused because of `shed_viewers_above` should retry. Default: 5
    /// s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub shed_retry_after: Duration,
    /// Memory for response bodies, in bytes. A blob counts from being read until it is
    /// acknowledged; of a blob read from a file at most `send_window` plus 2 MiB count, and 64 KiB
    /// for a client over HTTP, which gets more only when its connection accepts it (128 KiB while it
    /// reads faster than 80 Mbit/s). Above 50 % use, one client address (IPv6: one /64) may hold a
    /// sixteenth of it, a viewer bound to an account a quarter; one blob is always allowed. When
    /// memory runs out, the largest holder loses a blob that no request has joined for 5 s, or 5 s
    /// per MiB if that is longer. Default: 256 MiB.
    #[schemars(extend("operator" = true, "follows_machine" = true))]
    pub body_memory: u64,
    /// Time a request waits for memory before it is refused as busy. Default: 1 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub memory_wait: Duration,
    /// Maximum time from the first packet to an authenticated peer. Default: 5 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub handshake_timeout: Duration,
    /// Time without requests after which a connection is closed. While at least half of
    /// `max_connections` are open, viewers that were not served yet get a tenth of it, unless bound
    /// to an account. Default: 30 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    #[schemars(extend("operator" = true))]
    pub idle_timeout: Duration,
    /// Maximum time from the opening of a stream to the complete request. Default: 5 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub request_timeout: Duration,
    /// Maximum time a request waits for a fill. A player over HTTP waits as long for a free
    /// slot. Default: 20 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub fill_wait: Duration,
    /// Time within which a viewer must accept each 64 KiB of a body; a slower viewer is cut off.
    /// A response that waits behind others of a distant viewer is judged by all of them.
    /// After the last byte is written, the unacknowledged data gets this time per 64 KiB. Default:
    /// 10 s, so that 16 MiB take at most 43 minutes.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub stall_timeout: Duration,
    /// Time after which a request refused as busy should be retried. Default: 1 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub retry_after: Duration,
    /// Maximum unacknowledged data per connection, in bytes. Viewers on the internet also get at
    /// most half of it, and three congestion windows, for each priority. Default: 8 MiB.
    #[schemars(extend("operator" = true, "follows_machine" = true))]
    pub send_window: u64,
    /// Size of each socket's buffers in each direction, in bytes. The system may allow less, which
    /// is reported as the problem `socket_buffer`. Default: 4 MiB.
    #[schemars(extend("operator" = true))]
    pub socket_buffer: usize,
    /// Settings of the QUIC transport.
    pub quic: Quic,
    /// Requests that arrive over the overlay.
    pub overlay: SubstreamsConfig,
    /// Access log: which contents were served to which clients, over all protocols.
    pub access_log: AccessLogConfig,
    /// Time that running requests get to finish at shutdown. Default: 10 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub drain_timeout: Duration,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            listen_addr: default_listen_addr(),
            free_port_if_taken: false,
            sockets: default_sockets(),
            max_connections: 4096,
            descriptors: None,
            connections_per_source: ConnectionLimits::DEFAULT.per_source,
            connections_per_second: ConnectionLimits::DEFAULT.per_second,
            relaxed_rate: None,
            relaxed_per_source: 0,
            connections_per_second_per_source: ConnectionLimits::DEFAULT.per_second_per_source,
            source_table: 10_000,
            handshakes_unproven: 32,
            max_streams: 200,
            max_requests: 8192,
            requests_per_source: 2048,
            bytes_per_second: 0,
            bytes_per_second_per_viewer: 0,
            viewer_burst: Duration::from_secs(2),
            viewer_table: 10_000,
            known_weight: 200,
            least_share: 125_000,
            late_at_most: Duration::from_millis(500),
            shed_prefetch_above: 75,
            shed_viewers_above: 90,
            shed_retry_after: Duration::from_secs(5),
            body_memory: 256 * 1024 * 1024,
            memory_wait: Duration::from_secs(1),
            handshake_timeout: Duration::from_secs(5),
            idle_timeout: Duration::from_secs(30),
            request_timeout: Duration::from_secs(5),
            fill_wait: Duration::from_secs(20),
            stall_timeout: Duration::from_secs(10),
            retry_after: Duration::from_secs(1),
            send_window: 8 * 1024 * 1024,
            socket_buffer: 4 * 1024 * 1024,
            quic: Quic::default(),
            overlay: SubstreamsConfig::default(),
            access_log: AccessLogConfig::default(),
            drain_timeout: Duration::from_secs(10),
        }
    }
}

fn default_listen_addr() -> SocketAddr {
    let ip: IpAddr =
        if has_ipv6() { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
    (ip, 9003).into()
}

impl Config {
    /// The settings of the endpoint.
    #[doc(hidden)]
    pub fn endpoint(&self) -> ServerSettings {
        ServerSettings {
            listen_addr: self.listen_addr,
            sockets: self.sockets,
            socket_buffer: self.socket_buffer,
            max_streams: self.max_streams,
            send_window: self.send_window,
            idle_timeout: self.idle_timeout,
            quic: self.quic.clone(),
        }
    }

    /// Maximum memory for one reader of a file over QUIC, in bytes: the connection's send window, a
    /// piece that waits to be sent, and one whose end is still in flight.
    pub(super) fn file_buffer_len(&self) -> u32 {
        let pieces = 2 * u64::from(MAX_GROUPS_PER_READ) * u64::from(GROUP_LEN);
        u32::try_from(self.send_window.saturating_add(pieces)).unwrap_or(u32::MAX)
    }

    /// The limits on connections.
    pub(super) fn connection_limits(&self) -> ConnectionLimits {
        ConnectionLimits {
            per_source: self.connections_per_source,
            per_second: self.connections_per_second,
            relaxed_rate: self.relaxed_rate,
            per_second_per_source: self.connections_per_second_per_source,
        }
    }
}
