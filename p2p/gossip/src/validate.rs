//! Decides whether a message is delivered and forwarded.
//!
//! gossipsub has already checked that the message is new. The remaining checks are whether the
//! author may publish on the topic, the envelope's format and age, and last, because it takes
//! longest, the author's signature. Only valid messages count towards the author's rate limit. An offer
//! of a large message passes the same checks.
//!
//! Rejecting lowers the score of the peer that forwarded the message, so it is for faults that
//! every honest peer detects, such as a malformed envelope.
//! Honest peers may disagree on the time and on the current validators; such messages are only
//! ignored.

use super::{Config, EnvelopeError, EnvelopeRef, Message, Topic, USER_MARKER};
use crate::{
    OverlayKey, PeerId, Protocols, Reputation,
    envelope::{Header, MAX_SMALL_PAYLOAD, hash_prefix, is_signature_of, millis},
    identity::key_of,
    message_key::Key,
    message_log::{Arrival, Stored},
    pieces::Pieces,
    pubsub_signature::PubsubSignature,
};
use libp2p::{bytes::Bytes, gossipsub::MessageId};
use std::{sync::Arc, time::Instant};

/// The way by which a message has come.
#[derive(Clone, Debug)]
pub(crate) enum Origin {
    Gossipsub(MessageId),
    CatchUp(Key),
    Pieces(Key),
}

impl Origin {
    /// The key under which a pulled message was requested.
    pub(crate) fn key(&self) -> Option<Key> {
        match self {
            Self::Gossipsub(_) => None,
            Self::CatchUp(key) | Self::Pieces(key) => Some(*key),
        }
    }
}

/// A message to validate.
#[derive(Debug)]
pub(crate) struct ValidationJob {
    pub(crate) topic: Topic,
    /// The peer that forwarded it.
    pub(crate) from: PeerId,
    pub(crate) author: PeerId,
    pub(crate) origin: Origin,
    /// The signed envelope.
    pub(crate) data: Bytes,
    /// Candidates for gossipsub's signature of a large message.
    pub(crate) pubsub: Vec<PubsubSignature>,
    pub(crate) received: Instant,
}

/// What happens to a message that is not valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// Drop without a penalty.
    Ignore(Reason),
    /// Drop and penalise the peer that forwarded it.
    Reject(Reason),
}

impl From<EnvelopeError> for Refusal {
    fn from(error: EnvelopeError) -> Self {
        match error {
            EnvelopeError::Malformed => Self::Reject(Reason::Malformed),
            EnvelopeError::Version(_) => Self::Ignore(Reason::UnknownVersion),
        }
    }
}

/// Why a message is dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Reason {
    /// No valid envelope, or a payload that is invalid for the topic.
    Malformed,
    /// An unsupported envelope version.
    UnknownVersion,
    /// Larger than the topic's limit.
    Oversized,
    /// The signature is missing or invalid for the stated author.
    WronglySigned,
    /// A sequence number of the wrong length.
    Unnumbered,
    /// On a topic to which this node never subscribed.
    UnknownTopic,
    /// Created later than now, by more than the tolerated clock difference.
    Future,
    /// Its lifetime is over.
    Expired,
    /// Its author's key is not an ed25519 key.
    AuthorKeyType,
    /// Its author is graylisted.
    AuthorGraylisted,
    /// The forwarding peer's score is below the graylist threshold.
    SenderGraylisted,
    /// On a validators-only topic, but the author is not a current validator.
    NotValidator,
    /// Over the author's rate limit, or over the common limit of all unbound authors.
    Allowance,
    /// Too many messages are waiting for validation.
    Overloaded,
    /// This node published it before a restart.
    OwnMessage,
}

impl Reason {
    /// The metric label.
    pub fn label(self) -> &'static str {
        match self {
            Self::Malformed => "malformed",
            Self::UnknownVersion => "unknown_version",
            Self::Oversized => "oversized",
            Self::WronglySigned => "wrongly_signed",
            Self::Unnumbered => "unnumbered",
            Self::UnknownTopic => "unknown_topic",
            Self::Future => "future",
            Self::Expired => "expired",
            Self::AuthorKeyType => "author_key_type",
            Self::AuthorGraylisted => "author_graylisted",
            Self::SenderGraylisted => "sender_graylisted",
            Self::NotValidator => "not_validator",
            Self::Allowance => "allowance",
            Self::Overloaded => "overloaded",
            Self::OwnMessage => "own_message",
        }
    }

    /// What was wrong with the messages, to complete a sentence that begins with their number.
    pub fn description(self) -> &'static str {
        match self {
            Self::Malformed => "malformed",
            Self::UnknownVersion => "of a version this node does not know",
            Self::Oversized => "larger than the topic's limit",
            Self::WronglySigned => "with an invalid signature",
            Self::Unnumbered => "with an invalid sequence number",
            Self::UnknownTopic => "on a topic this node does not listen to",
            Self::Future => "dated in the future (check the clocks)",
            Self::Expired => "expired",
            Self::AuthorKeyType => "by authors without an ed25519 key",
            Self::AuthorGraylisted => "by graylisted authors",
            Self::SenderGraylisted => "sent while it was graylisted",
            Self::NotValidator => "on a validators-only topic, but not from a validator",
            Self::Allowance => "over the author's rate limit",
            Self::Overloaded => "more than this node could validate at that moment",
            Self::OwnMessage => "this node's own, from before a restart",
        }
    }
}

