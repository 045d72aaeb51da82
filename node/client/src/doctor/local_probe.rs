//! Examines this machine and its network when no node answers.

use std::{
    fs,
    io::{self, ErrorKind},
    net::{Ipv6Addr, SocketAddr},
    os::unix::fs::MetadataExt,
    path::Path,
};

use libp2p::Multiaddr;
use nsn_p2p::nat::{Config as Nat, Strategy, TurnConfig, TurnEnabled};
use socket2::{Domain, Socket, Type};

use super::{
    Settings,
    checks::{
        local::{LocalReport, Port, PortState},
        socket,
        turn::{File, FileState, TurnSettings},
    },
};

/// Mode bit that lets every user of the machine read a file.
const READABLE_BY_OTHERS: u32 = 0o004;

/// Binds the ports that a node with these settings would bind, and queries the STUN servers and the
/// router. Takes up to 10 s with the default settings. Leaves no port bound and no port mapping.
pub(super) async fn probe_machine(settings: &Settings) -> LocalReport {
    let mut local = LocalReport::default();
    if let Some(overlay) = &settings.overlay {
        local.listen_addrs = overlay.listen.iter().map(Multiaddr::to_string).collect();
        // The overlay skips `[::]` on a machine without IPv6.
        let has_ipv6 = nsn_base::host::has_ipv6();
        let listen = overlay.listen.iter().filter_map(socket);
        for (udp, addr) in listen.filter(|(_, a)| has_ipv6 || a.ip() != Ipv6Addr::UNSPECIFIED) {
            local.ports.push(port(udp, addr, true, "--overlay-listen-addr"));
        }
    }
    if let Some(addr) = settings.shard_addr {
        local.ports.push(port(true, addr, false, "--shard-listen-addr"));
        local.shard_port = Some(format!("UDP {}", addr.port()));
    }
    if let Some(overlay) = &settings.overlay {
        let probe = nsn_p2p::nat::probe(&overlay.nat, overlay.address_policy).await;
        // The probe returns the fields of `p2p_v1_natStatus`, so the JSON round trip cannot fail.
        local.nat = probe
            .ok()
            .and_then(|probe| serde_json::to_value(probe).ok())
            .and_then(|probe| serde_json::from_value(probe).ok())
            .unwrap_or_default();
        local.turn = turn(&overlay.nat).await;
    }
    local
}

/// The TURN settings; `None` if a node with these settings uses no TURN server.
async fn turn(nat: &Nat) -> Option<TurnSettings> {
    let TurnConfig { enabled, servers, credentials, .. } = &nat.turn;
    let is_enabled =
        *enabled != TurnEnabled::Never && nat.strategies.order.contains(&Strategy::Turn);
    if !is_enabled || servers.is_empty() {
        return None;
    }
    let file = match credentials {
        Some(path) => {
            let state = match nat.turn.check_credentials().await {
                Ok(()) if is_world_readable(path) => FileState::Open,
                Ok(()) => FileState::Good,
                Err(error) => FileState::Bad(error.to_string()),
            };
            Some(File { path: path.display().to_string(), state })
        }
        None => None,
    };
    Some(TurnSettings { servers: servers.iter().map(ToString::to_string).collect(), file })
}

/// Whether a file is readable by every user of this machine.
fn is_world_readable(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|meta| meta.mode() & READABLE_BY_OTHERS != 0)
}

/// Examines a port. With `only_v6`, an IPv6 address leaves the port free for IPv4: the overlay has a
/// socket for each family, and the shard service one for both.
fn port(udp: bool, addr: SocketAddr, only_v6: bool, flag: &'static str) -> Port {
    let name = format!("{} {addr}", if udp { "UDP" } else { "TCP" });
    let state = match bind(udp, addr, only_v6) {
        Ok(()) => PortState::Free,
        Err(error) if error.kind() == ErrorKind::AddrInUse => PortState::Held,
        Err(error) => PortState::Denied(error.to_string()),
    };
    Port { name, flag, state }
}

/// Binds a port and releases it again.
fn bind(udp: bool, addr: SocketAddr, only_v6: bool) -> io::Result<()> {
    let kind = if udp { Type::DGRAM } else { Type::STREAM };
    let socket = Socket::new(Domain::for_address(addr), kind, None)?;
    if addr.is_ipv6() {
        socket.set_only_v6(only_v6)?;
    }
    if !udp {
        // Connections that were closed recently do not hold the port.
        socket.set_reuse_address(true)?;
    }
    socket.bind(&addr.into())?;
    if udp { Ok(()) } else { socket.listen(1) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{
        net::{TcpListener, UdpSocket},
        os::unix::fs::PermissionsExt,
    };

    #[test]
    fn port_is_free_held_or_denied() {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let addr = socket.local_addr().unwrap();
        assert_eq!(port(true, addr, false, "").state, PortState::Held);
        if nsn_base::host::has_ipv6() {
            let both = SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), addr.port());
            assert_eq!(port(true, both, false, "").state, PortState::Held);
            assert_eq!(port(true, both, true, "").state, PortState::Free, "IPv4 has the port");
        }
        drop(socket);
        assert_eq!(port(true, addr, false, "").state, PortState::Free);
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = port(false, listener.local_addr().unwrap(), false, "--flag");
        assert_eq!((socket.state, socket.flag), (PortState::Held, "--flag"));
        // No machine has an address of TEST-NET-1.
        let elsewhere = port(true, "192.0.2.1:9000".parse().unwrap(), false, "");
        assert!(matches!(elsewhere.state, PortState::Denied(_)), "{elsewhere:?}");
    }

    #[tokio::test]
    async fn turn_credentials_file_is_good_open_or_bad() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("secret");
        let mut nat = Nat::default();
        nat.turn.credentials = Some(path.clone());
        assert!(turn(&nat).await.is_none(), "no server is configured");
        nat.turn.servers = vec!["turn:turn.example".parse().unwrap()];
        let state = async |nat: &Nat| turn(nat).await.unwrap().file.map(|file| file.state);
        assert!(
            matches!(state(&nat).await, Some(FileState::Bad(why)) if why.contains("cannot read"))
        );
        fs::write(&path, "user alone").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        assert!(matches!(state(&nat).await, Some(FileState::Bad(why)) if why.contains("line 2")));
        fs::write(&path, "user\npass\n").unwrap();
        assert_eq!(state(&nat).await, Some(FileState::Good));
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        assert_eq!(state(&nat).await, Some(FileState::Open));
        nat.turn.credentials = None;
        assert_eq!(state(&nat).await, None);
        assert_eq!(turn(&nat).await.unwrap().servers, ["turn:turn.example:3478?transport=udp"]);
        nat.strategies.order.retain(|strategy| *strategy != Strategy::Turn);
        assert!(turn(&nat).await.is_none(), "TURN is not among the strategies");
        nat = Nat::default();
        nat.turn.servers = vec!["turn:turn.example".parse().unwrap()];
        nat.turn.enabled = TurnEnabled::Never;
        assert!(turn(&nat).await.is_none(), "TURN is disabled");
    }
}
