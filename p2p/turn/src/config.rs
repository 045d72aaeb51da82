//! Settings of TURN.

use crate::{BuildError, human_duration::HumanDuration};
use nsn_base::setting_checks::{above_zero, require, retransmissions};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{fmt, path::PathBuf, str::FromStr, time::Duration};
use thiserror::Error;

/// Maximum number of TURN servers.
const MAX_SERVERS: usize = 8;

/// Maximum length of a host: a DNS name has at most 253 characters; brackets add two.
const MAX_HOST: usize = 255;

/// Default port of TURN (RFC 8656, 21).
const PORT: u16 = 3478;

/// Maximum lifetime to request. Servers should grant at most one hour (RFC 8656, 7.2).
const MAX_LIFETIME: Duration = Duration::from_secs(3600);

/// Minimum lifetime. Allocations are refreshed after half of it, and at most every 30 s.
pub(super) const MIN_LIFETIME: Duration = Duration::from_secs(60);

/// Maximum number of permissions. A permission and its two channels take 300 bytes.
const MAX_PEERS: usize = 512;

/// Maximum length of the datagram queues.
const MAX_QUEUE: usize = 4096;

/// Settings of TURN. Durations are written like `10s` or `5m`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct TurnConfig {
    /// When to allocate a relayed address at a TURN server: `needed` (while this node is not
    /// reachable at an address of its own or of its router), `always` or `never`. Default:
    /// `needed`.
    #[schemars(with = "String")]
    #[schemars(extend("operator" = true))]
    pub enabled: AllocationMode,
    /// TURN servers as URIs (RFC 7065): `turn:host:port?transport=udp` or `tcp`. Without a port,
    /// 3478 is used; without a transport, UDP. At most 8. One is used at a time, and the next one
    /// if it fails. They carry this node's traffic, so only servers listed here are ever used.
    /// Default: none.
    #[schemars(with = "Vec<String>")]
    #[schemars(extend("operator" = true))]
    pub servers: Vec<TurnServer>,
    /// File with the user name on line 1 and the password on line 2, for all servers; at most 4
    /// KiB. Spaces around them are ignored. It is read before each attempt, so changes
    /// apply without a restart. A relative path
    /// starts at the folder of the settings file. Default: none, so that only servers without
    /// authentication can be used.
    #[schemars(extend("operator" = true))]
    pub credentials: Option<PathBuf>,
    /// Waiting times after each transmission of a request over UDP, 1 to 8 of at most 10 s each.
    /// After the last one, the request has failed. Default: 500 ms, 1 s, 2 s, 4 s (RFC 8489,
    /// 6.2.1).
    #[schemars(with = "Vec<String>")]
    pub retransmit: Vec<HumanDuration>,
    /// Timeout over TCP, for connecting and for each response. Default: 8 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub timeout: Duration,
    /// Timeout for resolving a server's name. Default: 2 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub resolve_timeout: Duration,
    /// Maximum number of redirects from one server to another that are followed, up to 8. Default:
    /// 2.
    pub redirects: usize,
    /// Requested lifetime of an allocation, 1 min to 1 h. It is refreshed after half of the granted
    /// lifetime. Default: 10 min.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub lifetime: Duration,
    /// Idle time over UDP after which a keep-alive is sent to the server, so that NATs on the path
    /// keep their mapping. Default: 20 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub keep_alive: Duration,
    /// Pause before a server is tried again after a failure, doubled with each failure in a row.
    /// Other servers are tried at once. A server without capacity is left alone for at least 1 min.
    /// Default: 10 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub retry: Duration,
    /// Maximum of that pause, and the pause after a server has refused the credentials or has
    /// assigned an address that cannot be used. Changed credentials are tried at once. Default: 10
    /// min.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub retry_max: Duration,
    /// Maximum time at shutdown to release the allocation at the server. Default: 1 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub release_timeout: Duration,
    /// Maximum number of IP addresses that may send to this node over the TURN server at the same
    /// time, 1 to 512. Default: 64. Worst case: 64 * 300 bytes = 19 KB.
    pub max_peers: usize,
    /// Time without traffic after which permissions and channels are no longer renewed. Default: 5
    /// min.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub idle: Duration,
    /// Datagrams that may wait in each direction, 1 to 4096. When the queue is full, received
    /// datagrams are dropped, and those to be sent wait in QUIC. Default: 256. Worst case: 2 * 256
    /// * 2 KiB = 1 MiB.
    pub queue: usize,
    /// Upgrades of connections from a circuit relay to TURN.
    pub upgrade: TurnUpgrade,
}

