//! Splits a large message into pieces, and verifies them.
//!
//! An author signs a BLAKE3 hash, which is the root of a tree. So each piece can be proved against that signature, also
//! for authors that know nothing of pieces. The proofs have the format of `bao-tree`.

use crate::{
    EnvelopeError, OverlayKey, Protocols, Topic,
    envelope::{Header, MAX_SMALL_PAYLOAD, SIGNATURE, hash_prefix},
    message_key::Key,
    pubsub_signature::PubsubSignature,
};
use bao_tree::{
    BaoTree, BlockSize, ChunkNum, ChunkRanges,
    io::{
        BaoContentItem,
        outboard::PreOrderMemOutboard,
        sync::{DecodeResponseIter, ReadAt, encode_ranges_validated, outboard},
    },
};
use codec::{Decode, Encode};
use libp2p::bytes::Bytes;
use std::{
    fmt,
    io::{self, Read},
};

/// A piece has 16 of BLAKE3's chunks, of 1 KiB each.
const PIECE: BlockSize = BlockSize::from_chunk_log(4);
pub(crate) const PIECE_BYTES: usize = PIECE.bytes();

fn chunks_of(piece: u32) -> ChunkRanges {
    let start = |piece: u64| ChunkNum(piece << PIECE.chunk_log());
    ChunkRanges::from(start(piece.into())..start(u64::from(piece) + 1))
}

fn first_chunk() -> ChunkRanges {
    ChunkRanges::from(..ChunkNum(1))
}

/// The bytes that an author has hashed.
struct Hashed {
    prefix: Vec<u8>,
    envelope: Bytes,
}

impl ReadAt for Hashed {
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        match position.checked_sub(self.prefix.len() as u64) {
            Some(position) => self.envelope.as_ref().read_at(position, buffer),
            None => self.prefix.read_at(position, buffer),
        }
    }
}

/// A complete large message, with the hashes that prove its pieces. They take 0.4 % of its size.
pub(crate) struct Pieces {
    pub(crate) offer: Offer,
    hashed: Hashed,
    tree: PreOrderMemOutboard,
}

impl fmt::Debug for Pieces {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Pieces({:?})", self.offer.key())
    }
}

impl Pieces {
    /// Splits a signed envelope. `None` if it has more than 4 GiB.
    pub(crate) fn new(
        prefix: Vec<u8>,
        author: OverlayKey,
        data: &Bytes,
        pubsub: Option<PubsubSignature>,
    ) -> Option<Self> {
        let (envelope, signature) = data.split_last_chunk::<SIGNATURE>()?;
        let len = u32::try_from(prefix.len() + envelope.len()).ok()?;
        let shape = BaoTree::new(len.into(), PIECE);
        let hashes = vec![0; usize::try_from(shape.outboard_size()).ok()?];
        let mut tree = PreOrderMemOutboard { root: [0; 32].into(), tree: shape, data: hashes };
        tree.root = outboard(prefix.chain(envelope), shape, &mut tree).ok()?;

        let hashed = Hashed { prefix, envelope: data.slice_ref(envelope) };
        let beginning = prove(&hashed, &tree, &first_chunk())?;
        let offer =
            Offer { author, hash: tree.root.into(), len, signature: *signature, pubsub, beginning };
        Some(Self { offer, hashed, tree })
    }

    /// A piece with its proof.
    pub(crate) fn get(&self, index: u32) -> Option<Bytes> {
        if index as usize >= self.offer.pieces() {
            return None;
        }
        prove(&self.hashed, &self.tree, &chunks_of(index))
    }
}

fn prove(hashed: &Hashed, tree: &PreOrderMemOutboard, chunks: &ChunkRanges) -> Option<Bytes> {
    let mut encoded = Vec::new();
    encode_ranges_validated(hashed, tree, chunks, &mut encoded).ok()?;
    encoded.shrink_to_fit();
    Some(encoded.into())
}

/// What an offer proves of its message, except for the signature.
#[derive(Clone, Debug)]
pub(crate) struct Beginning {
    pub(crate) topic: Topic,
    pub(crate) header: Header,
    /// The first bytes of the payload.
    pub(crate) payload: Bytes,
    /// Number of hashed bytes before the envelope.
    pub(crate) prefix_len: usize,
}

/// The proof that a large message exists.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Offer {
    pub(crate) author: OverlayKey,
    /// The hash that the author has signed, and the number of bytes that it covers.
    pub(crate) hash: [u8; 32],
    pub(crate) len: u32,
    pub(crate) signature: [u8; SIGNATURE],
    /// Nothing proves it before the message is complete.
    pub(crate) pubsub: Option<PubsubSignature>,
    /// The first KiB of the hashed bytes, with its proof.
    pub(crate) beginning: Bytes,
}

impl Offer {
    pub(crate) fn key(&self) -> Key {
        Key::new(&self.author, &self.hash.into())
    }

