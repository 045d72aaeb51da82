//! The protocol by which two peers agree on a relayed address: `/nsn/<chain>/turn/1`.
//!
//! Each stream carries one request and one response. The request contains the sender's reflexive
//! addresses, and its relayed address if it has one. The response contains the same of the other
//! peer, or a reason for refusing. The responding peer creates permissions for the requesting
//! peer's addresses before it responds. A message ends when its side of the stream is closed, and
//! is read only up to a maximum length.

// In the derived code for enums, codec casts the discriminant.
#![allow(clippy::cast_possible_truncation)]

use crate::AddressPolicy;
use codec::{Decode, Encode};
use nsn_base::scale_codec::{Message, ScaleCodec};
use std::net::{IpAddr, SocketAddr};

/// Maximum number of reflexive addresses in a message.
pub(super) const MAX_ADDRESSES: usize = 8;

/// Maximum length of a message in bytes: nine addresses of 19 bytes, and some numbers.
const MAX_MESSAGE: u64 = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
enum Ip {
    #[codec(index = 4)]
    V4([u8; 4]),
    #[codec(index = 6)]
    V6([u8; 16]),
}

/// An address and port on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Address {
    ip: Ip,
    port: u16,
}

impl From<SocketAddr> for Address {
    fn from(addr: SocketAddr) -> Self {
        let ip = match addr.ip() {
            IpAddr::V4(ip) => Ip::V4(ip.octets()),
            IpAddr::V6(ip) => Ip::V6(ip.octets()),
        };
        Self { ip, port: addr.port() }
    }
}

impl From<Address> for SocketAddr {
    fn from(address: Address) -> Self {
        let ip = match address.ip {
            Ip::V4(ip) => ip.into(),
            Ip::V6(ip) => ip.into(),
        };
        Self::new(ip, address.port)
    }
}

/// Addresses at which a peer may be reachable, by its own statement.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct PeerCandidates {
    /// Its reflexive addresses, at most [`MAX_ADDRESSES`]. Their ports may differ for a new
    /// destination, depending on the NAT.
    reflexive: Vec<Address>,
    /// Its relayed address at a TURN server.
    relayed: Option<Address>,
}

impl PeerCandidates {
    /// The candidates with these addresses. Uses the first eight reflexive ones.
    pub fn new(
        reflexive: impl IntoIterator<Item = SocketAddr>,
        relayed: Option<SocketAddr>,
    ) -> Self {
        let reflexive = reflexive.into_iter().take(MAX_ADDRESSES).map(Address::from).collect();
        Self { reflexive, relayed: relayed.map(Address::from) }
    }

    /// Its relayed address, if the policy allows to dial it.
    pub fn relayed(&self, policy: AddressPolicy) -> Option<SocketAddr> {
        let relayed = SocketAddr::from(self.relayed?);
        (relayed.port() != 0 && policy.allows_ip(relayed.ip())).then_some(relayed)
    }

    /// IP addresses from which the peer may send: reflexive and relayed, without duplicates and
    /// without addresses that the policy does not allow.
    pub fn sender_ips(&self, policy: AddressPolicy) -> Vec<IpAddr> {
        let all = self.reflexive.iter().take(MAX_ADDRESSES).chain(&self.relayed);
        let mut ips: Vec<IpAddr> = all.map(|address| SocketAddr::from(*address).ip()).collect();
        ips.retain(|ip| policy.allows_ip(*ip));
        ips.sort_unstable();
        ips.dedup();
        ips
    }
}

/// A request to agree on a relayed address.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Request {
    version: u8,
    /// Candidates of the requesting peer.
    pub candidates: PeerCandidates,
}

impl Request {
    const VERSION: u8 = 1;

    /// A request with these candidates.
    pub fn new(candidates: PeerCandidates) -> Self {
        Self { version: Self::VERSION, candidates }
    }
}

/// Why a peer refuses. The codes are stable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum RendezvousRefusal {
    /// Neither peer has a relayed address that the other can reach.
    #[codec(index = 0)]
    NoRelay,
    /// Too many requests or attempts.
    #[codec(index = 1)]
    Busy,
    /// The peer has sent a request itself, or is already connected.
    #[codec(index = 2)]
    Underway,
    /// The TURN server created no permission for any of the addresses.
    #[codec(index = 3)]
    NotPermitted,
}

/// The response to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Response {
    /// The peer agrees, and has these candidates.
    #[codec(index = 0)]
    Accepted(PeerCandidates),
    /// The peer refuses.
    #[codec(index = 1)]
    Refused(RendezvousRefusal),
}

/// Encodes and decodes both messages.
pub type Codec = ScaleCodec<Request, Response>;

impl Message for Request {
    const MAX_LEN: u64 = MAX_MESSAGE;

    fn is_supported(&self) -> bool {
        self.version == Self::VERSION
    }
}