/// Settings of upgrades from a circuit relay to TURN.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct TurnUpgrade {
    /// Time for which a peer is connected over circuits alone before TURN is tried. Hole punching
    /// may succeed earlier. Default: 5 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub after: Duration,
    /// Like `after`, while this node's NAT assigns another port for each destination. Hole punching
    /// then works only with peers whose NATs accept packets from any port, and takes less than this
    /// time. The shorter of `after` and this value applies. Default: 1 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub after_symmetric: Duration,
    /// Timeout of an upgrade, from the request to the connection. Default: 10 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub timeout: Duration,
    /// Pause before the next attempt with a peer after a failure, doubled with each failure.
    /// Default: 30 s.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub retry: Duration,
    /// Maximum pause between attempts with a peer. Default: 10 min.
    #[serde(with = "humantime_serde")]
    #[schemars(with = "String")]
    pub retry_max: Duration,
    /// Maximum number of concurrent upgrades, requested by this node or by peers. Default: 16.
    /// Worst case: 16 * 1 KiB.
    pub max_attempts: usize,
    /// Rate limit for requests from all peers together, per minute. Default: 60.
    pub per_minute: u32,
    /// Rate limit for requests from one peer, per minute. Default: 6.
    pub peer_per_minute: u32,
    /// Maximum number of tracked peers, which are connected over circuits or have sent requests.
    /// Default: 256. Worst case: 256 * 300 bytes = 77 KB.
    pub max_peers: usize,
}

/// When to allocate a relayed address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AllocationMode {
    /// While this node is not reachable at an address of its own or of its router.
    #[default]
    Needed,
    /// As long as the node runs.
    Always,
    /// Never.
    Never,
}

/// Transport to a TURN server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum TurnTransport {
    /// UDP, with each message in a datagram.
    Udp,
    /// TCP, with the messages in a stream.
    Tcp,
}

impl TurnTransport {
    /// The name in URIs and metrics.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Udp => "udp",
            Self::Tcp => "tcp",
        }
    }
}

/// A TURN server as a URI (RFC 7065): `turn:host:port?transport=udp`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct TurnServer {
    /// A DNS name or an IP address; IPv6 in brackets.
    pub(super) host: String,
    pub(super) port: u16,
    /// Transport to the server.
    pub transport: TurnTransport,
}

/// Why a text is not the URI of a TURN server.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum TurnServerError {
    /// Missing or unsupported scheme.
    #[error(
        "invalid TURN URI {0:?}: must start with turn: (turns:, TURN over TLS, is not supported)"
    )]
    Scheme(String),
    /// Missing or invalid host.
    #[error("invalid TURN URI {0:?}: host missing or longer than 255 characters")]
    Host(String),
    /// Invalid port.
    #[error("invalid TURN URI {0:?}: port must be 1 to 65535")]
    Port(String),
    /// Unsupported transport or parameter.
    #[error("invalid TURN URI {0:?}: the only parameter allowed is transport=udp or transport=tcp")]
    Transport(String),
}

impl FromStr for TurnServer {
    type Err = TurnServerError;

