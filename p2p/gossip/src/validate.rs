//! Decides whether a message is delivered and forwarded.
//!
//! gossipsub has already checked that the message is new. The remaining checks are whether the
//! author may publish on the topic, the envelope's format and age, and last, because it takes
//! longest, the author's signature. Only valid messages count towards the author's rate limit.
//!
//! Rejecting lowers the score of the peer that forwarded the message, so it is for faults that
//! every honest peer detects, such as a malformed envelope.
//! Honest peers may disagree on the time and on the current validators; such messages are only
//! ignored.

use super::{Config, EnvelopeError, EnvelopeRef, Message, Topic, author_rates::AuthorRateLimiter};
use crate::{OverlayKey, PeerId, Protocols, Reputation, identity::key_of};
use libp2p::{bytes::Bytes, gossipsub::MessageId};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// A message to validate.
#[derive(Debug)]
pub(crate) struct ValidationJob {
    pub(crate) topic: Topic,
    /// The peer that forwarded it.
    pub(crate) from: PeerId,
    pub(crate) author: PeerId,
    pub(crate) id: MessageId,
    /// The signed envelope.
    pub(crate) data: Bytes,
    pub(crate) received: Instant,
}

/// Result of validating a message.
#[derive(Debug, PartialEq)]
pub(crate) enum Verdict {
    /// Deliver and forward.
    Accept(Message),
    /// Drop without a penalty.
    Ignore(Reason),
    /// Drop and penalise the peer that forwarded it.
    Reject(Reason),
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
pub(crate) struct MessageValidator {
    config: Config,
    chain: Protocols,
    own_key: OverlayKey,
    reputation: Arc<dyn Reputation>,
    rate_limiter: AuthorRateLimiter,
}

impl MessageValidator {
    pub(crate) fn new(
        config: &Config,
        chain: Protocols,
        own_key: OverlayKey,
        reputation: Arc<dyn Reputation>,
    ) -> Self {
        let rate_limiter = AuthorRateLimiter::new(config);
        Self { config: config.clone(), chain, own_key, reputation, rate_limiter }
    }

