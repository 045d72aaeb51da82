//! Steers packets to the sockets of a server by connection id.
//!
//! Linux distributes packets among sockets with one address by the addresses of the packet. A
//! client whose address changes would reach a socket that does not know its connection. So each
//! endpoint issues only ids that belong to its socket, and a program in the kernel selects the
//! socket by the id.
//!
//! Packets with a long header belong to handshakes, and are still distributed by address: a client
//! keeps its address until the handshake is complete, and it chooses the first id itself.

use super::reuseport::Instruction;
use nsn_base::reset_secrets::SignedIds;
use quinn::{ConnectionId, ConnectionIdGenerator};
use quinn_proto::InvalidCid;
use std::time::Duration;

/// Assigns connection ids to the sockets of a server.
#[derive(Clone, Copy)]
pub(super) struct Steering {
    sockets: u32,
    /// Odd and secret: the ids of one connection belong to one socket, and observers must not be
    /// able to relate them by that (RFC 9000, 5.1).
    factors: [u32; 2],
}

impl Steering {
    /// Creates an assignment to `sockets` sockets, at least one.
    pub(super) fn new(sockets: usize) -> Self {
        let sockets = u32::try_from(sockets).unwrap_or(u32::MAX).max(1);
        Self { sockets, factors: [rand::random::<u32>() | 1, rand::random::<u32>() | 1] }
    }

    /// Index of the socket that receives the packets with this id. Each socket has the same share
    /// of all ids.
    fn socket_of(self, id: &[u8]) -> u32 {
        let [first, second] = self.factors;
        let word = id.first_chunk::<4>().map_or(0, |bytes| u32::from_be_bytes(*bytes));
        let word = word.wrapping_mul(first);
        let word = (word ^ (word >> 16)).wrapping_mul(second);
        (word >> 16) % self.sockets
    }

    /// The program for [`attach`](super::reuseport::attach), which computes the same from a packet.
    pub(super) fn program(self) -> [Instruction; 12] {
        const LOAD_BYTE: u16 = 0x30;
        const LOAD_WORD: u16 = 0x20;
        const JUMP_IF_ANY_BIT: u16 = 0x45;
        const MULTIPLY: u16 = 0x24;
        const SHIFT_RIGHT: u16 = 0x74;
        const MODULO: u16 = 0x94;
        const COPY_TO_X: u16 = 0x07;
        const XOR_WITH_X: u16 = 0xac;
        const RETURN_RESULT: u16 = 0x16;
        const RETURN: u16 = 0x06;

        let [first, second] = self.factors;
        [
            (LOAD_BYTE, 0, 0, 0),
            // A long header: jumps to the last instruction.
            (JUMP_IF_ANY_BIT, 9, 0, 0x80),
            // The id follows the first byte of a short header.
            (LOAD_WORD, 0, 0, 1),
            (MULTIPLY, 0, 0, first),
            (COPY_TO_X, 0, 0, 0),
            (SHIFT_RIGHT, 0, 0, 16),
            (XOR_WITH_X, 0, 0, 0),
            (MULTIPLY, 0, 0, second),
            (SHIFT_RIGHT, 0, 0, 16),
            (MODULO, 0, 0, self.sockets),
            (RETURN_RESULT, 0, 0, 0),
            // No socket has this index, so the system distributes the packet by address.
            (RETURN, 0, 0, u32::MAX),
        ]
    }
}

/// Generates the connection ids of the endpoint on one socket.
pub(super) struct SocketIds {
    signed: SignedIds,
    steering: Steering,
    socket: u32,
}

impl SocketIds {
    /// With the same `signed` ids, a restarted server recognises those of the killed process.
    /// `socket` is the index of the socket.
    pub(super) fn new(signed: SignedIds, steering: Steering, socket: u32) -> Self {
        Self { signed, steering, socket }
    }
}

impl ConnectionIdGenerator for SocketIds {
    fn generate_cid(&mut self) -> ConnectionId {
        loop {
            let id = self.signed.generate_cid();
            if self.steering.socket_of(&id) == self.socket {
                return id;
            }
        }
    }

    /// An endpoint resets unknown connections whose ids are valid. Ids of other sockets are not,
    /// since packets with them may arrive here: the system joins successive packets of one address,
    /// and steers them by the first.
    fn validate(&self, id: &ConnectionId) -> Result<(), InvalidCid> {
        self.signed.validate(id)?;
        if self.steering.socket_of(id) == self.socket { Ok(()) } else { Err(InvalidCid) }
    }

    fn cid_len(&self) -> usize {
        self.signed.cid_len()
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        self.signed.cid_lifetime()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::socket::sockets;
    use std::{
        net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket},
        thread,
        time::Instant,
    };

    fn signed(key: u8) -> SignedIds {
        let key = libp2p::identity::Keypair::ed25519_from_bytes([key; 32]).unwrap();
        nsn_base::ResetSecrets::derive(&key, "test").ids()
    }

    /// Sends a packet to the sockets, and returns the index of the one that receives it.
    fn receiver(sockets: &[UdpSocket], client: &UdpSocket, packet: &[u8]) -> usize {
        let port = sockets[0].local_addr().unwrap().port();
        client.send_to(packet, (Ipv4Addr::LOCALHOST, port)).unwrap();
        let sent_at = Instant::now();
        while sent_at.elapsed() < Duration::from_secs(10) {
            let mut received = [0; 64];
            let index = sockets.iter().position(|socket| socket.recv(&mut received).is_ok());
            if let Some(index) = index {
                return index;
            }
            thread::yield_now();
        }
        panic!("no socket has received the packet");
    }

    #[test]
    fn packet_reaches_the_socket_of_its_id() {
        for ip in [IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::UNSPECIFIED.into()] {
            // Hosts without IPv6 have no such socket.
            let Ok((sockets, steering)) = sockets((ip, 0).into(), 64 * 1024, 5) else { continue };
            assert_eq!(sockets.len(), 5, "the system does not steer packets");
            for socket in &sockets {
                socket.set_nonblocking(true).unwrap();
            }
            let client = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
            for (index, socket) in (0..5).enumerate() {
                let mut ids = SocketIds::new(signed(1), steering, socket);
                for _ in 0..20 {
                    let packet: [&[u8]; 3] = [&[0x40], &ids.generate_cid(), &[0; 20]];
                    assert_eq!(receiver(&sockets, &client, &packet.concat()), index);
                }
            }
            // Packets of a handshake stay together, whatever their ids.
            let handshake = |id: u8| {
                let mut packet = [id; 20];
                packet[0] = 0xc0;
                packet
            };
            let first = receiver(&sockets, &client, &handshake(0));
            for id in 1..20 {
                assert_eq!(receiver(&sockets, &client, &handshake(id)), first);
            }
        }
    }

    #[test]
    fn id_is_valid_for_one_socket() {
        let (killed, restarted) = (Steering::new(2), Steering::new(64));
        for _ in 0..100 {
            let id = SocketIds::new(signed(1), killed, 1).generate_cid();
            assert!(SocketIds::new(signed(1), killed, 1).validate(&id).is_ok());
            assert!(SocketIds::new(signed(1), killed, 0).validate(&id).is_err());
            assert!(SocketIds::new(signed(2), killed, 1).validate(&id).is_err(), "another key");
            let validates =
                |socket: &u32| SocketIds::new(signed(1), restarted, *socket).validate(&id).is_ok();
            assert_eq!((0..64).filter(validates).count(), 1);
        }
    }
}