    fn from_str(text: &str) -> Result<Self, TurnServerError> {
        let uri = || text.to_owned();
        let rest = text.strip_prefix("turn:").ok_or_else(|| TurnServerError::Scheme(uri()))?;
        let (authority, transport) = match rest.split_once('?') {
            None => (rest, TurnTransport::Udp),
            Some((authority, "transport=udp")) => (authority, TurnTransport::Udp),
            Some((authority, "transport=tcp")) => (authority, TurnTransport::Tcp),
            Some(_) => return Err(TurnServerError::Transport(uri())),
        };
        // An IPv6 address has colons too, but within brackets.
        let colon =
            authority.rfind(':').filter(|at| authority.rfind(']').is_none_or(|end| end < *at));
        let (host, port) = match colon.and_then(|at| authority.split_at_checked(at)) {
            None => (authority, PORT),
            Some((host, port)) => {
                let port = port.trim_start_matches(':').parse().ok().filter(|port| *port != 0);
                (host, port.ok_or_else(|| TurnServerError::Port(uri()))?)
            }
        };
        let bare = host.strip_prefix('[').and_then(|inner| inner.strip_suffix(']'));
        let is_host = !host.is_empty()
            && host.len() <= MAX_HOST
            && match bare {
                Some(inner) => inner.parse::<std::net::Ipv6Addr>().is_ok(),
                None => host.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b)),
            };
        if !is_host {
            return Err(TurnServerError::Host(uri()));
        }
        Ok(Self { host: host.to_owned(), port, transport })
    }
}

impl fmt::Display for TurnServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "turn:{}:{}?transport={}", self.host, self.port, self.transport.label())
    }
}

impl TryFrom<String> for TurnServer {
    type Error = TurnServerError;

    fn try_from(text: String) -> Result<Self, TurnServerError> {
        text.parse()
    }
}

impl From<TurnServer> for String {
    fn from(server: TurnServer) -> Self {
        server.to_string()
    }
}

impl Default for TurnConfig {
    fn default() -> Self {
        Self {
            enabled: AllocationMode::Needed,
            servers: Vec::new(),
            credentials: None,
            retransmit: [500, 1000, 2000, 4000]
                .map(|ms| HumanDuration(Duration::from_millis(ms)))
                .to_vec(),
            timeout: Duration::from_secs(8),
            resolve_timeout: Duration::from_secs(2),
            redirects: 2,
            lifetime: Duration::from_secs(600),
            keep_alive: Duration::from_secs(20),
            retry: Duration::from_secs(10),
            retry_max: Duration::from_secs(600),
            release_timeout: Duration::from_secs(1),
            max_peers: 64,
            idle: Duration::from_secs(300),
            queue: 256,
            upgrade: TurnUpgrade::default(),
        }
    }
}

impl Default for TurnUpgrade {
    fn default() -> Self {
        Self {
            after: Duration::from_secs(5),
            after_symmetric: Duration::from_secs(1),
            timeout: Duration::from_secs(10),
            retry: Duration::from_secs(30),
            retry_max: Duration::from_secs(600),
            max_attempts: 16,
            per_minute: 60,
            peer_per_minute: 6,
            max_peers: 256,
        }
    }
}

