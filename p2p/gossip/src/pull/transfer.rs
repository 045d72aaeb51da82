//! One large message while it arrives: its pieces, and which peers have the others. The caller passes the time.

use super::{
    attempts::Attempts,
    frame::{Frame, MAX_ELEMENTS},
};
use crate::{
    PeerId,
    author_rates::Charge,
    history::Trace,
    message_key::{Head, Key},
    pieces::{Beginning, Offer, PIECE_BYTES},
    pubsub_signature::PubsubSignature,
    shares::Owner,
};
use fixedbitset::FixedBitSet;
use libp2p::bytes::Bytes;
use std::{
    cmp::Reverse,
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// Memory that a transfer is charged without any piece, in bytes. It covers the state of 256 peers.
const BASE_BYTES: usize = 96 << 10;

/// A transfer fails after this long without a new piece, and after this long in all.
const MAX_STALL: Duration = Duration::from_secs(60);
const MAX_DURATION: Duration = Duration::from_secs(600);

/// Maximum number of gossipsub's signatures that are tried for a message.
const MAX_CANDIDATES: usize = 4;

/// The order in which transfers get requests: short messages first, so that they do not wait for long ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    pieces: usize,
    created_ms: u64,
    pub(super) key: Key,
}

struct Piece {
    /// With its proof, as peers get it.
    encoded: Bytes,
    data_len: usize,
}

#[derive(Clone, Copy, Default)]
struct Slot {
    /// Number of peers that have the piece.
    holders: usize,
    attempts: Attempts,
}

/// A peer that takes part in a transfer.
#[derive(Default)]
struct Holder {
    has: FixedBitSet,
    has_offer: bool,
    /// Whether it is told of each piece that this node has.
    is_told: bool,
    pubsub: Option<PubsubSignature>,
}

pub(super) struct Transfer {
    pub(super) offer: Offer,
    pub(super) beginning: Beginning,
    pub(super) owner: Owner,
    pub(super) rank: Rank,
    pub(super) began: Instant,
    /// The peer whose offer has begun it.
    pub(super) introducer: PeerId,
    /// Whether that was a neighbour, or a piece has come. Otherwise its failure is no loss.
    pub(super) is_credible: bool,
    pub(super) is_validating: bool,
    /// The memory that it is charged.
    pub(super) bytes: usize,
    pub(super) last_piece_at: Instant,
    held: FixedBitSet,
    pieces: BTreeMap<u32, Piece>,
    slots: Vec<Slot>,
    holders: BTreeMap<PeerId, Holder>,
}

/// The memory that two transfers are charged for so many bytes of payload. Proofs add less than a sixteenth.
pub(super) fn with_overhead(bytes: usize) -> usize {
    bytes.saturating_add(bytes / 16 + 2 * (BASE_BYTES + PIECE_BYTES))
}

impl Beginning {
    pub(super) fn trace(&self) -> Trace {
        Trace {
            topic: self.topic,
            created_ms: self.header.created_ms,
            head: Head::of(&self.payload),
        }
    }

    /// The charge for so many bytes of the message.
    pub(super) fn charge(&self, owner: Owner, bytes: usize) -> Charge {
        let Owner { key: author, is_bound } = owner;
        Charge { author, is_bound, topic: self.topic, created_ms: self.header.created_ms, bytes }
    }
}

fn as_index(piece: usize) -> u32 {
    u32::try_from(piece).unwrap_or(u32::MAX)
}

impl Transfer {
    pub(super) fn new(
        offer: Offer,
        beginning: Beginning,
        is_bound: bool,
        introducer: PeerId,
        now: Instant,
    ) -> Self {
        let pieces = offer.pieces();
        Self {
            owner: Owner { key: offer.author, is_bound },
            rank: Rank { pieces, created_ms: beginning.header.created_ms, key: offer.key() },
            offer,
            beginning,
            began: now,
            introducer,
            is_credible: false,
            is_validating: false,
            bytes: BASE_BYTES,
            last_piece_at: now,
            held: FixedBitSet::with_capacity(pieces),
            pieces: BTreeMap::new(),
            slots: vec![Slot::default(); pieces],
            holders: BTreeMap::new(),
        }
    }

