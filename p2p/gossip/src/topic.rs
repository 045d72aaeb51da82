//! The gossip topics, fixed by the protocol.

use super::{AnnouncementError, ContentAnnouncement};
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
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Topic {
    /// Recipes for content, for use by other programs.
    Recipes,
    /// Announcements of new content, and live chunks. The only topic of [`Channel::Bulk`].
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

/// A name that is not a topic.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("unknown gossip topic {0:?}; use recipes, video, bft, attestations, challenges or tasks")]
pub struct UnknownTopic(String);

impl Topic {
    /// All topics, in the order of their declaration.
    pub const ALL: [Self; 6] =
        [Self::Recipes, Self::Video, Self::Bft, Self::Attestations, Self::Challenges, Self::Tasks];

    /// The topic's name on the wire.
    pub fn name(self) -> &'static str {
        match self {
            Self::Recipes => "/nsn/recipes/1.0.0",
            Self::Video => "/nsn/video/1.0.0",
            Self::Bft => "/nsn/bft/1.0.0",
            Self::Attestations => "/nsn/attestations/1.0.0",
            Self::Challenges => "/nsn/challenges/1.0.0",
            Self::Tasks => "/nsn/tasks/1.0.0",
        }
    }

    /// The short name, for metrics, RPC and logs.
    pub fn label(self) -> &'static str {
        match self {
            Self::Recipes => "recipes",
            Self::Video => "video",
            Self::Bft => "bft",
            Self::Attestations => "attestations",
            Self::Challenges => "challenges",
            Self::Tasks => "tasks",
        }
    }

    /// The behaviour that carries it.
    pub fn channel(self) -> Channel {
        if self == Self::Video { Channel::Bulk } else { Channel::Control }
    }

    /// Whether `payload` is valid for the topic. Only `video` has a format that every node checks:
    /// content announcements. Announcements of unknown versions pass. The other topics carry
    /// payloads that other programs define.
    pub fn accepts_payload(self, payload: &[u8]) -> bool {
        self != Self::Video
            || ContentAnnouncement::from_bytes(payload) != Err(AnnouncementError::Malformed)
    }

    /// Weight of the topic in a peer's score.
    pub fn weight(self) -> f64 {
        match self {
            Self::Bft => 3.0,
            Self::Video => 2.0,
            _ => 1.0,
        }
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