impl TurnConfig {
    /// Checks the values and how they fit together.
    pub fn validate(&self) -> Result<(), BuildError> {
        let upgrade = &self.upgrade;
        above_zero(self.timeout, "nat.turn.timeout")?;
        above_zero(self.resolve_timeout, "nat.turn.resolve_timeout")?;
        above_zero(self.keep_alive, "nat.turn.keep_alive")?;
        above_zero(self.retry, "nat.turn.retry")?;
        above_zero(self.release_timeout, "nat.turn.release_timeout")?;
        above_zero(self.idle, "nat.turn.idle")?;
        above_zero(upgrade.timeout, "nat.turn.upgrade.timeout")?;
        above_zero(upgrade.retry, "nat.turn.upgrade.retry")?;
        above_zero(upgrade.per_minute, "nat.turn.upgrade.per_minute")?;
        above_zero(upgrade.peer_per_minute, "nat.turn.upgrade.peer_per_minute")?;
        require(self.servers.len() <= MAX_SERVERS, "nat.turn.servers", "must be at most 8")?;
        retransmissions(&self.retransmit, "nat.turn.retransmit")?;
        require(self.redirects <= 8, "nat.turn.redirects", "must be at most 8")?;
        let is_valid = (MIN_LIFETIME..=MAX_LIFETIME).contains(&self.lifetime);
        require(is_valid, "nat.turn.lifetime", "must be 1 minute to 1 hour")?;
        let problem = "must be at least nat.turn.retry";
        require(self.retry_max >= self.retry, "nat.turn.retry_max", problem)?;
        let is_valid = (1..=MAX_PEERS).contains(&self.max_peers);
        require(is_valid, "nat.turn.max_peers", "must be 1 to 512")?;
        require((1..=MAX_QUEUE).contains(&self.queue), "nat.turn.queue", "must be 1 to 4096")?;
        let problem = "must be at least nat.turn.upgrade.retry";
        require(upgrade.retry_max >= upgrade.retry, "nat.turn.upgrade.retry_max", problem)?;
        let is_valid = (1..=self.max_peers).contains(&upgrade.max_attempts);
        require(is_valid, "nat.turn.upgrade.max_attempts", "must be 1 to nat.turn.max_peers")?;
        let problem = "must be at least nat.turn.upgrade.max_attempts";
        require(upgrade.max_peers >= upgrade.max_attempts, "nat.turn.upgrade.max_peers", problem)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn turn_uris_are_parsed() {
        for (text, host, port, transport) in [
            ("turn:turn.example", "turn.example", 3478, TurnTransport::Udp),
            ("turn:turn.example:80?transport=tcp", "turn.example", 80, TurnTransport::Tcp),
            ("turn:9.8.7.6:1?transport=udp", "9.8.7.6", 1, TurnTransport::Udp),
            ("turn:[2606::1]", "[2606::1]", 3478, TurnTransport::Udp),
            ("turn:[2606::1]:5349?transport=tcp", "[2606::1]", 5349, TurnTransport::Tcp),
        ] {
            let expected = TurnServer { host: host.to_owned(), port, transport };
            assert_eq!(text.parse(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn invalid_turn_uris_are_distinguished() {
        let read = |text: &str| text.parse::<TurnServer>().unwrap_err();
        assert!(matches!(read("turns:a.org"), TurnServerError::Scheme(_)));
        assert!(matches!(read("a.org:3478"), TurnServerError::Scheme(_)));
        assert!(matches!(read("turn:"), TurnServerError::Host(_)));
        assert!(matches!(read("turn:[::x]:1"), TurnServerError::Host(_)));
        assert!(matches!(read("turn:a b:1"), TurnServerError::Host(_)));
        assert!(matches!(read("turn:user@a.org:1"), TurnServerError::Host(_)));
        assert!(matches!(read("turn:a.org:0"), TurnServerError::Port(_)));
        assert!(matches!(read("turn:a.org:70000"), TurnServerError::Port(_)));
        assert!(matches!(read("turn:a.org?transport=sctp"), TurnServerError::Transport(_)));
    }

    #[test]
    fn default_is_valid_and_round_trips_as_toml() {
        let mut config = TurnConfig::default();
        config.validate().unwrap();
        config.servers = vec!["turn:turn.example:3478?transport=tcp".parse().unwrap()];
        config.credentials = Some("turn.secret".into());
        let text = toml::to_string(&config).unwrap();
        assert!(text.contains("\"turn:turn.example:3478?transport=tcp\""), "{text}");
        assert_eq!(toml::from_str::<TurnConfig>(&text).unwrap(), config);
        let wrong = toml::from_str::<TurnConfig>("servers = [\"stun:a.org\"]").unwrap_err();
        assert!(wrong.to_string().contains("turn:"), "{wrong}");
    }

    #[test]
    fn validation_names_the_invalid_setting() {
        let problem = |change: fn(&mut TurnConfig)| {
            let mut config = TurnConfig::default();
            change(&mut config);
            config.validate().unwrap_err().to_string()
        };
        for (change, setting) in [
            (
                (|c| c.lifetime = Duration::from_secs(59)) as fn(&mut TurnConfig),
                "nat.turn.lifetime",
            ),
            (|c| c.retransmit = vec![], "nat.turn.retransmit"),
            (|c| c.queue = 0, "nat.turn.queue"),
            (|c| c.upgrade.max_attempts = 65, "nat.turn.upgrade.max_attempts"),
            (|c| c.retry_max = Duration::from_secs(1), "nat.turn.retry_max"),
        ] {
            let text = problem(change);
            assert!(text.contains(setting), "{text}");
        }
    }

    proptest! {
        #[test]
        fn parsed_turn_uri_round_trips(text in ".{0,40}") {
            for text in [text.clone(), format!("turn:{text}")] {
                if let Ok(server) = text.parse::<TurnServer>() {
                    prop_assert_eq!(server.to_string().parse(), Ok(server));
                }
            }
        }
    }
}
