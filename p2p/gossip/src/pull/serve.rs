//! Answers requests from the log and from unfinished transfers.

use super::{
    Context, Exchange, Link, Output,
    budget::Client,
    frame::{Frame, Part},
};
use crate::{Message, PeerId, message_log::Stored, pieces::PIECE_BYTES};

/// Bytes that an offer is charged, about its length.
const OFFER_BYTES: usize = 2048;

impl Link {
    pub(super) fn client(&self, peer: PeerId) -> Client {
        Client { peer, address: self.address, is_neighbour: self.is_neighbour() }
    }
}

impl Exchange {
    pub(super) fn serve(&mut self, peer: PeerId, part: Part, cx: &Context<'_>) {
        let Some(client) = self.links.get(&peer).map(|link| link.client(peer)) else { return };
        let mut within_budget = |bytes, answer: &dyn Fn() -> Option<Frame>| {
            if self.budget.take(client, bytes) { answer() } else { Some(Frame::Busy(part)) }
        };
        let key = part.key;
        let as_piece = |index, bytes| Frame::Piece { key, index, bytes };

        let answer = match (part.piece, self.transfers.get(&key)) {
            (Some(index), Some(transfer)) => {
                within_budget(PIECE_BYTES, &|| Some(as_piece(index, transfer.get(index)?)))
            }
            // A transfer that has begun may outlive the message's lifetime.
            (Some(index), None) => cx.logs.find(key).and_then(|(_, stored)| {
                let pieces = stored.pieces?;
                within_budget(PIECE_BYTES, &|| Some(as_piece(index, pieces.get(index)?)))
            }),
            (None, _) => {
                let unexpired = cx.logs.find(key).filter(|(_, it)| it.expires_ms >= cx.now_ms);
                unexpired.and_then(|(message, stored)| {
                    let bytes =
                        if stored.pieces.is_some() { OFFER_BYTES } else { stored.data.len() };
                    within_budget(bytes, &|| Some(as_whole(&message, &stored)))
                })
            }
        };

        let gone = || Frame::Gone { part, trace: cx.logs.history().trace(key) };
        self.outputs.push(Output::Send(peer, answer.unwrap_or_else(gone)));
    }
}

/// A small message itself, or the offer of a large one.
fn as_whole(message: &Message, stored: &Stored) -> Frame {
    match &stored.pieces {
        Some(pieces) => Frame::Offer { offer: Box::new(pieces.offer.clone()), has_all: true },
        None => Frame::Message {
            topic: message.topic,
            author: message.author_key,
            data: stored.data.clone(),
        },
    }
}
