//! The listen addresses for films on this machine.

use std::net::{Ipv4Addr, Ipv6Addr};

use nsn_base::Problems;
use nsn_http::{DEFAULT_LISTEN, Status};
use tokio::sync::watch;

use crate::config::Settings;

/// Reports a problem while HTTP has left its default port, to which a reverse proxy would still send its
/// viewers. It is no error, so that a second node on a machine serves films too.
pub(crate) async fn watch_http_port(mut status: watch::Receiver<Status>, problems: Problems) {
    const KIND: &str = "http_port";
    loop {
        match status.borrow_and_update().http {
            Some(DEFAULT_LISTEN) => problems.clear(KIND),
            Some(addr) => problems.report(
                KIND,
                format!("another program has {DEFAULT_LISTEN} and gets what a reverse proxy sends there; the films are at {addr}"),
                "free the port or choose one by --http-listen-addr, and restart the node",
            ),
            None => {}
        }
        if status.changed().await.is_err() {
            return;
        }
    }
}

/// Replaces `[::]`, which stands for both families, in the addresses for films. For a host without IPv6.
pub(crate) fn use_ipv4(settings: &mut Settings) {
    let Settings { shards, http, .. } = settings;
    let web = http.listen_addr.iter_mut().chain(&mut http.https_listen_addr);
    for addr in web.chain([&mut shards.server.listen_addr]) {
        if addr.ip() == Ipv6Addr::UNSPECIFIED {
            addr.set_ip(Ipv4Addr::UNSPECIFIED.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;

    #[tokio::test]
    async fn moved_http_port_is_a_problem() {
        let problems = Problems::default();
        for (port, expected) in [(40_000, 1), (DEFAULT_LISTEN.port(), 0)] {
            let http = Some(SocketAddr::new(DEFAULT_LISTEN.ip(), port));
            let (_, status) = watch::channel(Status { http, ..Status::default() });
            watch_http_port(status, problems.clone()).await;
            assert_eq!(problems.list().len(), expected, "{port}");
        }
    }

    #[test]
    fn only_unspecified_addresses_become_ipv4() {
        let addr = |text: &str| text.parse::<SocketAddr>().unwrap();
        let mut settings = Settings::default();
        settings.shards.server.listen_addr = addr("[::]:9003");
        settings.http.listen_addr = Some(addr("[::1]:80"));
        settings.http.https_listen_addr = Some(addr("[::]:443"));
        use_ipv4(&mut settings);
        assert_eq!(settings.shards.server.listen_addr, addr("0.0.0.0:9003"));
        assert_eq!(settings.http.listen_addr, Some(addr("[::1]:80")));
        assert_eq!(settings.http.https_listen_addr, Some(addr("0.0.0.0:443")));
    }
}
