//! Encoding and decoding of the Kademlia messages that the client uses.
//!
//! The protobuf is that of libp2p's Kademlia specification, with the field numbers of kad. Unused
//! fields are omitted when writing and skipped when reading. Each message is preceded by its length
//! as a varint.

use super::super::{
    Key,
    routing::MAX_ADDRESSES,
    rpc::{Contact, DropReason, KadQuery, KadResponse, RequestFailure},
};
use crate::{AddressPolicy, Multiaddr, PeerId, address::strip_peer_id, identity::key_of};
use futures::{AsyncRead, AsyncReadExt};
use libp2p::multiaddr::Protocol;
use prost::Message as _;
use std::io;

/// Maximum length of a message, as in kad.
///
/// In the worst case one decodes to 8,192 empty peers of 56 bytes, 460 KB, until the connection's
/// task has processed it. At most 40 peers with 16 KiB of addresses are passed on.
pub(super) const MAX_MESSAGE: usize = 16 * 1024;

/// Maximum peers accepted from each list of a response: the most that kad returns.
const MAX_PEERS_PER_LIST: usize = 20;

/// Message types of the specification.
mod kind {
    pub(super) const GET_VALUE: i32 = 1;
    pub(super) const ADD_PROVIDER: i32 = 2;
    pub(super) const GET_PROVIDERS: i32 = 3;
    pub(super) const FIND_NODE: i32 = 4;
}