impl Message for Response {
    const MAX_LEN: u64 = MAX_MESSAGE;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::at;
    use codec::DecodeAll;
    use futures::{executor::block_on, io::Cursor};
    use libp2p::{StreamProtocol, request_response::Codec as _};
    use proptest::prelude::*;

    const PROTOCOL: StreamProtocol = StreamProtocol::new("/test");

    #[test]
    fn longest_messages_round_trip() {
        let candidates = PeerCandidates::new([at("[2606::1]:9"); 20], Some(at("[2606::2]:3478")));
        assert_eq!(candidates.reflexive.len(), MAX_ADDRESSES);
        let mut wire = Cursor::new(Vec::new());
        let request = Request::new(candidates.clone());
        block_on(Codec::default().write_request(&PROTOCOL, &mut wire, request.clone())).unwrap();
        wire.set_position(0);
        assert_eq!(block_on(Codec::default().read_request(&PROTOCOL, &mut wire)).unwrap(), request);
        for response in
            [Response::Accepted(candidates), Response::Refused(RendezvousRefusal::NotPermitted)]
        {
            let mut wire = Cursor::new(Vec::new());
            block_on(Codec::default().write_response(&PROTOCOL, &mut wire, response.clone()))
                .unwrap();
            wire.set_position(0);
            assert_eq!(
                block_on(Codec::default().read_response(&PROTOCOL, &mut wire)).unwrap(),
                response
            );
        }
    }

    /// Checks that `message` has these bytes, given in hexadecimal digits.
    fn check<M: Encode + Decode + PartialEq + std::fmt::Debug>(message: M, bytes: &str) {
        let bytes = hex::decode(bytes.replace(' ', "")).unwrap();
        assert_eq!(message.encode(), bytes);
        assert_eq!(M::decode_all(&mut &bytes[..]), Ok(message));
    }

    /// As version 6e46441 writes them.
    #[test]
    fn released_messages_keep_their_bytes() {
        let reflexive = [at("8.8.8.8:258"), at("[2606::1]:9")];
        let candidates = PeerCandidates::new(reflexive, Some(at("9.9.9.9:3478")));
        let encoded = "08 04 08080808 0201 06 26060000000000000000000000000001 0900 \
                       01 04 09090909 960d";
        check(Request::new(candidates.clone()), &format!("01 {encoded}"));
        check(Response::Accepted(candidates), &format!("00 {encoded}"));
        check(Response::Refused(RendezvousRefusal::NoRelay), "01 00");
        check(Response::Refused(RendezvousRefusal::Busy), "01 01");
        check(Response::Refused(RendezvousRefusal::Underway), "01 02");
        check(Response::Refused(RendezvousRefusal::NotPermitted), "01 03");
    }

    #[test]
    fn oversized_message_is_not_read_completely() {
        let mut wire = Cursor::new(vec![1; 1 << 16]);
        assert!(block_on(Codec::default().read_request(&PROTOCOL, &mut wire)).is_err());
        assert_eq!(wire.position(), MAX_MESSAGE + 1);
    }

    #[test]
    fn disallowed_addresses_are_ignored() {
        let addrs = ["8.8.8.8:1", "192.168.0.1:1", "127.0.0.1:1", "8.8.8.8:2", "9.9.9.9:1"];
        let candidates = PeerCandidates::new(addrs.map(at), Some(at("10.0.0.1:3478")));
        let ips = |policy| candidates.sender_ips(policy).len();
        assert_eq!(ips(AddressPolicy::Global), 2, "8.8.8.8 and 9.9.9.9");
        assert_eq!(ips(AddressPolicy::Any), 5);
        assert_eq!(candidates.relayed(AddressPolicy::Global), None);
        assert_eq!(candidates.relayed(AddressPolicy::Any), Some(at("10.0.0.1:3478")));
        assert_eq!(
            PeerCandidates::new([], Some(at("8.8.8.8:0"))).relayed(AddressPolicy::Any),
            None
        );
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..400)) {
            if let Ok(read) = block_on(Codec::default().read_request(&PROTOCOL, &mut Cursor::new(bytes.clone()))) {
                prop_assert!(read.candidates.sender_ips(AddressPolicy::Any).len() <= MAX_ADDRESSES + 1);
            }
            let _ = block_on(Codec::default().read_response(&PROTOCOL, &mut Cursor::new(bytes)));
        }

        #[test]
        fn addresses_round_trip(ip: [u8; 16], v4: bool, port: u16) {
            let ip = if v4 { [ip[0], ip[1], ip[2], ip[3]].into() } else { ip.into() };
            let at = SocketAddr::new(ip, port);
            let bytes = Address::from(at).encode();
            let read = Address::decode_all(&mut bytes.as_slice()).unwrap();
            prop_assert_eq!(SocketAddr::from(read), at);
        }
    }
}