    /// The memory of its pieces, in bytes.
    pub(super) fn piece_bytes(&self) -> usize {
        self.bytes - BASE_BYTES
    }

    pub(super) fn is_complete(&self) -> bool {
        self.pieces.len() == self.slots.len()
    }

    /// `has_answered` says whether a peer has answered any request within a time. A transfer that only waits for
    /// its turn at such a peer has not failed.
    pub(super) fn has_failed(
        &self,
        has_answered: impl Fn(&PeerId, Duration) -> bool,
        now: Instant,
    ) -> bool {
        let is_source = |(peer, holder): (&PeerId, &Holder)| {
            !holder.has.is_subset(&self.held) && has_answered(peer, MAX_STALL)
        };
        let is_stalled =
            now - self.last_piece_at > MAX_STALL && !self.holders.iter().any(is_source);
        !self.is_validating && (is_stalled || now - self.began > MAX_DURATION)
    }

    pub(super) fn trace(&self) -> Trace {
        self.beginning.trace()
    }

    pub(super) fn peers(&self) -> impl Iterator<Item = PeerId> {
        self.holders.keys().copied()
    }

    pub(super) fn has_peer(&self, peer: &PeerId) -> bool {
        self.holders.get(peer).is_some_and(|holder| holder.has_offer)
    }

    /// Notes that a peer has the offer and these pieces; `None` stands for all.
    pub(super) fn add_holder(&mut self, peer: PeerId, pieces: Option<&[u32]>) {
        let holder = self.holders.entry(peer).or_default();
        holder.has_offer = true;
        holder.has.grow(self.slots.len());

        let all = (0..self.slots.len()).filter(|_| pieces.is_none());
        for piece in pieces.unwrap_or_default().iter().map(|it| *it as usize).chain(all) {
            if let Some(slot) = self.slots.get_mut(piece) {
                slot.holders += usize::from(!holder.has.put(piece));
            }
        }
    }

    /// Keeps the version of gossipsub's signature that a holder has offered.
    pub(super) fn add_candidate(&mut self, peer: &PeerId, pubsub: Option<PubsubSignature>) {
        if let Some(holder) = self.holders.get_mut(peer) {
            holder.pubsub = pubsub;
        }
        self.offer.pubsub = self.offer.pubsub.or(pubsub);
    }

    /// The candidates for gossipsub's signature, the most frequent first.
    pub(super) fn candidates(&self) -> Vec<PubsubSignature> {
        let offered = self.holders.values().filter_map(|it| it.pubsub).chain(self.offer.pubsub);
        let offered: Vec<_> = offered.collect();
        let mut candidates = offered.clone();
        candidates.sort_by_cached_key(|it| {
            (Reverse(offered.iter().filter(|other| *other == it).count()), it.bytes)
        });
        candidates.dedup();
        candidates.truncate(MAX_CANDIDATES);
        candidates
    }

    /// Forgets which pieces a peer has, since it does not deliver them.
    pub(super) fn distrust(&mut self, peer: &PeerId) {
        let Some(holder) = self.holders.get_mut(peer) else { return };
        for piece in std::mem::take(&mut holder.has).ones() {
            if let Some(slot) = self.slots.get_mut(piece) {
                slot.holders -= 1;
            }
        }
    }

    pub(super) fn remove_holder(&mut self, peer: &PeerId) {
        self.distrust(peer);
        self.holders.remove(peer);
    }

    /// Notes that a peer may not have got this node's frames.
    pub(super) fn tell_again(&mut self, peer: &PeerId) {
        if let Some(holder) = self.holders.get_mut(peer) {
            holder.has_offer = false;
            holder.is_told = false;
        }
    }

