//! Frames of misbehaving peers, as a function of the kind, a counter and the time.

use crate::{
    args::Misbehaviour,
    wire::{Message, Part, frame},
};
use libp2p::identity::{Keypair, SigningError};
use nsn_p2p::{Protocols, gossip::Envelope};
use nsn_testnet::{stock::stamped, wire::varint};
use std::time::Duration;

/// Length that an oversized frame declares. The limit on the control channel is slightly above 1
/// MiB.
const OVERSIZED: u64 = 64 << 20;
/// Number of its bytes that are sent.
const OVERSIZED_START: usize = 64 << 10;
/// Number of message ids in one IHAVE.
const IHAVE_IDS: u64 = 1000;
/// Clock error of `future` and `expired` messages.
const HOUR: Duration = Duration::from_secs(3600);
/// Lifetime of messages, in milliseconds.
const TTL_MS: u32 = 60_000;

/// Key and chain that messages are signed for.
#[derive(Clone)]
pub(crate) struct Author {
    pub(crate) keypair: Keypair,
    pub(crate) chain: Protocols,
}

impl Author {
    /// A valid message with the current time.
    pub(crate) fn honest(
        &self,
        topic: &str,
        sequence: u64,
        size: usize,
        now: Duration,
    ) -> Result<Message, SigningError> {
        self.with_data(topic, sequence, &self.envelope(topic, size, now, now)?)
    }

    /// A signed envelope with `created` as its time of creation.
    fn envelope(
        &self,
        topic: &str,
        size: usize,
        now: Duration,
        created: Duration,
    ) -> Result<Vec<u8>, SigningError> {
        let created_ms = u64::try_from(created.as_millis()).unwrap_or(u64::MAX);
        Envelope::new(stamped(now, size), created_ms, TTL_MS).sign(
            &self.chain,
            topic,
            &self.keypair,
        )
    }

    /// A message with arbitrary content. gossipsub's signature is valid, so that the overlay gets to judge it.
    fn with_data(&self, topic: &str, sequence: u64, data: &[u8]) -> Result<Message, SigningError> {
        Message::sign(&self.keypair, topic, sequence, data)
    }
}

/// Generates the frames of one peer.
pub(crate) struct Frames {
    pub(crate) kind: Misbehaviour,
    pub(crate) author: Author,
    /// Valid topics, at least one.
    pub(crate) topics: Vec<&'static str>,
    pub(crate) size: usize,
    /// Sequence number of the first message. Must be above those that the key has used before.
    pub(crate) sequence: u64,
    /// Time of the first message. A replay repeats that message exactly.
    pub(crate) began: Duration,
}

impl Frames {
    /// The `n`th frame.
    pub(crate) fn frame(&self, n: u64, now: Duration) -> Result<Vec<u8>, SigningError> {
        let topic = self.topic(n);
        let sequence = self.sequence.wrapping_add(n);
        let envelope = |created| self.author.envelope(topic, self.size, now, created);
        let publish = |data: &[u8]| {
            let message = self.author.with_data(topic, sequence, data);
            message.map(|message| frame(&[Part::Publish(&message)]))
        };
        Ok(match self.kind {
            Misbehaviour::Malformed => {
                // Begins with the version of an envelope, but does not continue as one.
                let mut data = vec![Envelope::VERSION];
                data.extend_from_slice(&n.to_be_bytes());
                publish(&data)?
            }
            Misbehaviour::BadSignature => {
                let mut data = envelope(now)?;
                // The signature is at the end.
                if let Some(last) = data.last_mut() {
                    *last ^= 1;
                }
                publish(&data)?
            }
            Misbehaviour::Future => publish(&envelope(now + HOUR)?)?,
            Misbehaviour::Expired => publish(&envelope(now.saturating_sub(HOUR))?)?,
            Misbehaviour::UnknownTopic => {
                let topic = format!("/nsn/nowhere-{n}/1.0.0");
                let message = self.author.with_data(&topic, sequence, &envelope(now)?)?;
                frame(&[Part::Subscribe(&topic), Part::Publish(&message)])
            }
            Misbehaviour::Replay => {
                let first =
                    self.author.honest(self.topic(0), self.sequence, self.size, self.began)?;
                frame(&[Part::Publish(&first)])
            }
            Misbehaviour::Ihave => {
                let ids: Vec<[u8; 20]> =
                    (0..IHAVE_IDS).map(|id| invented_id(sequence, id)).collect();
                frame(&[Part::IHave(topic, &ids)])
            }
            Misbehaviour::Graft => {
                let part = |topic: &&'static str| {
                    if n.is_multiple_of(2) { Part::Graft(topic) } else { Part::Prune(topic) }
                };
                frame(&self.topics.iter().map(part).collect::<Vec<_>>())
            }
            Misbehaviour::Oversized => {
                let mut bytes = varint(OVERSIZED);
                bytes.resize(bytes.len() + OVERSIZED_START, 0);
                bytes
            }
            Misbehaviour::Flood
            | Misbehaviour::Trickle
            | Misbehaviour::NeverRead
            | Misbehaviour::ConnectDisconnect => publish(&envelope(now)?)?,
        })
    }

    fn topic(&self, n: u64) -> &'static str {
        let count = self.topics.len().max(1);
        let at = usize::try_from(n).unwrap_or_default() % count;
        self.topics.get(at).copied().unwrap_or_default()
    }
}

/// Id of a message that does not exist.
fn invented_id(sequence: u64, id: u64) -> [u8; 20] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&sequence.to_be_bytes());
    hasher.update(&id.to_be_bytes());
    let mut bytes = [0; 20];
    hasher.finalize_xof().fill(&mut bytes);
    bytes
}

/// Time of the `n`th action after the start; `phase` delays all of them by a fraction of the
/// interval, 0 to 1. `None` if the rate is zero.
pub(crate) fn due(n: u64, rate: f64, phase: f64) -> Option<Duration> {
    #[allow(clippy::cast_precision_loss, reason = "2^53 turns are never reached")]
    let intervals = n as f64 + phase;
    Duration::try_from_secs_f64(intervals / rate).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn actions_are_evenly_spaced() {
        assert_eq!(due(0, 10.0, 0.5), Some(Duration::from_millis(50)));
        assert_eq!(due(10, 10.0, 0.5), Some(Duration::from_millis(1050)));
        assert_eq!(due(0, 0.0, 0.5), None);
        assert_eq!(due(5, 0.0, 0.0), None);
    }
}