    pub(crate) fn pieces(&self) -> usize {
        (self.len as usize).div_ceil(PIECE_BYTES)
    }

    /// The data at the end of a proof, if both are right.
    fn verify(&self, chunks: &ChunkRanges, encoded: &Bytes) -> Option<Bytes> {
        let shape = BaoTree::new(self.len.into(), PIECE);
        let mut rest = encoded.as_ref();
        let last = DecodeResponseIter::new(self.hash.into(), shape, &mut rest, chunks)
            .try_fold(None, |_, item| item.map(Some));
        let BaoContentItem::Leaf(leaf) = last.ok()?? else { return None };
        rest.is_empty().then(|| encoded.slice(encoded.len() - leaf.data.len()..))
    }

    /// The data of a piece, if it belongs to this message.
    pub(crate) fn verify_piece(&self, index: u32, encoded: &Bytes) -> Option<Bytes> {
        self.verify(&chunks_of(index), encoded)
    }

    /// Reads the beginning of the message. It also proves the length, which the envelope states.
    pub(crate) fn open(&self, chain: &Protocols) -> Result<Beginning, EnvelopeError> {
        let is_large = self.len as usize > MAX_SMALL_PAYLOAD;
        let chunk = is_large.then(|| self.verify(&first_chunk(), &self.beginning)).flatten();
        let chunk = chunk.ok_or(EnvelopeError::Malformed)?;
        let on_topic =
            |topic: Topic| Some((topic, chunk.strip_prefix(&*hash_prefix(chain, topic.name()))?));
        let (topic, mut rest) =
            Topic::ALL.into_iter().find_map(on_topic).ok_or(EnvelopeError::Malformed)?;

        let prefix_len = chunk.len() - rest.len();
        let header = Header::take(&mut rest)?;
        let payload_at = chunk.len() - rest.len();
        if payload_at + header.payload_len != self.len as usize
            || header.payload_len <= MAX_SMALL_PAYLOAD
        {
            return Err(EnvelopeError::Malformed);
        }
        Ok(Beginning { topic, header, payload: chunk.slice(payload_at..), prefix_len })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Envelope, EnvelopeRef, validate::tests::identity};
    use proptest::prelude::*;

    fn chain() -> Protocols {
        Protocols::new(&[1; 32])
    }

    fn split(payload_len: usize) -> (Bytes, Pieces) {
        let payload = (0..=250).cycle().take(payload_len).collect();
        let name = Topic::Tasks.name();
        let data = Envelope::new(payload, 5, 6).sign(&chain(), name, identity(1).keypair());
        let data = Bytes::from(data.unwrap());
        let pieces = Pieces::new(hash_prefix(&chain(), name), identity(1).key(), &data, None);
        (data, pieces.unwrap())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn pieces_add_up_to_what_the_author_has_signed(extra in prop_oneof![1..40_000_usize, 16_330..16_345_usize]) {
            let (data, pieces) = split(MAX_SMALL_PAYLOAD + extra);
            let envelope = EnvelopeRef::parse(&data).unwrap();
            let offer = &pieces.offer;
            prop_assert_eq!(envelope.hash(&chain(), Topic::Tasks.name()), offer.hash);

            let beginning = offer.open(&chain()).unwrap();
            prop_assert_eq!((beginning.topic, beginning.header), (Topic::Tasks, envelope.header()));
            let all = (0..).map_while(|index| offer.verify_piece(index, &pieces.get(index)?));
            prop_assert_eq!(&all.flatten().collect::<Vec<_>>()[beginning.prefix_len..], envelope.envelope);
        }

        #[test]
        fn altered_pieces_and_offers_are_refused(place: prop::sample::Index, len: u32, change in 1..=255_u8) {
            let (_, pieces) = split(100_000);
            let altered = |bytes: &Bytes| {
                let mut bytes = bytes.to_vec();
                let at = place.index(bytes.len());
                let short = bytes[..at].to_vec();
                let long = [&bytes[..], &[change]].concat();
                bytes[at] ^= change;
                [bytes, short, long].map(Bytes::from)
            };

            let offer = &pieces.offer;
            let piece = pieces.get(2).unwrap();
            prop_assert!(offer.verify_piece(3, &piece).is_none());
            prop_assert!(altered(&piece).iter().all(|it| offer.verify_piece(2, it).is_none()));
            for beginning in altered(&offer.beginning) {
                prop_assert!(Offer { beginning, ..offer.clone() }.open(&chain()).is_err(), "beginning");
            }
            for len in [len, len % 200_000, offer.len + 1, 0].into_iter().filter(|it| *it != offer.len) {
                prop_assert!(Offer { len, ..offer.clone() }.open(&chain()).is_err(), "length");
            }
            prop_assert!(offer.open(&Protocols::new(&[2; 32])).is_err());
        }
    }
}
