//! Tests of the wrapper, around gossipsub's own decoder.

use super::*;
use crate::large_messages::decoder;
use libp2p::{
    gossipsub::{self, MessageAuthenticity, RawMessage, ValidationMode},
    identity::Keypair,
    swarm::{ConnectionHandler, ConnectionId, NetworkBehaviour},
};
use proptest::prelude::*;

fn stock_decoder() -> impl Decoder<Item = InnerEvent> {
    let mut config = gossipsub::ConfigBuilder::default();
    let config = config.validation_mode(ValidationMode::Permissive).build().unwrap();
    let mut behaviour: gossipsub::Behaviour =
        gossipsub::Behaviour::new(MessageAuthenticity::RandomAuthor, config).unwrap();
    let id = ConnectionId::new_unchecked(0);
    let addr = crate::Multiaddr::empty();
    let handler =
        behaviour.handle_established_inbound_connection(id, crate::PeerId::random(), &addr, &addr);

    decoder(handler.unwrap().listen_protocol().into_upgrade().0).unwrap()
}

fn delimited(value: &[u8]) -> Vec<u8> {
    let mut buffer = unsigned_varint::encode::usize_buffer();
    [unsigned_varint::encode::usize(value.len(), &mut buffer), value].concat()
}

fn field(key: u8, value: &[u8]) -> Vec<u8> {
    [vec![key], delimited(value)].concat()
}

fn frame(data: &[u8]) -> Vec<u8> {
    let key = Keypair::ed25519_from_bytes([7; 32]).unwrap();
    let author = key.public().to_peer_id().to_bytes();
    let values = [&author[..], data, &[1; 8], b"topic"];
    let signed: Vec<_> =
        SIGNED_FIELDS.into_iter().zip(values).flat_map(|(key, value)| field(key, value)).collect();
    let signature = key.sign(&[b"libp2p-pubsub:", &signed[..]].concat()).unwrap();
    delimited(&field(PUBLISH, &[signed, field(SIGNATURE, &signature)].concat()))
}

/// The valid messages of the first frame, the number of invalid ones, and the bytes that are left.
fn decode(
    decoder: &mut impl Decoder<Item = InnerEvent>,
    bytes: &[u8],
) -> Option<(Vec<RawMessage>, usize, BytesMut)> {
    let mut buffer = BytesMut::from(bytes);
    let InnerEvent::Message { rpc, invalid_messages } = decoder.decode(&mut buffer).ok()?? else {
        return None;
    };
    Some((rpc.messages, invalid_messages.len(), buffer))
}

#[test]
fn only_remembered_frames_skip_the_verification() {
    let mut wrapper = VerifyOnce { decoder: stock_decoder(), verified: VerifiedFrames::default() };
    let valid = frame(b"data");
    let mut forged = valid.clone();
    *forged.last_mut().unwrap() ^= 1;

    for _ in 0..2 {
        assert_eq!(decode(&mut wrapper, &valid).unwrap().0.len(), 1);
        assert_eq!(decode(&mut wrapper, &forged).unwrap().1, 1);
    }
    assert!(wrapper.verified.contains(blake3::hash(&valid)));

    wrapper.verified.insert(blake3::hash(&forged));
    assert_eq!(decode(&mut wrapper, &forged).unwrap().0.len(), 1);
}

proptest! {
    #[test]
    fn result_is_that_of_gossipsub(
        data in prop::collection::vec(any::<u8>(), 0..300),
        (at, flipped_bits) in any::<(prop::sample::Index, u8)>(),
    ) {
        let mut wrapper = VerifyOnce { decoder: stock_decoder(), verified: VerifiedFrames::default() };
        let two = frame(&data).repeat(2);
        let mut changed = two.clone();
        *at.get_mut(&mut changed) ^= flipped_bits;

        for bytes in [&two[..], &two, &changed, &changed, &two[..at.index(two.len())]] {
            prop_assert_eq!(decode(&mut wrapper, bytes), decode(&mut stock_decoder(), bytes));
        }
    }
}
