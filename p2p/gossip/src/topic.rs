//! The gossip topics, fixed by the protocol.

use super::{AnnouncementError, ContentAnnouncement};
use codec::{Decode, Encode};
use libp2p::gossipsub::{IdentTopic, TopicHash};
use serde::{Deserialize, Serialize};
use std::{fmt, str::FromStr};
use thiserror::Error;

/// The gossipsub behaviour that carries a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Channel {
    /// Small messages, published to all subscribed peers (flood publishing).
    Control,
    /// Large messages, sent through the mesh only.
    Bulk,
}

impl Channel {
    /// The short name, for metrics and RPC.
    pub fn label(self) -> &'static str {
        match self {
            Self::Control => "control",
            Self::Bulk => "bulk",
        }
    }
}

/// A gossip topic.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize, Encode, Decode,
)]
#[serde(rename_all = "lowercase")]
pub enum Topic {
    /// Recipes for content, for use by other programs.
    Recipes,
    /// Announcements of new content. The only topic of [`Channel::Bulk`].
    Video,
    /// Votes. Only keys bound to current validators may publish.
    Bft,
    /// Attestations.
    Attestations,
    /// Challenges, for use by other programs.
    Challenges,
    /// Tasks, for use by other programs.
    Tasks,
}

/// The keys that may publish on a topic.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Authors {
    Any,
    Validators,
}

/// The rules of one topic.
struct Rules {
    topic: Topic,
    label: &'static str,
    name: &'static str,
    channel: Channel,
    authors: Authors,
    weight: f64,
    expected_rate: f64,
    accepts_payload: fn(&[u8]) -> bool,
}

/// The rules of a topic for other programs: any node may send any bytes.
const fn open(topic: Topic, label: &'static str, name: &'static str, expected_rate: f64) -> Rules {
    Rules {
        topic,
        label,
        name,
        channel: Channel::Control,
        authors: Authors::Any,
        weight: 1.0,
        expected_rate,
        accepts_payload: |_| true,
    }
}

/// The rules of all topics, in the order of their declaration. A new topic is a variant and a last row here.
///
/// The rate of `video` counts announcements and the chunks of a few live streams. That of `bft` counts the votes of
/// some tens of validators in each block of three seconds.
const TABLE: &[Rules] = &[
    open(Topic::Recipes, "recipes", "/nsn/recipes/1.0.0", 1.0),
    Rules {
        channel: Channel::Bulk,
        weight: 2.0,
        accepts_payload: is_no_malformed_announcement,
        ..open(Topic::Video, "video", "/nsn/video/1.0.0", 10.0)
    },
    Rules {
        authors: Authors::Validators,
        weight: 3.0,
        ..open(Topic::Bft, "bft", "/nsn/bft/1.0.0", 20.0)
    },
    open(Topic::Attestations, "attestations", "/nsn/attestations/1.0.0", 5.0),
    open(Topic::Challenges, "challenges", "/nsn/challenges/1.0.0", 1.0),
    open(Topic::Tasks, "tasks", "/nsn/tasks/1.0.0", 2.0),
];

/// Announcements of unknown versions pass.
fn is_no_malformed_announcement(payload: &[u8]) -> bool {
    ContentAnnouncement::from_bytes(payload) != Err(AnnouncementError::Malformed)
}

/// A name that is not a topic.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("unknown gossip topic {0:?}; use {labels}", labels = Topic::labels())]
pub struct UnknownTopic(String);

impl Topic {
    /// All topics, in the order of their declaration.
    #[expect(clippy::indexing_slicing, reason = "evaluated by the compiler")]
    pub const ALL: [Self; TABLE.len()] = {
        let mut all = [Self::Recipes; TABLE.len()];
        let mut row = 0;
        while row < TABLE.len() {
            assert!(TABLE[row].topic as usize == row, "the rows are in the order of the variants");
            all[row] = TABLE[row].topic;
            row += 1;
        }
        all
    };

