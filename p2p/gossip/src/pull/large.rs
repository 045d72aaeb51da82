//! Transfers of large messages: requests and verifies their pieces, offers them on, and ends those that fail.

use super::{
    Context, Exchange, Note, Output,
    frame::{Frame, Part},
    transfer::Transfer,
};
use crate::{
    PeerId, Topic,
    identity::peer_id_of,
    message_key::Key,
    message_log::Arrival,
    pieces::PIECE_BYTES,
    validate::{Origin, Reason, Refusal, ValidationJob},
};
use libp2p::bytes::Bytes;
use std::time::{Duration, Instant};

/// Time without a piece after which a transfer is evicted before those that make progress.
const IDLE_TIME: Duration = Duration::from_secs(5);

impl Exchange {
    /// The topic of an unfinished transfer.
    pub(crate) fn topic_of(&self, key: Key) -> Option<Topic> {
        self.transfers.get(&key).map(|transfer| transfer.beginning.topic)
    }

    /// Notes that a peer has pieces; `None` stands for all.
    pub(super) fn on_have(&mut self, from: PeerId, key: Key, pieces: Option<&[u32]>) {
        if let Some(transfer) = self.transfers.get_mut(&key)
            && let Some(link) = self.links.get_mut(&from)
        {
            transfer.add_holder(from, pieces);
            link.ready.insert(transfer.rank);
        }
    }

    /// Puts the next piece into a peer's window.
    pub(super) fn request_piece(&mut self, peer: PeerId, now: Instant) -> Option<Part> {
        let patience = self.patience();
        let link = self.links.get_mut(&peer)?;
        loop {
            let key = link.ready.first()?.key;
            let part = |index| Part { key, piece: Some(index) };
            let is_allowed = |index| !link.window.contains(part(index));
            let transfer = self.transfers.get_mut(&key);
            if let Some(index) =
                transfer.and_then(|it| it.request(&peer, is_allowed, patience, now))
            {
                link.window.push(part(index), PIECE_BYTES, now);
                return Some(part(index));
            }
            link.ready.pop_first();
        }
    }

    pub(super) fn on_piece(
        &mut self,
        from: PeerId,
        key: Key,
        index: u32,
        bytes: Bytes,
        cx: &mut Context<'_>,
    ) {
        let now = cx.now;
        // A piece that comes after its request was given up is still worth keeping.
        let was_requested = self.end_answered(from, Part { key, piece: Some(index) }, now);
        if !was_requested {
            self.outputs.push(Output::Unrequested(from));
        }
        let Some(transfer) = self.transfers.get_mut(&key) else { return };
        let topic = transfer.beginning.topic;
        let len = bytes.len();

        match transfer.insert(index, bytes, now) {
            Some(true) => {
                self.shares.add(transfer.owner, (transfer.began, key), len);
                let charge = transfer.beginning.charge(transfer.owner, PIECE_BYTES);
                if !cx.limiter.take_piece(charge, cx.now_ms) {
                    self.fail(key, now);
                    return self.on_refused(key, now);
                }
                self.budget.add(len);
                let have = |peer| Output::Send(peer, Frame::Have { key, pieces: vec![index] });
                self.outputs.extend(transfer.peers_without(index).map(have));
                self.spread(key, now);
                self.evict_surplus(now);
            }
            Some(false) => {}
            None => {
                transfer.distrust(&from);
                if was_requested {
                    transfer.release(index);
                }
                let refusal = Refusal::Reject(Reason::WronglySigned);
                self.outputs.push(Output::Refused { from, topic: Some(topic), refusal });
            }
        }
    }