    /// The frames that tell a peer what this node has, unless it knows that. There are none before the first piece, so
    /// that an offer without data does not spread.
    pub(super) fn tell(&mut self, peer: PeerId) -> Vec<Frame> {
        if self.pieces.is_empty() {
            return Vec::new();
        }
        let holder = self.holders.entry(peer).or_default();
        if std::mem::replace(&mut holder.is_told, true) {
            return Vec::new();
        }

        let offer = || Frame::Offer { offer: Box::new(self.offer.clone()), has_all: false };
        // The peer's candidate for gossipsub's signature may be spoilt.
        let needs_offer =
            !std::mem::replace(&mut holder.has_offer, true) || holder.pubsub != self.offer.pubsub;
        let offer = needs_offer.then(offer);
        let pieces: Vec<u32> = self.held.difference(&holder.has).map(as_index).collect();
        let key = self.rank.key;
        let lists = pieces.chunks(MAX_ELEMENTS).map(|it| Frame::Have { key, pieces: it.to_vec() });
        offer.into_iter().chain(lists).collect()
    }

    /// The peers that are told of a new piece.
    pub(super) fn peers_without(&self, index: u32) -> impl Iterator<Item = PeerId> {
        let lacks = move |holder: &Holder| holder.is_told && !holder.has.contains(index as usize);
        self.holders.iter().filter(move |(_, holder)| lacks(holder)).map(|(peer, _)| *peer)
    }

    /// Selects the piece to request from a peer: the rarest of those that no peer was asked for within `patience`.
    pub(super) fn request(
        &mut self,
        peer: &PeerId,
        is_allowed: impl Fn(u32) -> bool,
        patience: Duration,
        now: Instant,
    ) -> Option<u32> {
        let count = self.slots.len();
        // Neighbours of one holder should not all ask it for the same piece.
        let offset = rand::random_range(0..count);
        let priority = |piece: usize| {
            let slot = self.slots.get(piece)?;
            let is_free = slot.attempts.is_first()
                || slot.attempts.allows_another(patience, now) && is_allowed(as_index(piece));
            is_free.then_some((slot.holders, (piece + offset) % count, piece))
        };

        let (.., piece) =
            self.holders.get(peer)?.has.difference(&self.held).filter_map(priority).min()?;
        self.slots.get_mut(piece)?.attempts.begin(now);
        Some(as_index(piece))
    }

    /// Lets another peer be asked for a piece at once.
    pub(super) fn release(&mut self, index: u32) {
        if let Some(slot) = self.slots.get_mut(index as usize) {
            slot.attempts.on_refusal();
        }
    }

    /// Verifies and keeps a piece. Returns whether it is new, or `None` if it is wrong.
    pub(super) fn insert(&mut self, index: u32, encoded: Bytes, now: Instant) -> Option<bool> {
        if self.pieces.contains_key(&index) {
            return Some(false);
        }
        self.slots.get(index as usize)?;
        let data_len = self.offer.verify_piece(index, &encoded)?.len();

        self.held.insert(index as usize);
        self.bytes += encoded.len();
        self.pieces.insert(index, Piece { encoded, data_len });
        self.last_piece_at = now;
        self.is_credible = true;
        Some(true)
    }

    /// A piece with its proof.
    pub(super) fn get(&self, index: u32) -> Option<Bytes> {
        self.pieces.get(&index).map(|piece| piece.encoded.clone())
    }

    /// The signed envelope of a complete transfer.
    pub(super) fn assemble(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(self.offer.len as usize + self.offer.signature.len());
        for Piece { encoded, data_len } in self.pieces.values() {
            bytes.extend_from_slice(&encoded.slice(encoded.len() - data_len..));
        }
        bytes.extend_from_slice(&self.offer.signature);
        Bytes::from(bytes).slice(self.beginning.prefix_len..)
    }
}
