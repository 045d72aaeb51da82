//! Tests of the format. `node/js/test/users.js` sends such messages to real nodes.

use codec::Encode as _;
use nsn_p2p::gossip::{Message, Topic, USER_MARKER, USER_PROOF_LEN};
use nsn_types::Hash;
use proptest::{collection::vec, prelude::*, test_runner::RngSeed};
use sp_core::{Pair as _, ecdsa, ed25519, sr25519};
use sp_io::hashing::blake2_256;

use super::{
    MessageId, Refusal,
    message::{MAX_BODY, Proof, UserMessage, scheme},
    senders::{MAX_DELAY_MS, parse_timely},
};

const GENESIS: Hash = Hash::repeat_byte(7);
const NOW_SECS: u32 = 1_800_000_000;
const NOW_MS: u64 = NOW_SECS as u64 * 1000;
const DAY_SECS: u32 = 24 * 3600;
const SCHEMES: [u8; 3] = [scheme::ED25519, scheme::SR25519, scheme::ECDSA];

/// The account of a seed, and its signature of a text.
fn sign_as(scheme: u8, seed: u8, text: &str) -> ([u8; 32], Vec<u8>) {
    let seed = [seed; 32];
    match scheme {
        scheme::ED25519 => {
            let pair = ed25519::Pair::from_seed(&seed);
            (pair.public().0, pair.sign(text.as_bytes()).0.to_vec())
        }
        scheme::SR25519 => {
            let pair = sr25519::Pair::from_seed(&seed);
            (pair.public().0, pair.sign(text.as_bytes()).0.to_vec())
        }
        _ => {
            let pair = ecdsa::Pair::from_seed(&seed);
            (blake2_256(&pair.public().0), pair.sign(text.as_bytes()).0.to_vec())
        }
    }
}

/// Lets the account of a seed sign the permission.
fn permit(message: &mut UserMessage<'_>, seed: u8) {
    let scheme = message.proof.scheme;
    message.proof.account = sign_as(scheme, seed, "").0.into();
    let (_, signature) = sign_as(scheme, seed, &message.permission(GENESIS));
    message.proof.account_signature[..signature.len()].copy_from_slice(&signature);
}

fn encode(message: &UserMessage<'_>) -> Vec<u8> {
    [message.body, &message.proof.encode()].concat()
}

/// A payload for `tasks`, whose permission names the first five bytes.
fn signed(scheme: u8, body: &[u8], expires_secs: u32) -> Vec<u8> {
    let page = ed25519::Pair::from_seed(&[9; 32]);
    let proof = Proof {
        prefix_len: 5,
        account: [0; 32].into(),
        page_key: page.public().0,
        expires_secs,
        scheme,
        account_signature: [0; 65],
        created_ms: NOW_MS,
        page_signature: [0; 64],
        marker: USER_MARKER,
    };
    assert_eq!(proof.encoded_size(), USER_PROOF_LEN);
    let mut message = UserMessage { body, proof };
    permit(&mut message, 1);
    message.proof.page_signature =
        page.sign(&message.id(&message.permission(GENESIS), Topic::Tasks)).0;
    encode(&message)
}

fn hello(scheme: u8) -> Vec<u8> {
    signed(scheme, b"chat/hello", NOW_SECS + 3600)
}

fn check(payload: &[u8]) -> Result<MessageId, Refusal> {
    UserMessage::parse(payload)?.verify(GENESIS, Topic::Tasks)
}

#[test]
fn permission_is_the_text_of_the_specification() {
    let payload = hello(scheme::ED25519);
    let text = UserMessage::parse(&payload).unwrap().permission(GENESIS);
    assert!(include_str!("../../../../docs/protocol.md").contains(&text), "{text}");
}

#[test]
fn each_changed_byte_is_noticed() {
    for payload in SCHEMES.map(hello) {
        assert!(check(&payload).is_ok());
        for place in 0..payload.len() {
            let mut changed = payload.clone();
            changed[place] ^= 1;
            assert!(check(&changed).is_err(), "byte {place}");
        }
    }
}

#[test]
fn message_holds_for_one_chain_topic_and_account() {
    let payload = hello(scheme::SR25519);
    let mut message = UserMessage::parse(&payload).unwrap();
    assert_eq!(message.verify(Hash::zero(), Topic::Tasks), Err(Refusal::WrongSignature));
    assert_eq!(message.verify(GENESIS, Topic::Recipes), Err(Refusal::WrongSignature));

    permit(&mut message, 2);
    assert_eq!(check(&encode(&message)), Err(Refusal::WrongSignature), "a stranger claims it");
}

#[test]
fn id_does_not_depend_on_the_signatures() {
    let [one, other] = [hello(scheme::SR25519), hello(scheme::SR25519)];
    assert_ne!(one, other);
    assert_eq!(check(&one).unwrap(), check(&other).unwrap());
}

#[test]
fn limits_can_be_used_and_not_exceeded() {
    let result =
        |body: &[u8], seconds| check(&signed(scheme::ED25519, body, NOW_SECS + seconds)).err();
    assert_eq!(result(&[b'a'; MAX_BODY], DAY_SECS), None);
    assert_eq!(result(&[b'a'; MAX_BODY + 1], 1), Some(Refusal::TooLarge));
    assert_eq!(result(b"chat/", DAY_SECS + 1), Some(Refusal::Expired));
    assert_eq!(result(b"chat/", 0), Some(Refusal::Expired));
    // A line break could add a line to what the wallet shows.
    assert_eq!(result(b"cha\nt", 1), Some(Refusal::Malformed));
    assert_eq!(result(b"chat", 1), Some(Refusal::Malformed));
}

#[test]
fn message_that_a_node_publishes_late_has_no_sender() {
    let is_timely = |created_ms| {
        let author = libp2p::PeerId::random();
        let payload = hello(scheme::ED25519).into();
        let message =
            Message { topic: Topic::Tasks, author, author_key: [0; 32], created_ms, payload };
        parse_timely(&message).is_some()
    };
    let times = [NOW_MS + MAX_DELAY_MS, NOW_MS + MAX_DELAY_MS + 1, NOW_MS - MAX_DELAY_MS - 1];
    assert_eq!(times.map(is_timely), [true, false, false]);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn any_overwritten_part_is_refused(bytes in vec(any::<u8>(), 1..USER_PROOF_LEN), place in any::<usize>()) {
        let original = hello(scheme::ED25519);
        let mut payload = original.clone();
        let place = place % (payload.len() - bytes.len());
        payload[place..place + bytes.len()].copy_from_slice(&bytes);
        prop_assert_eq!(check(&payload).is_ok(), payload == original);
        prop_assert!(check(&bytes).is_err());
    }
}
