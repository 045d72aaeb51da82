//! What gossip knows of users' messages: how to recognise one, and where the operator allows them.
//!
//! For peers they are ordinary messages of the node that has taken them. `nsn-overlay` checks their signatures.

use crate::Topic;
use serde::{Deserialize, Serialize};
use std::str::FromStr;

/// The last bytes of a user's message.
pub const USER_MARKER: [u8; 10] = *b"nsn/user/1";

/// Length of the proof that follows the application's bytes in a user's message, with the marker.
pub const USER_PROOF_LEN: usize = 217;

/// Maximum length of a prefix of users, in bytes.
const MAX_LEN: usize = 64;

/// A prefix under which users may send on a topic, written as `tasks:chat/`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct UserPrefix {
    topic: Topic,
    prefix: String,
}

impl UserPrefix {
    /// Whether `bytes` can be a prefix of users. A wallet shows it, so it has only visible ASCII characters.
    pub fn is_valid(bytes: &[u8]) -> bool {
        (1..=MAX_LEN).contains(&bytes.len()) && bytes.iter().all(u8::is_ascii_graphic)
    }

    /// Whether it allows a user to send `body` on `topic`.
    pub fn allows(&self, topic: Topic, body: &[u8]) -> bool {
        topic == self.topic && body.starts_with(self.prefix.as_bytes())
    }
}

impl TryFrom<String> for UserPrefix {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let (topic, prefix) =
            text.split_once(':').ok_or("write a topic and a prefix, such as \"tasks:chat/\"")?;
        let topic = Topic::from_str(topic).map_err(|error| error.to_string())?;
        if topic.needs_validator() {
            return Err(format!("only validators may send on {topic}"));
        }
        if !Self::is_valid(prefix.as_bytes()) {
            return Err(format!("a prefix has 1 to {MAX_LEN} ASCII characters, and no space"));
        }
        Ok(Self { topic, prefix: prefix.to_owned() })
    }
}

impl From<UserPrefix> for String {
    fn from(UserPrefix { topic, prefix }: UserPrefix) -> Self {
        format!("{}:{prefix}", topic.label())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<UserPrefix, String> {
        text.to_owned().try_into()
    }

    #[test]
    fn prefix_holds_for_one_topic() {
        let prefix = parse("tasks:chat:").unwrap();
        assert!(prefix.allows(Topic::Tasks, b"chat:hello"));
        assert!(!prefix.allows(Topic::Tasks, b"chat"));
        assert!(!prefix.allows(Topic::Recipes, b"chat:hello"));
        assert_eq!(String::from(prefix), "tasks:chat:");
    }

    #[test]
    fn votes_announcements_and_whole_topics_cannot_be_allowed() {
        for text in ["bft:chat/", "video:\u{1}", "tasks:", "tasks", "tasks: chat/", "chat:tasks"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
