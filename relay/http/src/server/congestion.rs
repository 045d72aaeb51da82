//! Selects the congestion control BBR for viewers' connections, and reports if the system refuses it.
//!
//! CUBIC carries less than 2 Mbit/s at 100 ms and 1 % loss. A route can lock its congestion control, so
//! only an accepted socket shows what a viewer gets.

use crate::client::forwarded::TrustedProxies;
use nsn_base::{Problems, sync::lock};
use std::{
    io::ErrorKind,
    net::IpAddr,
    sync::Mutex,
    time::{Duration, Instant},
};
use tokio::net::TcpStream;

const PROBLEM: &str = "bbr_missing";

/// Time after the last refusal from which on a connection with BBR ends the problem. If only some routes
/// refuse it, each connection would otherwise be logged.
const HOLD_TIME: Duration = Duration::from_secs(60);

/// The congestion control that a socket has kept, and why.
#[derive(Debug)]
#[cfg_attr(not(target_os = "linux"), allow(dead_code))]
struct Fallback {
    algorithm: String,
    cause: ErrorKind,
}

impl Fallback {
    fn message(&self) -> String {
        format!(
            "HTTP viewers get the congestion control {} instead of BBR, which can leave them a tenth of the rate on a lossy line",
            self.algorithm
        )
    }

    fn cure(&self) -> &'static str {
        match self.cause {
            // Linux has one error for both causes.
            ErrorKind::PermissionDenied => {
                "add bbr to the sysctl net.ipv4.tcp_allowed_congestion_control on the host, and remove any `congctl lock` that `ip route` or `ip -6 route` shows"
            }
            _ => {
                "run `sudo modprobe tcp_bbr` on the host, and add tcp_bbr to a file in /etc/modules-load.d"
            }
        }
    }
}

/// Selects BBR for the connections of all listeners.
pub(crate) struct BbrSelector {
    problems: Problems,
    refused_at: Mutex<Option<Instant>>,
}

impl BbrSelector {
    pub(crate) fn new(problems: Problems) -> Self {
        Self { problems, refused_at: Mutex::default() }
    }

    /// Selects BBR for a connection from `peer`, except on loopback, where pacing only costs CPU time.
    pub(super) fn apply(&self, stream: &TcpStream, peer: IpAddr, proxies: &TrustedProxies) {
        if peer.to_canonical().is_loopback() {
            return;
        }

        let fallback = select(stream, "bbr");
        if stream.local_addr().is_ok_and(|local| is_remote_viewer(peer, local.ip(), proxies)) {
            self.record(fallback, Instant::now());
        }
    }

    fn record(&self, fallback: Option<Fallback>, now: Instant) {
        let mut refused_at = lock(&self.refused_at);
        if let Some(fallback) = fallback {
            *refused_at = Some(now);
            self.problems.report(PROBLEM, fallback.message(), fallback.cure());
        } else if refused_at.is_none_or(|at| now >= at + HOLD_TIME) {
            self.problems.clear(PROBLEM);
        }
    }
}

/// Whether a connection crosses a viewer's line, unlike one from this machine or from a reverse proxy.
fn is_remote_viewer(peer: IpAddr, local: IpAddr, proxies: &TrustedProxies) -> bool {
    peer != local && !proxies.contains(peer)
}

/// Sets the congestion control of a socket. Returns what it has instead, if that fails.
#[cfg(target_os = "linux")]
fn select(stream: &TcpStream, wanted: &str) -> Option<Fallback> {
    let socket = socket2::SockRef::from(stream);
    let cause = socket.set_tcp_congestion(wanted.as_bytes()).err()?.kind();

    // A locked route also refuses the algorithm that it has. Some kernels append a version to the name.
    let name = socket.tcp_congestion().ok()?;
    let algorithm = String::from_utf8_lossy(&name).trim_end_matches('\0').to_owned();
    (!algorithm.starts_with(wanted)).then_some(Fallback { algorithm, cause })
}

/// Always `None`, since the operator of another system has no such choice.
#[cfg(not(target_os = "linux"))]
fn select(_: &TcpStream, _: &str) -> Option<Fallback> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn missing_algorithm_names_the_fallback_and_the_module() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        assert!(select(&stream, "reno").is_none(), "every kernel has Reno");

        let fallback = select(&stream, "missing").unwrap();
        assert_eq!(fallback.algorithm, "reno");
        assert!(fallback.cure().contains("modprobe tcp_bbr"));
    }

    #[test]
    fn problem_ends_a_minute_after_the_last_refusal() {
        let problems = Problems::default();
        let selector = BbrSelector::new(problems.clone());
        let now = Instant::now();
        let locked = Fallback { algorithm: "cubic".into(), cause: ErrorKind::PermissionDenied };

        selector.record(Some(locked), now);
        selector.record(None, now + HOLD_TIME / 2);
        assert!(problems.list()[0].cure.contains("tcp_allowed_congestion_control"));

        selector.record(None, now + HOLD_TIME);
        assert_eq!(problems.list(), []);
    }

    #[test]
    fn proxies_and_this_machine_are_no_viewers() {
        let proxies = TrustedProxies::try_from(vec!["172.17.0.0/16".to_owned()]).unwrap();
        let local = IpAddr::from([192, 0, 2, 1]);
        let is_viewer = |peer: &str| is_remote_viewer(peer.parse().unwrap(), local, &proxies);

        assert!(is_viewer("192.0.2.2"));
        for peer in ["192.0.2.1", "127.0.0.1", "172.17.0.2", "::ffff:172.17.0.2"] {
            assert!(!is_viewer(peer), "{peer}");
        }
    }
}