#[derive(Clone, PartialEq, prost::Message)]
struct Message {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(bytes = "vec", tag = "2")]
    key: Vec<u8>,
    #[prost(message, optional, tag = "3")]
    record: Option<Record>,
    #[prost(message, repeated, tag = "8")]
    closer: Vec<Peer>,
    #[prost(message, repeated, tag = "9")]
    providers: Vec<Peer>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Record {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Peer {
    #[prost(bytes = "vec", tag = "1")]
    id: Vec<u8>,
    #[prost(bytes = "vec", repeated, tag = "2")]
    addresses: Vec<Vec<u8>>,
}

/// Encodes a query, with its length.
pub(super) fn encode_query(query: &KadQuery) -> Vec<u8> {
    let (kind, key) = match query {
        KadQuery::FindNode(target) => (kind::FIND_NODE, target.clone()),
        KadQuery::GetProviders(key) => (kind::GET_PROVIDERS, key.as_bytes().to_vec()),
        KadQuery::HasProviderRecord(key, provider) => {
            (kind::GET_VALUE, key.presence_name(provider).to_vec())
        }
    };
    Message { kind, key, ..Message::default() }.encode_length_delimited_to_vec()
}

/// Appends an ADD_PROVIDER message for a key, with its length.
pub(super) fn encode_add_provider(
    key: &Key,
    provider: &PeerId,
    addresses: &[Multiaddr],
    out: &mut Vec<u8>,
) {
    let addresses = addresses.iter().map(Multiaddr::to_vec).collect();
    let message = Message {
        kind: kind::ADD_PROVIDER,
        key: key.as_bytes().to_vec(),
        providers: vec![Peer { id: provider.to_bytes(), addresses }],
        ..Message::default()
    };
    out.extend_from_slice(&message.encode_length_delimited_to_vec());
}

/// Reads one message of at most [`MAX_MESSAGE`] bytes.
pub(super) async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut length = 0_usize;
    let mut bits = 0;
    loop {
        let mut byte = [0_u8];
        stream.read_exact(&mut byte).await?;
        let [byte] = byte;
        length |= usize::from(byte & 0x7f) << bits;
        bits += 7;
        if byte & 0x80 == 0 {
            break;
        }
        // Three bytes suffice for the maximum length.
        if bits > 14 {
            return Err(io::ErrorKind::InvalidData.into());
        }
    }
    if length > MAX_MESSAGE {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut message = vec![0; length];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

/// Decodes the response to a query. Accepts only addresses that the policy allows and that name no
/// other peer; reports rejected parts to `dropped`.
pub(super) fn decode_response(
    query: &KadQuery,
    bytes: &[u8],
    policy: AddressPolicy,
    mut dropped: impl FnMut(DropReason, usize),
) -> Result<KadResponse, RequestFailure> {
    let message = Message::decode(bytes).map_err(|_| RequestFailure::Malformed)?;
    let (expected, held) = match query {
        KadQuery::FindNode(_) => (kind::FIND_NODE, false),
        KadQuery::GetProviders(_) => (kind::GET_PROVIDERS, false),
        KadQuery::HasProviderRecord(key, provider) => {
            let name = key.presence_name(provider);
            (kind::GET_VALUE, message.record.is_some_and(|record| record.key == name))
        }
    };
    if message.kind != expected {
        return Err(RequestFailure::Malformed);
    }
    let mut closer = decode_peers(&message.closer, policy, false, &mut dropped);
    closer.retain(|contact| {
        if contact.addresses.is_empty() {
            dropped(DropReason::NoAddress, 1);
        }
        !contact.addresses.is_empty()
    });
    let providers = match query {
        KadQuery::GetProviders(_) => decode_peers(&message.providers, policy, true, &mut dropped),
        KadQuery::FindNode(_) | KadQuery::HasProviderRecord(..) => Vec::new(),
    };
    Ok(KadResponse { closer, providers, held })
}

/// Decodes a list of peers. `relayed` accepts circuit addresses too: a provider may be behind a
/// NAT, but a Kademlia server is reachable directly.
fn decode_peers(
    peers: &[Peer],
    policy: AddressPolicy,
    relayed: bool,
    dropped: &mut impl FnMut(DropReason, usize),
) -> Vec<Contact> {
    if peers.len() > MAX_PEERS_PER_LIST {
        dropped(DropReason::TooMany, peers.len() - MAX_PEERS_PER_LIST);
    }
    let mut contacts = Vec::with_capacity(peers.len().min(MAX_PEERS_PER_LIST));
    for message in peers.iter().take(MAX_PEERS_PER_LIST) {
        let Ok(peer) = PeerId::from_bytes(&message.id) else {
            dropped(DropReason::NoPeer, 1);
            continue;
        };
        if key_of(&peer).is_none() {
            dropped(DropReason::KeyType, 1);
            continue;
        }
        let mut addresses = Vec::new();
        // An address that contains only the PeerId, see `Store::providers`.
        let peer_id_only = Multiaddr::empty().with(Protocol::P2p(peer)).to_vec();
        let reported = message.addresses.iter().filter(|bytes| **bytes != peer_id_only);
        for bytes in reported.take(MAX_ADDRESSES) {
            match address(&peer, bytes, policy, relayed) {
                Some(address) if !addresses.contains(&address) => addresses.push(address),
                Some(_) => {}
                None => dropped(DropReason::Address, 1),
            }
        }
        if message.addresses.len() > MAX_ADDRESSES {
            dropped(DropReason::Address, message.addresses.len() - MAX_ADDRESSES);
        }
        contacts.push(Contact { peer, addresses });
    }
    contacts
}

/// Decodes an address of this peer that the policy allows, without its `/p2p` part.
fn address(peer: &PeerId, bytes: &[u8], policy: AddressPolicy, relayed: bool) -> Option<Multiaddr> {
    let address = Multiaddr::try_from(bytes.to_vec()).ok()?;
    // Fails if the address names another peer.
    let address = address.with_p2p(*peer).ok()?;
    let address = strip_peer_id(&address);
    let allowed = policy.allows(&address) || (relayed && policy.allows_circuit(&address));
    allowed.then_some(address)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::peer;
    use futures::{executor::block_on, io::Cursor};
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    const ANY: AddressPolicy = AddressPolicy::Any;

    fn tcp(ip: [u8; 4], port: u16) -> Multiaddr {
        Multiaddr::from(std::net::Ipv4Addr::from(ip)).with(Protocol::Tcp(port))
    }

    fn peer_message(contact: &Contact) -> Peer {
        Peer {
            id: contact.peer.to_bytes(),
            addresses: contact.addresses.iter().map(Multiaddr::to_vec).collect(),
        }
    }

    /// The accepted parts of a message, and the number of rejected ones.
    fn decode_message(
        query: &KadQuery,
        message: &Message,
        policy: AddressPolicy,
    ) -> (Result<KadResponse, RequestFailure>, BTreeMap<DropReason, usize>) {
        let mut dropped = BTreeMap::new();
        let response = decode_response(query, &message.encode_to_vec(), policy, |reason, count| {
            *dropped.entry(reason).or_default() += count;
        });
        (response, dropped)
    }

    #[test]
    fn only_providers_may_have_circuit_addresses() {
        let circuit = tcp([8, 8, 8, 8], 1).with(Protocol::P2p(peer(9))).with(Protocol::P2pCircuit);
        let contact = Contact { peer: peer(1), addresses: vec![circuit.clone()] };
        let (key, peers) = (Key::test(1), vec![peer_message(&contact)]);
        let message = Message {
            kind: kind::GET_PROVIDERS,
            closer: peers.clone(),
            providers: peers,
            ..Message::default()
        };
        let query = KadQuery::GetProviders(key);
        let (response, dropped) = decode_message(&query, &message, AddressPolicy::Global);
        assert_eq!(
            response,
            Ok(KadResponse { providers: vec![contact], ..KadResponse::default() })
        );
        assert_eq!(dropped, BTreeMap::from([(DropReason::Address, 1), (DropReason::NoAddress, 1)]));
        // Its own PeerId at the end makes no difference; another one invalidates the address.
        for (target, count) in [(1, 1), (2, 0)] {
            let address = circuit.clone().with(Protocol::P2p(peer(target)));
            let peers = peer_message(&Contact { peer: peer(1), addresses: vec![address] });
            let message = Message { providers: vec![peers], ..message.clone() };
            let (response, _) = decode_message(&query, &message, AddressPolicy::Global);
            let providers = response.unwrap().providers;
            assert_eq!(providers.iter().flat_map(|provider| &provider.addresses).count(), count);
        }
    }

    #[test]
    fn encoding_matches_the_specification() {
        // Tags and lengths written out: field 1 is a varint, field 2 is bytes.
        assert_eq!(encode_query(&KadQuery::FindNode(vec![7, 8])), [6, 0x08, 4, 0x12, 2, 7, 8]);
        let key = Key::test(1);
        let providers = encode_query(&KadQuery::GetProviders(key));
        assert_eq!(providers[..5], [36, 0x08, 3, 0x12, 32]);
        assert_eq!(providers[5..], *key.as_bytes());
        let has_record = encode_query(&KadQuery::HasProviderRecord(key, [9; 32]));
        assert_eq!(has_record[..5], [68, 0x08, 1, 0x12, 64]);
        assert_eq!(has_record[5..], key.presence_name(&[9; 32]));

        let mut encoded = Vec::new();
        encode_add_provider(&key, &peer(1), &[tcp([8, 8, 8, 8], 1)], &mut encoded);
        assert_eq!(encoded[..5], [88, 0x08, 2, 0x12, 32]);
        // The provider is field 9; in it, the PeerId is field 1 and an address field 2.
        assert_eq!(encoded[37..41], [0x4a, 50, 0x0a, 38]);
        assert_eq!(encoded[41..79], peer(1).to_bytes());
        assert_eq!(encoded[79..], [0x12, 8, 4, 8, 8, 8, 8, 6, 0, 1]);
    }

    #[test]
    fn response_of_released_nodes_is_decoded() {
        // A closer peer (field 8) and a provider (field 9), both of them connected (field 3 in each).
        let part = |field, n| {
            let address = [0x12, 8, 4, 8, 8, 8, 8, 6, 0, 1, 0x18, 1];
            [&[field, 52, 0x0a, 38][..], &peer(n).to_bytes(), &address].concat()
        };
        let bytes = [&[0x08, 3][..], &part(0x42, 1), &part(0x4a, 2)].concat();
        let query = KadQuery::GetProviders(Key::test(1));
        let contacts = |n| vec![Contact { peer: peer(n), addresses: vec![tcp([8, 8, 8, 8], 1)] }];
        let expected = KadResponse { closer: contacts(1), providers: contacts(2), held: false };
        assert_eq!(decode_response(&query, &bytes, ANY, |_, _| {}), Ok(expected));
    }

    #[test]
    fn response_of_another_type_is_malformed() {
        let message = Message { kind: kind::FIND_NODE, ..Message::default() };
        let providers = KadQuery::GetProviders(Key::test(1));
        assert_eq!(decode_message(&providers, &message, ANY).0, Err(RequestFailure::Malformed));
        assert_eq!(
            decode_response(&providers, &[0xff; 9], ANY, |_, _| {}),
            Err(RequestFailure::Malformed),
            "invalid protobuf"
        );
    }

    #[test]
    fn presence_response_must_name_the_record() {
        let key = Key::test(1);
        let query = KadQuery::HasProviderRecord(key, [1; 32]);
        let has_record = |record: Option<Vec<u8>>| {
            let record = record.map(|key| Record { key });
            let message = Message { kind: kind::GET_VALUE, record, ..Message::default() };
            decode_message(&query, &message, ANY).0.unwrap().held
        };
        assert!(has_record(Some(key.presence_name(&[1; 32]).to_vec())));
        assert!(!has_record(Some(key.presence_name(&[2; 32]).to_vec())));
        assert!(!has_record(None));
    }

    #[test]
    fn invalid_parts_are_dropped_and_counted() {
        let rsa =
            PeerId::from_multihash(libp2p::multihash::Multihash::wrap(0x12, &[7; 32]).unwrap())
                .unwrap();
        let good = Contact { peer: peer(1), addresses: vec![tcp([8, 8, 8, 8], 1)] };
        let mut others = peer_message(&good);
        others.addresses = vec![
            tcp([8, 8, 8, 8], 2).with(Protocol::P2p(peer(9))).to_vec(),
            tcp([10, 0, 0, 1], 1).to_vec(),
            vec![0xff; 9],
        ];
        let mut many_addresses = peer_message(&good);
        many_addresses.addresses = (1..1000).map(|port| tcp([8, 8, 8, 8], port).to_vec()).collect();
        let message = Message {
            kind: kind::GET_PROVIDERS,
            closer: vec![
                peer_message(&good),
                others,
                Peer { id: vec![1, 2, 3], addresses: Vec::new() },
                Peer { id: rsa.to_bytes(), addresses: vec![tcp([8, 8, 8, 8], 1).to_vec()] },
            ],
            providers: (0..20)
                .map(|n| Peer { id: peer(n).to_bytes(), addresses: Vec::new() })
                .chain((0..300).map(|_| peer_message(&good)))
                .collect(),
            ..Message::default()
        };
        let query = KadQuery::GetProviders(Key::test(1));
        let (response, dropped) = decode_message(&query, &message, AddressPolicy::Global);
        let response = response.unwrap();
        assert_eq!(response.closer, [good]);
        assert_eq!(response.providers.len(), 20, "providers need no address");
        let reasons: Vec<_> = dropped.into_iter().collect();
        assert_eq!(
            reasons,
            [
                (DropReason::TooMany, 300),
                (DropReason::NoPeer, 1),
                (DropReason::KeyType, 1),
                (DropReason::Address, 3),
                (DropReason::NoAddress, 1),
            ]
        );
        let message =
            Message { kind: kind::FIND_NODE, closer: vec![many_addresses], ..Message::default() };
        let (response, dropped) = decode_message(&KadQuery::FindNode(Vec::new()), &message, ANY);
        assert_eq!(response.unwrap().closer[0].addresses.len(), MAX_ADDRESSES);
        assert_eq!(dropped[&DropReason::Address], 999 - MAX_ADDRESSES);
    }

    #[test]
    fn oversized_messages_are_rejected() {
        let length = |length: usize| {
            let mut bytes = Vec::new();
            prost::encoding::encode_varint(length.try_into().unwrap(), &mut bytes);
            bytes
        };
        let fits = [length(MAX_MESSAGE), vec![7; MAX_MESSAGE]].concat();
        assert_eq!(block_on(read(&mut Cursor::new(fits))).unwrap(), vec![7; MAX_MESSAGE]);
        for wrong in [length(MAX_MESSAGE + 1), vec![0x80; 10], vec![0xff, 0xff, 0xff, 0x7f]] {
            let mut wire = Cursor::new([wrong, vec![7; MAX_MESSAGE + 1]].concat());
            let error = block_on(read(&mut wire)).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::InvalidData);
            assert!(wire.position() <= 3, "nothing of it was read");
        }
        let short = [length(10), vec![7; 9]].concat();
        let error = block_on(read(&mut Cursor::new(short))).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
    }

    fn any_query() -> impl Strategy<Value = KadQuery> {
        prop_oneof![
            any::<[u8; 32]>().prop_map(|target| KadQuery::FindNode(target.to_vec())),
            any::<u32>().prop_map(|n| KadQuery::GetProviders(Key::test(n))),
            any::<u32>().prop_map(|n| KadQuery::HasProviderRecord(Key::test(n), [7; 32])),
        ]
    }

    fn contacts() -> impl Strategy<Value = Vec<Contact>> {
        let addresses = proptest::collection::btree_set((any::<[u8; 4]>(), 1..9999_u16), 1..5);
        let contact = (any::<u8>(), addresses).prop_map(|(n, addresses)| {
            let to_address = |(ip, port): ([u8; 4], u16)| tcp([8, ip[1], ip[2], ip[3]], port);
            let mut contact = Contact { peer: peer(n), addresses: Vec::new() };
            for address in addresses.into_iter().map(to_address) {
                if !contact.addresses.contains(&address) {
                    contact.addresses.push(address);
                }
            }
            contact
        });
        proptest::collection::vec(contact, 0..20)
    }

    fn response_to(query: &KadQuery, closer: &[Contact], providers: &[Contact]) -> Message {
        Message {
            kind: match query {
                KadQuery::FindNode(_) => kind::FIND_NODE,
                KadQuery::GetProviders(_) => kind::GET_PROVIDERS,
                KadQuery::HasProviderRecord(..) => kind::GET_VALUE,
            },
            closer: closer.iter().map(peer_message).collect(),
            providers: providers.iter().map(peer_message).collect(),
            ..Message::default()
        }
    }

    proptest! {
        #[test]
        fn valid_response_is_accepted_completely(
            query in any_query(),
            closer in contacts(),
            providers in contacts(),
        ) {
            let message = response_to(&query, &closer, &providers);
            let (response, dropped) = decode_message(&query, &message, AddressPolicy::Global);
            let response = response.unwrap();
            prop_assert_eq!(response.closer, closer);
            if matches!(query, KadQuery::GetProviders(_)) {
                prop_assert_eq!(response.providers, providers);
            } else {
                prop_assert!(response.providers.is_empty());
            }
            prop_assert!(dropped.is_empty());
        }

        #[test]
        fn arbitrary_bytes_never_panic(query in any_query(), bytes: Vec<u8>) {
            let _ = decode_response(&query, &bytes, ANY, |_, _| {});
            let _ = block_on(read(&mut Cursor::new(bytes)));
        }

        /// Valid responses with some bytes changed, as a hostile peer might send.
        #[test]
        fn altered_responses_stay_within_the_limits(
            query in any_query(),
            closer in contacts(),
            changes in proptest::collection::vec((any::<usize>(), any::<u8>()), 1..30),
            cut: usize,
        ) {
            let mut bytes = response_to(&query, &closer, &closer).encode_to_vec();
            for (at, byte) in changes {
                let at = at % bytes.len();
                bytes[at] = byte;
            }
            bytes.truncate(cut % (bytes.len() * 2));
            let policy = AddressPolicy::Global;
            if let Ok(response) = decode_response(&query, &bytes, policy, |_, _| {}) {
                prop_assert!(response.closer.len() <= MAX_PEERS_PER_LIST);
                for contact in response.closer.iter().chain(&response.providers) {
                    prop_assert!(key_of(&contact.peer).is_some());
                    prop_assert!(contact.addresses.len() <= MAX_ADDRESSES);
                    let is_allowed = |a| policy.allows(a) || policy.allows_circuit(a);
                    prop_assert!(contact.addresses.iter().all(is_allowed));
                }
                let nearer = response.closer.iter().flat_map(|contact| &contact.addresses);
                prop_assert!(nearer.into_iter().all(|a| policy.allows(a)));
            }
        }
    }
}