/// Validates single messages. The caller passes the time.
#[derive(Clone)]
pub(crate) struct MessageValidator {
    config: Config,
    chain: Protocols,
    own_key: OverlayKey,
    reputation: Arc<dyn Reputation>,
}

impl MessageValidator {
    pub(crate) fn new(
        config: &Config,
        chain: Protocols,
        own_key: OverlayKey,
        reputation: Arc<dyn Reputation>,
    ) -> Self {
        Self { config: config.clone(), chain, own_key, reputation }
    }

    pub(crate) fn config(&self) -> &Config {
        &self.config
    }

    pub(crate) fn chain(&self) -> &Protocols {
        &self.chain
    }

    /// Checks that a key may publish on a topic, and returns whether it is bound.
    pub(crate) fn check_author(&self, topic: Topic, author: &OverlayKey) -> Result<bool, Refusal> {
        let standing = self.reputation.standing(author);
        if standing.is_some_and(|s| s.graylisted()) {
            return Err(Refusal::Ignore(Reason::AuthorGraylisted));
        }
        if topic.needs_validator() && !self.reputation.is_validator(author) {
            // Not rejected: a node that is behind has an outdated list of validators.
            return Err(Refusal::Ignore(Reason::NotValidator));
        }
        Ok(standing.is_some())
    }

    /// Checks the times. `now_ms` is in milliseconds since the Unix epoch.
    pub(crate) fn check_age(&self, header: Header, now_ms: u64) -> Result<(), Refusal> {
        if header.created_ms > now_ms.saturating_add(millis(self.config.max_skew).into()) {
            return Err(Refusal::Ignore(Reason::Future));
        }
        if header.expires_ms(millis(self.config.max_ttl)) < now_ms {
            return Err(Refusal::Ignore(Reason::Expired));
        }
        Ok(())
    }

    /// Checks length and format. Of a large payload, the beginning suffices.
    pub(crate) fn check_payload(
        &self,
        topic: Topic,
        header: Header,
        payload: &[u8],
    ) -> Result<(), Refusal> {
        if header.payload_len > self.config.max_payload(topic) {
            return Err(Refusal::Ignore(Reason::Oversized));
        }
        if !topic.accepts_payload(payload) {
            return Err(Refusal::Reject(Reason::Malformed));
        }
        Ok(())
    }

    /// Does all checks of a message.
    pub(crate) fn validate(&self, job: &ValidationJob, now_ms: u64) -> Result<Arrival, Refusal> {
        let topic = job.topic;
        let author = key_of(&job.author).ok_or(Refusal::Reject(Reason::AuthorKeyType))?;
        // Cheap checks of the author come first, so that a refused message is not parsed.
        self.check_author(topic, &author)?;
        let envelope = EnvelopeRef::parse(&job.data)?;
        // Its offer has come in time.
        if !matches!(job.origin, Origin::Pieces(_)) {
            self.check_age(envelope.header(), now_ms)?;
        }
        self.check_payload(topic, envelope.header(), envelope.payload)?;

        let hash = envelope.hash(&self.chain, topic.name());
        if !is_signature_of(&author, &hash, envelope.signature) {
            return Err(Refusal::Reject(Reason::WronglySigned));
        }
        // After the signature, so that forging such a message is penalised.
        if author == self.own_key && matches!(job.origin, Origin::Gossipsub(_)) {
            return Err(Refusal::Ignore(Reason::OwnMessage));
        }

        let message = Message {
            topic,
            author: job.author,
            author_key: author,
            created_ms: envelope.created_ms,
            payload: job.data.slice_ref(envelope.payload),
        };
        let pubsub = job.pubsub.iter().copied().find(|it| it.is_valid(&author, topic, &job.data));
        Ok(self.arrival(message, &job.data, &envelope, pubsub))
    }