    /// Validates a message. `now_ms` is in milliseconds since the Unix epoch.
    pub(crate) fn validate(&mut self, job: &ValidationJob, now: Instant, now_ms: u64) -> Verdict {
        let Some(author) = key_of(&job.author) else {
            return Verdict::Reject(Reason::AuthorKeyType);
        };
        // Cheap checks of the author come first, so that a refused message is not parsed.
        let standing = self.reputation.standing(&author);
        if standing.is_some_and(|s| s.graylisted()) {
            return Verdict::Ignore(Reason::AuthorGraylisted);
        }
        if job.topic.needs_validator() && !self.reputation.is_validator(&author) {
            // Not rejected: a node that is behind has an outdated list of validators.
            return Verdict::Ignore(Reason::NotValidator);
        }
        let envelope = match EnvelopeRef::parse(&job.data) {
            Ok(envelope) => envelope,
            Err(EnvelopeError::Malformed) => return Verdict::Reject(Reason::Malformed),
            Err(EnvelopeError::Version(_)) => return Verdict::Ignore(Reason::UnknownVersion),
        };
        if envelope.created_ms > now_ms.saturating_add(millis(self.config.max_skew).into()) {
            return Verdict::Ignore(Reason::Future);
        }
        if envelope.expires_ms(millis(self.config.max_ttl)) < now_ms {
            return Verdict::Ignore(Reason::Expired);
        }
        if !job.topic.accepts_payload(envelope.payload) {
            return Verdict::Reject(Reason::Malformed);
        }
        if !envelope.is_signed_by(&author, &self.chain, job.topic.name()) {
            return Verdict::Reject(Reason::WronglySigned);
        }
        // After the signature, so that forging such a message is penalised.
        if author == self.own_key {
            return Verdict::Ignore(Reason::OwnMessage);
        }
        if !self.rate_limiter.take(
            author,
            standing.is_some(),
            job.topic,
            envelope.payload.len(),
            now,
        ) {
            return Verdict::Ignore(Reason::Allowance);
        }
        Verdict::Accept(Message {
            topic: job.topic,
            author: job.author,
            author_key: author,
            created_ms: envelope.created_ms,
            payload: job.data.slice_ref(envelope.payload),
        })
    }
}

/// Converts a duration to an envelope's milliseconds.
pub(super) fn millis(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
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
            id: MessageId::new(b"id"),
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

    fn validator(config: &Config, chain: &Arc<StaticReputation>) -> MessageValidator {
        MessageValidator::new(config, Protocols::new(&GENESIS), key(9), chain.clone())
    }

    fn signed_envelope(topic: Topic, payload: Vec<u8>, created_ms: u64, ttl_ms: u32) -> Vec<u8> {
        let envelope = Envelope::new(payload, created_ms, ttl_ms);
        envelope.sign(&Protocols::new(&GENESIS), topic.name(), identity(1).keypair()).unwrap()
    }

    fn message(topic: Topic, data: &[u8]) -> ValidationJob {
        ValidationJob { topic, ..job(1, data.to_vec()) }
    }

    fn validate_now(job: ValidationJob, chain: &Arc<StaticReputation>) -> Verdict {
        validator(&Config::default(), chain).validate(&job, Instant::now(), NOW)
    }

    #[test]
    fn fresh_envelope_is_accepted() {
        let bytes = signed_envelope(Topic::Video, vec![2, 1], NOW - 5, 1000);
        let job = message(Topic::Video, &bytes);
        let data = job.data.clone();
        let verdict = validate_now(job, &Arc::default());
        let Verdict::Accept(view) = verdict else { panic!("{verdict:?}") };
        assert_eq!((view.created_ms, &view.payload[..]), (NOW - 5, &[2, 1][..]));
        assert!(data.as_ptr_range().contains(&view.payload.as_ptr()), "it is not copied");
    }

    #[test]
    fn garbage_is_rejected_and_other_versions_ignored() {
        let verdict = |data| validate_now(message(Topic::Tasks, data), &Arc::default());
        assert_eq!(verdict(&[1, 2, 3]), Verdict::Reject(Reason::Malformed));
        assert_eq!(verdict(&[9, 2, 3]), Verdict::Ignore(Reason::UnknownVersion));
    }

    #[test]
    fn truncated_announcement_is_rejected_on_video_only() {
        let reputation = Arc::new(StaticReputation::default());
        let truncated = ContentAnnouncement::new([7; 32], 1, 1).to_bytes()[..9].to_vec();
        let on = |topic| {
            let bytes = signed_envelope(topic, truncated.clone(), NOW, 1000);
            match validate_now(message(topic, &bytes), &reputation) {
                Verdict::Accept(_) => None,
                Verdict::Ignore(reason) => panic!("ignored for {reason:?}"),
                Verdict::Reject(reason) => Some(reason),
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
                Verdict::Accept(_) => None,
                Verdict::Ignore(reason) => Some(reason),
                Verdict::Reject(reason) => panic!("rejected for {reason:?}"),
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
        assert_eq!(validate_now(vote(), &reputation), Verdict::Ignore(Reason::NotValidator));
        reputation.set_validator(key(1), true);
        assert!(matches!(validate_now(vote(), &reputation), Verdict::Accept(_)));
    }

    #[test]
    fn graylisted_author_is_ignored_without_penalty() {
        let bytes = signed_envelope(Topic::Video, vec![], NOW, 1000);
        let reputation = Arc::new(StaticReputation::default());
        reputation.set(key(1), Some(Standing { seeder: 0, ..Standing::NEUTRAL }));
        assert_eq!(
            validate_now(message(Topic::Video, &bytes), &reputation),
            Verdict::Ignore(Reason::AuthorGraylisted)
        );
    }

    #[test]
    fn invalid_signature_is_rejected() {
        let reputation = Arc::new(StaticReputation::default());
        let bytes = signed_envelope(Topic::Video, vec![2], NOW, 1000);
        let rejected = Verdict::Reject(Reason::WronglySigned);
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
        assert_eq!(validate_now(message, &Arc::default()), Verdict::Reject(Reason::AuthorKeyType));
    }

    #[test]
    fn bound_authors_have_a_higher_rate_limit() {
        let chain = Arc::new(StaticReputation::default());
        let config = Config { unbound_messages: 1, ..Config::default() };
        let mut validator = validator(&config, &chain);
        let now = Instant::now();
        let mut accepted = |author| {
            (0..600)
                .map(|n| validator.validate(&envelope(author, n), now, NOW))
                .filter(|verdict| matches!(verdict, Verdict::Accept(_)))
                .count()
        };
        assert_eq!(accepted(1), 16);
        chain.set(key(2), Some(Standing::NEUTRAL));
        assert_eq!(accepted(2), 512);
        let beyond = validator.validate(&envelope(1, 1000), now, NOW);
        assert!(matches!(beyond, Verdict::Ignore(Reason::Allowance)), "{beyond:?}");
    }

    #[test]
    fn forged_messages_are_rejected_and_own_ones_ignored() {
        let mut validator =
            validator(&Config { unbound_messages: 1, ..Config::default() }, &Arc::default());
        let now = Instant::now();
        let forged = |n| ValidationJob { author: identity(1).peer_id(), ..envelope(2, n) };
        for n in 0..100 {
            let outcome = validator.validate(&forged(n), now, NOW);
            assert_eq!(outcome, Verdict::Reject(Reason::WronglySigned));
        }
        let outcome = validator.validate(&envelope(1, 1), now, NOW);
        assert!(
            matches!(outcome, Verdict::Accept(_)),
            "forged messages use no rate limit of the author"
        );
        let own = validator.validate(&envelope(9, 1), now, NOW);
        assert!(matches!(own, Verdict::Ignore(Reason::OwnMessage)), "{own:?}");
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(data: Vec<u8>, now: u64) {
            let job = message(Topic::Challenges, &data);
            validator(&Config::default(), &Arc::default()).validate(&job, Instant::now(), now);
        }
    }
}
