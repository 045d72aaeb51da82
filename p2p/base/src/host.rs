//! What this machine offers.

use std::{
    env, fs,
    hash::{BuildHasher as _, RandomState},
    io::{self, Seek as _, Write as _},
    net::{Ipv4Addr, Ipv6Addr, TcpListener, UdpSocket},
};

/// The lowest port that needs no privilege, and the lowest that most routers map.
pub const MIN_UNPRIVILEGED_PORT: u16 = 1024;

/// Whether sockets for IPv6 can be opened on this machine. It does not tell whether the machine has
/// an IPv6 address other than loopback.
pub fn has_ipv6() -> bool {
    UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).is_ok()
}

/// `user NAME`, or `user NUMBER` if this machine's list of users does not have it.
pub fn user_name(id: u32) -> String {
    let list = fs::read_to_string("/etc/passwd").unwrap_or_default();
    let id = id.to_string();
    let name = list.lines().find_map(|line| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        (fields.nth(1)? == id).then_some(name)
    });
    format!("user {}", name.unwrap_or(&id))
}

/// For tests: a port of loopback that is free for UDP and TCP, and that no other test gets.
///
/// It is below the system's ephemeral ports, which could be assigned to another process before the
/// caller binds it. All tests take the ports in turn, also `scripts/ports.py`.
pub fn free_port() -> u16 {
    loop {
        // Chance is the next best if the counter belongs to another user.
        let turn = next_turn().unwrap_or_else(|_| RandomState::new().hash_one(()));
        let port = 10_000 + u16::try_from(turn % 20_000).unwrap_or_default();
        let address = (Ipv4Addr::LOCALHOST, port);
        if TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok() {
            return port;
        }
    }
}

/// Advances a counter that all processes share: the length of a file, since appending is atomic.
fn next_turn() -> io::Result<u64> {
    let path = env::temp_dir().join("nsn-test-ports");
    let mut file = fs::OpenOptions::new().create(true).append(true).open(path)?;
    file.write_all(b".")?;
    file.stream_position()
}
