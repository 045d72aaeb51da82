//! Received offers: checks each new one like a message, and begins its transfer. Reports those that bring no data.

use super::{
    Context, Exchange, Note, Output,
    frame::{Frame, Part},
    transfer::Transfer,
};
use crate::{
    PeerId, Topic,
    envelope::is_signature_of,
    message_key::Key,
    pieces::{Beginning, Offer},
    shares::Owner,
    validate::{Reason, Refusal},
};

/// Maximum number of transfers without any piece that a neighbour can begin, and another peer. Further messages are
/// caught up later.
const MAX_EMPTY_OF_NEIGHBOUR: usize = 256;
const MAX_EMPTY_OF_STRANGER: usize = 16;

/// Maximum number of abandoned offers that are passed on in one tick, of 2 KiB each. They cost their authors little.
const MAX_ABANDONED: usize = 16;

impl Exchange {
    pub(super) fn on_offer(
        &mut self,
        from: PeerId,
        offer: Offer,
        has_all: bool,
        cx: &mut Context<'_>,
    ) {
        let key = offer.key();
        let pubsub = offer.pubsub;
        let was_requested = self.end_answered(from, Part { key, piece: None }, cx.now);
        if !self.transfers.contains_key(&key) {
            if !self.is_settled(key, cx) {
                self.consider(from, offer, was_requested, cx);
            } else if !has_all && cx.logs.find(key).is_some() {
                self.send(from, Frame::HaveAll(key));
            }
        }

        self.on_have(from, key, (!has_all).then_some(&[]));
        if let Some(transfer) = self.transfers.get_mut(&key) {
            transfer.add_candidate(&from, pubsub);
            self.outputs.extend(transfer.tell(from).into_iter().map(|it| Output::Send(from, it)));
        }
    }

    /// Begins the transfer of an offered message, or refuses it.
    fn consider(&mut self, from: PeerId, offer: Offer, was_requested: bool, cx: &mut Context<'_>) {
        let is_neighbour = self.links.get(&from).is_some_and(|link| link.is_neighbour());
        let empty =
            self.transfers.values().filter(|it| it.introducer == from && it.piece_bytes() == 0);
        let limit = if is_neighbour { MAX_EMPTY_OF_NEIGHBOUR } else { MAX_EMPTY_OF_STRANGER };
        if empty.count() >= limit {
            return self.compare_with(&from);
        }

        let key = offer.key();
        let beginning = match offer.open(cx.validator.chain()) {
            Ok(beginning) => beginning,
            Err(error) => {
                self.on_forged(&from, key);
                return self.outputs.push(Output::Refused {
                    from,
                    topic: None,
                    refusal: error.into(),
                });
            }
        };

        match self.admit(&offer, &beginning, cx) {
            Ok(is_bound) => {
                let mut transfer = Transfer::new(offer, beginning, is_bound, from, cx.now);
                transfer.is_credible = is_neighbour;
                self.shares.add(transfer.owner, (transfer.began, key), transfer.bytes);
                self.transfers.insert(key, transfer);
                self.evict_surplus(cx.now);
            }
            Err(refusal) => {
                match refusal {
                    Refusal::Ignore(Reason::Expired) if was_requested => {
                        self.on_gone(from, key, Some(beginning.trace()), cx);
                    }
                    // It may be a replay. If it is a loss, a summary will show that.
                    Refusal::Ignore(Reason::Expired) => {}
                    Refusal::Ignore(_) => self.on_refused(key, cx.now),
                    // Another peer may offer it with the right signature.
                    Refusal::Reject(_) => self.on_forged(&from, key),
                }
                self.outputs.push(Output::Refused { from, topic: Some(beginning.topic), refusal });
            }
        }
    }

    /// Checks an offer, and charges its author for the whole length. Returns whether that is bound.
    fn admit(
        &self,
        offer: &Offer,
        beginning: &Beginning,
        cx: &mut Context<'_>,
    ) -> Result<bool, Refusal> {
        let is_bound = check(offer, beginning, cx)?;
        let charge =
            beginning.charge(Owner { key: offer.author, is_bound }, beginning.header.payload_len);
        if !self.is_charged(offer.key()) && !cx.limiter.take_offered(charge, cx.now_ms) {
            return Err(Refusal::Ignore(Reason::Allowance));
        }
        Ok(is_bound)
    }

    /// Tells the neighbours of a message of which no piece has come.
    pub(super) fn abandon(&mut self, topic: Topic, offer: &Offer, from: PeerId) {
        self.abandoned += 1;
        if self.abandoned > MAX_ABANDONED {
            return;
        }
        for peer in self.neighbours(topic).filter(|peer| *peer != from).collect::<Vec<_>>() {
            self.send(peer, Frame::Abandoned(Box::new(offer.clone())));
        }
    }

    /// Expects the loss of a message that a neighbour has given up, unless this node knows of it.
    pub(super) fn on_abandoned(&mut self, from: PeerId, offer: Offer, cx: &Context<'_>) {
        let key = offer.key();
        let is_neighbour = self.links.get(&from).is_some_and(|link| link.is_neighbour());
        let is_known = self.transfers.contains_key(&key)
            || self.notes.contains(&key)
            || self.is_settled(key, cx);
        if is_known || !is_neighbour {
            return;
        }

        let opened = offer.open(cx.validator.chain()).map_err(Refusal::from);
        match opened.and_then(|beginning| check(&offer, &beginning, cx).map(|_| beginning)) {
            Ok(beginning) => {
                self.notes.put(key, Note::Abandoned);
                self.expect(key, Some(beginning.trace()), cx.now);
                self.abandon(beginning.topic, &offer, from);
            }
            // It may have expired on its way.
            Err(Refusal::Ignore(_)) => {}
            Err(refusal) => self.outputs.push(Output::Refused { from, topic: None, refusal }),
        }
    }

    /// Whether the author of a message was charged for it at its offer.
    pub(crate) fn is_charged(&self, key: Key) -> bool {
        self.transfers.contains_key(&key) || self.notes.peek(&key) == Some(&Note::Unfinished)
    }
}

/// Checks an offer like a message. Returns whether its author is bound.
fn check(offer: &Offer, beginning: &Beginning, cx: &Context<'_>) -> Result<bool, Refusal> {
    let &Beginning { topic, header, .. } = beginning;
    let is_bound = cx.validator.check_author(topic, &offer.author)?;
    cx.validator.check_age(header, cx.now_ms)?;
    cx.validator.check_payload(topic, header, &beginning.payload)?;
    if !is_signature_of(&offer.author, &offer.hash.into(), &offer.signature) {
        return Err(Refusal::Reject(Reason::WronglySigned));
    }
    Ok(is_bound)
}
