//! Keeps gossipsub from sending large messages to peers that pull them, and lets it send them to the others.
//!
//! gossipsub can neither publish for another author nor leave out a recipient. But it forwards a message that it seems
//! to have received, and skips a peer that seems to have sent IDONTWANT. Its types for those are private, so its own
//! decoder makes them.

use crate::{
    PeerId,
    envelope::MAX_SMALL_PAYLOAD,
    inner::{InboundProtocol, InnerEvent},
    pubsub_signature::{PubsubSignature, push_field},
};
use asynchronous_codec::{BytesMut, Decoder};
use futures::{FutureExt, future::Either, io::Cursor};
use libp2p::{
    core::upgrade::{InboundUpgrade, UpgradeInfo},
    gossipsub::{Message, MessageId, RawMessage},
};
use std::{
    collections::{HashMap, HashSet, VecDeque},
    time::{Duration, Instant},
};

/// The protobuf keys of `RPC.control`, `ControlMessage.idontwant` and its `messageIDs`.
const CONTROL: u8 = 0x1a;
const IDONTWANT: u8 = 0x2a;
const MESSAGE_ID: u8 = 0x0a;

/// Heartbeats for which gossipsub keeps a message for IWANT, and one more.
const CACHED_HEARTBEATS: u32 = 6;

/// Maximum number of ids in one IDONTWANT. The authors' rate limits allow far fewer large messages in that time.
const MAX_IDS: usize = 1024;

/// gossipsub's decoder of received frames.
pub(crate) fn decoder(upgrade: InboundProtocol) -> Option<impl Decoder<Item = InnerEvent>> {
    let protocol = upgrade.protocol_info().next()?;
    match upgrade.upgrade_inbound(Cursor::new(Vec::new()), protocol).now_or_never()? {
        Ok(Either::Left((stream, _))) => Some(stream.into_parts().codec),
        _ => None,
    }
}

/// The large messages that have passed a gossipsub behaviour lately.
pub(crate) struct LargeMessages {
    /// That of the first connection.
    pub(crate) upgrade: Option<InboundProtocol>,
    /// The connected peers that have the pull protocol.
    pub(crate) pulling: HashSet<PeerId>,
    cached_for: Duration,
    /// Those that gossipsub has forwarded, with the times until which it would answer IWANT.
    forwarded: VecDeque<(MessageId, Instant)>,
    /// gossipsub's signatures of those that it has not reported yet, by author and sequence number.
    signatures: HashMap<(PeerId, u64), PubsubSignature>,
}

impl LargeMessages {
    pub(crate) fn new(heartbeat: Duration) -> Self {
        Self {
            upgrade: None,
            pulling: HashSet::new(),
            cached_for: heartbeat * CACHED_HEARTBEATS,
            forwarded: VecDeque::new(),
            signatures: HashMap::new(),
        }
    }

    fn decode(&self, rpc: &[u8]) -> Option<InnerEvent> {
        let mut frame =
            BytesMut::from(unsigned_varint::encode::usize(rpc.len(), &mut Default::default()));
        frame.extend_from_slice(rpc);
        decoder(self.upgrade.clone()?)?.decode(&mut frame).ok()?
    }

    /// An event that brings gossipsub a message.
    pub(crate) fn as_received(&self, message: RawMessage) -> Option<InnerEvent> {
        let mut event = self.decode(&[CONTROL, 0])?;
        let InnerEvent::Message { rpc, .. } = &mut event else { return None };
        rpc.messages.push(message);
        Some(event)
    }

    pub(crate) fn on_forwarding(&mut self, id: MessageId, now: Instant) {
        if self.forwarded.len() == MAX_IDS {
            self.forwarded.pop_front();
        }
        self.forwarded.push_back((id, now + self.cached_for));
    }

    /// An event by which a peer declines all that gossipsub has cached; `None` if there are none.
    pub(crate) fn all_as_declined(&mut self, now: Instant) -> Option<InnerEvent> {
        while self.forwarded.pop_front_if(|(_, until)| *until < now).is_some() {}
        self.forwarded.front()?;
        self.as_declined(self.forwarded.iter().map(|(id, _)| id))
    }

    /// An event by which a peer declines messages.
    pub(crate) fn as_declined<'a>(
        &self,
        declined: impl IntoIterator<Item = &'a MessageId>,
    ) -> Option<InnerEvent> {
        let mut ids = Vec::new();
        declined.into_iter().for_each(|id| push_field(&mut ids, MESSAGE_ID, &id.0));
        let mut control = Vec::new();
        push_field(&mut control, IDONTWANT, &ids);
        let mut rpc = Vec::new();
        push_field(&mut rpc, CONTROL, &control);
        self.decode(&rpc)
    }

    /// Keeps the signature of a large message, which gossipsub leaves out of its event.
    pub(crate) fn keep_signature(&mut self, message: &RawMessage) {
        if message.data.len() > MAX_SMALL_PAYLOAD
            && let Some((author, sequence_number)) = message.source.zip(message.sequence_number)
            && let Some(bytes) = message.signature.as_deref().and_then(|it| it.try_into().ok())
        {
            self.signatures
                .insert((author, sequence_number), PubsubSignature { sequence_number, bytes });
        }
    }

    pub(crate) fn take_signature(&mut self, message: &Message) -> Option<PubsubSignature> {
        self.signatures.remove(&message.source.zip(message.sequence_number)?)
    }

    /// Forgets the signatures of duplicates, once gossipsub has reported all new messages.
    pub(crate) fn forget_signatures(&mut self) {
        self.signatures.clear();
    }
}