    /// Prepares a valid message for the log. `envelope` is the parsed `data`.
    pub(crate) fn arrival(
        &self,
        message: Message,
        data: &Bytes,
        envelope: &EnvelopeRef<'_>,
        pubsub: Option<PubsubSignature>,
    ) -> Arrival {
        let author = message.author_key;
        let topic = message.topic.name();
        let split = || Pieces::new(hash_prefix(&self.chain, topic), author, data, pubsub);
        let pieces = (message.payload.len() > MAX_SMALL_PAYLOAD).then(split).flatten();
        let hash = pieces
            .as_ref()
            .map_or_else(|| envelope.hash(&self.chain, topic), |it| it.offer.hash.into());

        let stored = Stored {
            key: Key::new(&author, &hash),
            expires_ms: envelope.expires_ms(millis(self.config.max_ttl)),
            data: data.clone(),
            pieces: pieces.map(Arc::new),
        };
        let is_bound = self.reputation.standing(&author).is_some();
        let is_authored = author == self.own_key;
        let is_own = is_authored && !message.payload.ends_with(&USER_MARKER);
        Arrival { message, stored, is_bound, is_authored, is_own, is_hidden: false }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::{
        ContentAnnouncement, Envelope, Identity, Standing,
        simulated_chain::{GENESIS, StaticReputation},
    };
    use proptest::prelude::*;

    const NOW: u64 = 1_800_000_000_000;

    pub(crate) fn identity(author: u8) -> Identity {
        Identity::from_secret([author; 32]).unwrap()
    }

    pub(crate) fn key(author: u8) -> OverlayKey {
        identity(author).key()
    }

    pub(crate) fn job(author: u8, data: Vec<u8>) -> ValidationJob {
        let author = identity(author).peer_id();
        ValidationJob {
            topic: Topic::Tasks,
            from: author,
            author,
            origin: Origin::Gossipsub(MessageId::new(b"id")),
            pubsub: Vec::new(),
            data: data.into(),
            received: Instant::now(),
        }
    }

    pub(crate) fn signed_job(
        author: u8,
        payload: Vec<u8>,
        created_ms: u64,
        ttl_ms: u32,
    ) -> ValidationJob {
        let (envelope, chain) =
            (Envelope::new(payload, created_ms, ttl_ms), Protocols::new(&GENESIS));
        job(author, envelope.sign(&chain, Topic::Tasks.name(), identity(author).keypair()).unwrap())
    }

    fn envelope(author: u8, n: u32) -> ValidationJob {
        signed_job(author, n.to_be_bytes().to_vec(), NOW, 1000)
    }

    pub(crate) fn validator(config: &Config, chain: &Arc<StaticReputation>) -> MessageValidator {
        MessageValidator::new(config, Protocols::new(&GENESIS), key(9), chain.clone())
    }

    fn signed_envelope(topic: Topic, payload: Vec<u8>, created_ms: u64, ttl_ms: u32) -> Vec<u8> {
        let envelope = Envelope::new(payload, created_ms, ttl_ms);
        envelope.sign(&Protocols::new(&GENESIS), topic.name(), identity(1).keypair()).unwrap()
    }

    fn message(topic: Topic, data: &[u8]) -> ValidationJob {
        ValidationJob { topic, ..job(1, data.to_vec()) }
    }

    fn validate_now(job: ValidationJob, chain: &Arc<StaticReputation>) -> Option<Refusal> {
        validator(&Config::default(), chain).validate(&job, NOW).err()
    }

    #[test]
    fn fresh_envelope_is_accepted() {
        let bytes = signed_envelope(Topic::Video, vec![2, 1], NOW - 5, 1000);
        let job = message(Topic::Video, &bytes);
        let data = job.data.clone();
        let view =
            validator(&Config::default(), &Arc::default()).validate(&job, NOW).unwrap().message;
        assert_eq!((view.created_ms, &view.payload[..]), (NOW - 5, &[2, 1][..]));
        assert!(data.as_ptr_range().contains(&view.payload.as_ptr()), "it is not copied");
    }

    #[test]
    fn garbage_is_rejected_and_other_versions_ignored() {
        let verdict = |data| validate_now(message(Topic::Tasks, data), &Arc::default());
        assert_eq!(verdict(&[1, 2, 3]), Some(Refusal::Reject(Reason::Malformed)));
        assert_eq!(verdict(&[9, 2, 3]), Some(Refusal::Ignore(Reason::UnknownVersion)));
    }

    #[test]
    fn truncated_announcement_is_rejected_on_video_only() {
        let reputation = Arc::new(StaticReputation::default());
        let truncated = ContentAnnouncement::new([7; 32], 1, 1).to_bytes()[..9].to_vec();
        let on = |topic| {
            let bytes = signed_envelope(topic, truncated.clone(), NOW, 1000);
            match validate_now(message(topic, &bytes), &reputation) {
                None => None,
                Some(Refusal::Ignore(reason)) => panic!("ignored for {reason:?}"),
                Some(Refusal::Reject(reason)) => Some(reason),
            }
        };
        assert_eq!((on(Topic::Video), on(Topic::Tasks)), (Some(Reason::Malformed), None));
    }

    #[test]
    fn age_limits_override_the_stated_lifetime() {
        let reputation = Arc::new(StaticReputation::default());
        let at = |created_ms, ttl_ms| {
            let bytes = signed_envelope(Topic::Tasks, vec![], created_ms, ttl_ms);
            match validate_now(message(Topic::Tasks, &bytes), &reputation) {
                None => None,
                Some(Refusal::Ignore(reason)) => Some(reason),
                Some(Refusal::Reject(reason)) => panic!("rejected for {reason:?}"),
            }
        };
        assert_eq!(at(NOW - 1001, 1000), Some(Reason::Expired));
        assert_eq!(at(NOW - 120_001, u32::MAX), Some(Reason::Expired));
        assert_eq!(at(NOW + 10_001, 1000), Some(Reason::Future));
        assert_eq!(at(NOW + 9_999, 1000), None);
        assert_eq!(at(u64::MAX, u32::MAX), Some(Reason::Future));
        assert_eq!(at(0, u32::MAX), Some(Reason::Expired));
    }

    #[test]
    fn votes_need_a_validator() {
        let bytes = signed_envelope(Topic::Bft, vec![], NOW, 1000);
        let reputation = Arc::new(StaticReputation::default());
        let vote = || message(Topic::Bft, &bytes);
        assert_eq!(validate_now(vote(), &reputation), Some(Refusal::Ignore(Reason::NotValidator)));
        reputation.set_validator(key(1), true);
        assert_eq!(validate_now(vote(), &reputation), None);
    }

    #[test]
    fn graylisted_author_is_ignored_without_penalty() {
        let bytes = signed_envelope(Topic::Video, vec![], NOW, 1000);
        let reputation = Arc::new(StaticReputation::default());
        reputation.set(key(1), Some(Standing { seeder: 0, ..Standing::NEUTRAL }));
        assert_eq!(
            validate_now(message(Topic::Video, &bytes), &reputation),
            Some(Refusal::Ignore(Reason::AuthorGraylisted))
        );
    }

    #[test]
    fn invalid_signature_is_rejected() {
        let reputation = Arc::new(StaticReputation::default());
        let bytes = signed_envelope(Topic::Video, vec![2], NOW, 1000);
        let rejected = Some(Refusal::Reject(Reason::WronglySigned));
        let on_other_topic = message(Topic::Tasks, &bytes);
        assert_eq!(validate_now(on_other_topic, &reputation), rejected);
        let other = identity(2).peer_id();
        let by_other_author = ValidationJob { author: other, ..message(Topic::Video, &bytes) };
        assert_eq!(validate_now(by_other_author, &reputation), rejected);
        let mut changed = bytes.clone();
        changed[14] ^= 1;
        assert_eq!(validate_now(message(Topic::Video, &changed), &reputation), rejected);
    }

    #[test]
    fn other_key_types_are_rejected() {
        let bytes = signed_envelope(Topic::Video, vec![], NOW, 1000);
        let rsa = libp2p::multihash::Multihash::wrap(0x12, &[1; 32]).unwrap();
        let author = PeerId::from_multihash(rsa).unwrap();
        let message = ValidationJob { author, ..message(Topic::Video, &bytes) };
        assert_eq!(
            validate_now(message, &Arc::default()),
            Some(Refusal::Reject(Reason::AuthorKeyType))
        );
    }

    #[test]
    fn own_message_is_accepted_only_when_it_is_caught_up() {
        let validator = validator(&Config::default(), &Arc::default());
        let pushed = validator.validate(&envelope(9, 1), NOW);
        assert_eq!(pushed.err(), Some(Refusal::Ignore(Reason::OwnMessage)));
        let pulled = ValidationJob { origin: Origin::CatchUp(Key([0; 16])), ..envelope(9, 1) };
        assert!(validator.validate(&pulled, NOW).unwrap().is_own);
    }

    #[test]
    fn large_message_keeps_only_a_valid_signature_of_gossipsub() {
        let job = || signed_job(1, vec![7; MAX_SMALL_PAYLOAD + 1], NOW, 1000);
        let right = PubsubSignature::new(&identity(1), Topic::Tasks, &job().data).unwrap();
        let wrong = PubsubSignature { sequence_number: 1, ..right };
        let kept = |pubsub| {
            let validator = validator(&Config::default(), &Arc::default());
            let arrival = validator.validate(&ValidationJob { pubsub, ..job() }, NOW).unwrap();
            arrival.stored.pieces.unwrap().offer.pubsub
        };
        assert_eq!(kept(vec![wrong, right]), Some(right));
        assert_eq!(kept(vec![wrong]), None);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(data: Vec<u8>, now: u64) {
            let job = message(Topic::Challenges, &data);
            prop_assert!(validator(&Config::default(), &Arc::default()).validate(&job, now).is_err());
        }
    }
}