    #[expect(clippy::indexing_slicing, reason = "the table has a row for each variant")]
    fn rules(self) -> &'static Rules {
        &TABLE[self as usize]
    }

    /// The short names of all topics, as a list in English.
    pub fn labels() -> String {
        let [others @ .., last] = Self::ALL.map(Self::label);
        format!("{} or {last}", others.join(", "))
    }

    /// The topic's name on the wire.
    pub fn name(self) -> &'static str {
        self.rules().name
    }

    /// The short name, for metrics, RPC and logs.
    pub fn label(self) -> &'static str {
        self.rules().label
    }

    /// The behaviour that carries it.
    pub fn channel(self) -> Channel {
        self.rules().channel
    }

    /// Whether `payload` is valid for the topic. Only `video` has a format that every node checks:
    /// content announcements. Announcements of unknown versions pass. The other topics carry
    /// payloads that other programs define.
    pub fn accepts_payload(self, payload: &[u8]) -> bool {
        (self.rules().accepts_payload)(payload)
    }

    /// Weight of the topic in a peer's score.
    pub fn weight(self) -> f64 {
        self.rules().weight
    }

    /// Expected messages a second in the whole network, from which the score parameters follow.
    pub(crate) fn expected_rate(self) -> f64 {
        self.rules().expected_rate
    }

    /// Whether only keys that are bound to current validators may publish.
    pub(crate) fn needs_validator(self) -> bool {
        self.rules().authors == Authors::Validators
    }

    pub(crate) fn ident(self) -> IdentTopic {
        IdentTopic::new(self.name())
    }

    pub(crate) fn hash(self) -> TopicHash {
        self.ident().hash()
    }

    /// The topic of a wire name. gossipsub's hash of these topics is their name.
    pub(crate) fn from_hash(hash: &TopicHash) -> Option<Self> {
        Self::ALL.into_iter().find(|t| t.name() == hash.as_str())
    }
}

/// One value for each topic.
#[derive(Clone, Debug)]
pub(crate) struct ByTopic<T>([T; Topic::ALL.len()]);

#[expect(clippy::indexing_slicing, reason = "the array has an element for each variant")]
impl<T> ByTopic<T> {
    /// Makes the value of each topic.
    pub(crate) fn new(make: impl FnMut(Topic) -> T) -> Self {
        Self(Topic::ALL.map(make))
    }

    pub(crate) fn of(&self, topic: Topic) -> &T {
        &self.0[topic as usize]
    }

    pub(crate) fn of_mut(&mut self, topic: Topic) -> &mut T {
        &mut self.0[topic as usize]
    }
}

impl fmt::Display for Topic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.label())
    }
}

impl FromStr for Topic {
    type Err = UnknownTopic;

    /// Accepts the short name and the name on the wire.
    fn from_str(s: &str) -> Result<Self, UnknownTopic> {
        Self::ALL
            .into_iter()
            .find(|t| t.label() == s || t.name() == s)
            .ok_or_else(|| UnknownTopic(s.chars().take(64).collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_parse_to_their_topic() {
        for topic in Topic::ALL {
            assert_eq!(topic.label().parse(), Ok(topic));
            assert_eq!(topic.name().parse(), Ok(topic));
            assert_eq!(Topic::from_hash(&topic.hash()), Some(topic));
        }
        assert!("nonsense".parse::<Topic>().is_err());
        assert_eq!(Topic::from_hash(&IdentTopic::new("video").hash()), None);
    }

    #[test]
    fn each_topic_has_its_own_value() {
        let mut labels = ByTopic::new(Topic::label);
        for topic in Topic::ALL {
            assert_eq!(*labels.of(topic), topic.label());
            *labels.of_mut(topic) = topic.name();
        }
        assert!(Topic::ALL.into_iter().all(|topic| *labels.of(topic) == topic.name()));
    }

    #[test]
    fn only_video_checks_the_payload_format() {
        let announcement = ContentAnnouncement::new([7; 32], 1, 1).to_bytes();
        assert!(Topic::Video.accepts_payload(&announcement));
        assert!(!Topic::Video.accepts_payload(&[]), "empty payload");
        assert!(!Topic::Video.accepts_payload(&announcement[..announcement.len() - 1]));
        assert!(Topic::Video.accepts_payload(&[ContentAnnouncement::VERSION + 1]));
        assert!(Topic::Tasks.accepts_payload(&[ContentAnnouncement::VERSION]));
    }

    #[test]
    fn only_video_is_bulk() {
        let bulk: Vec<_> =
            Topic::ALL.into_iter().filter(|t| t.channel() == Channel::Bulk).collect();
        assert_eq!(bulk, [Topic::Video]);
    }
}