    /// Offers a transfer to the peers that do not know what this node has of it, and has it validated once it is complete.
    fn spread(&mut self, key: Key, now: Instant) {
        let Some(transfer) = self.transfers.get(&key) else { return };
        let topic = transfer.beginning.topic;
        let peers: Vec<PeerId> = self.neighbours(topic).chain(transfer.peers()).collect();
        let Some(transfer) = self.transfers.get_mut(&key) else { return };
        for peer in peers {
            self.outputs.extend(transfer.tell(peer).into_iter().map(|it| Output::Send(peer, it)));
        }

        if transfer.is_complete() && !std::mem::replace(&mut transfer.is_validating, true) {
            self.outputs.push(Output::Validate(ValidationJob {
                topic,
                // No single peer has sent it.
                from: self.local,
                author: peer_id_of(&transfer.owner.key).unwrap_or(self.local),
                origin: Origin::Pieces(key),
                data: transfer.assemble(),
                pubsub: transfer.candidates(),
                received: now,
            }));
        }
    }

    pub(super) fn check_transfers(&mut self, now: Instant) {
        let has_answered = |peer: &PeerId, time| {
            self.links.get(peer).is_some_and(|it| it.window.has_answered_within(time, now))
        };
        let failed = self
            .transfers
            .iter()
            .filter(|(_, it)| it.has_failed(has_answered, now))
            .map(|(key, _)| *key);
        for key in failed.collect::<Vec<_>>() {
            self.fail(key, now);
        }

        for key in self.transfers.keys().copied().collect::<Vec<_>>() {
            self.spread(key, now);
        }
        for transfer in self.transfers.values() {
            for peer in transfer.peers() {
                self.links.entry(peer).and_modify(|link| _ = link.ready.insert(transfer.rank));
            }
        }
    }

    pub(super) fn evict_surplus(&mut self, now: Instant) {
        while let Some((_, largest)) = self.shares.surplus(self.max_unfinished_bytes) {
            let idle = self.transfers.iter().filter(|(_, it)| now - it.last_piece_at > IDLE_TIME);
            let key = idle.min_by_key(|(_, it)| it.last_piece_at).map_or(largest, |(key, _)| *key);
            // It leaves by itself in a moment.
            if self.transfers.get(&key).is_none_or(|transfer| transfer.is_validating) {
                return;
            }
            self.fail(key, now);
        }
    }

    fn fail(&mut self, key: Key, now: Instant) {
        let Some(transfer) = self.remove_transfer(key) else { return };
        self.notes.put(key, Note::Unfinished);
        if transfer.is_credible {
            self.expect(key, Some(transfer.trace()), now);
            if transfer.piece_bytes() == 0 {
                self.abandon(transfer.beginning.topic, &transfer.offer, transfer.introducer);
            }
        }
    }

    pub(super) fn remove_transfer(&mut self, key: Key) -> Option<Transfer> {
        let transfer = self.transfers.remove(&key)?;
        self.shares.remove(transfer.owner, (transfer.began, key), transfer.bytes);
        for link in self.links.values_mut() {
            link.ready.remove(&transfer.rank);
        }
        Some(transfer)
    }

    /// Handles a message that gets into the log, from any source. A large one is offered to the neighbours, and to
    /// the `further` peers.
    pub(crate) fn on_accepted(&mut self, arrival: &Arrival, further: &[PeerId]) {
        let key = arrival.stored.key;
        let Some(pieces) = &arrival.stored.pieces else { return self.budget.add(arrival.bytes()) };

        let transfer = self.remove_transfer(key);
        let counted = transfer.as_ref().map_or(0, Transfer::piece_bytes);
        self.budget.add(arrival.bytes().saturating_sub(counted));

        let has_offer = |peer: &PeerId| transfer.as_ref().is_some_and(|it| it.has_peer(peer));
        let neighbours = self.neighbours(arrival.message.topic).chain(further.iter().copied());
        for peer in neighbours.filter(|peer| !has_offer(peer)).collect::<Vec<_>>() {
            self.send(peer, Frame::Offer { offer: Box::new(pieces.offer.clone()), has_all: true });
        }
        // They were told of each piece, unless gossipsub has brought the message first.
        for transfer in transfer.iter().filter(|it| !it.is_complete()) {
            self.outputs
                .extend(transfer.peers().map(|peer| Output::Send(peer, Frame::HaveAll(key))));
        }
    }
}
