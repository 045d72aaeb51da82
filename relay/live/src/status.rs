//! What a node reports of a stream.

use crate::window::Window;
use schemars::JsonSchema;
use serde::Serialize;

/// A stream that this node carries.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct StreamStatus {
    /// Address of the channel's account.
    pub account: String,
    /// Name of the channel.
    pub name: String,
    /// Title of the show.
    pub title: Option<String>,
    /// Address of the show's chat; always https.
    pub chat: Option<String>,
    /// Id of the stream: its start in milliseconds since 1970.
    pub stream: u64,
    /// Whether it has ended.
    pub is_ended: bool,
    /// Whether nothing new has arrived for 5 s, although it has not ended.
    pub is_paused: bool,
    /// Content id of its film, once that is published.
    pub film: Option<String>,
    /// Time from the sender to this node, in milliseconds, by the clocks of both.
    pub delay_ms: u64,
    /// Number of steps from the sender: 1 for its super-node.
    pub depth: u8,
    /// Viewers here, and those that the following relays report.
    pub viewers: u32,
    /// Its qualities beside the first one, the best first.
    pub qualities: Vec<QualityStatus>,
}

/// A further quality of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct QualityStatus {
    /// Its number, from 1.
    pub number: u8,
    /// Width of its picture in pixels; 0 for sound alone.
    pub width: u16,
    /// Height of its picture in pixels; 0 for sound alone.
    pub height: u16,
    /// The rate that the sender expects, in bits per second.
    pub bit_rate: u32,
    /// Whether this node serves it now.
    pub is_available: bool,
}

impl StreamStatus {
    /// The status of a window of the channel with this address and name, without further qualities.
    pub fn new(window: &Window, account: &str, name: &str, viewers: u32, unix_ms: u64) -> Self {
        Self {
            account: account.into(),
            name: name.into(),
            title: window.show.title.clone(),
            chat: window.show.chat.clone(),
            stream: window.head.stream,
            is_ended: window.head.is_ended,
            is_paused: window.is_paused(unix_ms),
            film: window.head.film.map(|id| id.to_string()),
            delay_ms: window.delay.as_millis().try_into().unwrap_or(u64::MAX),
            depth: window.depth,
            viewers,
            qualities: Vec::new(),
        }
    }
}

/// A change of a stream that this node carries.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case", tag = "event")]
#[schemars(rename = "StreamEvent")]
pub enum Event {
    /// This node has begun to carry it.
    Started(StreamStatus),
    /// It has ended, or this node no longer carries it.
    Ended(StreamStatus),
    /// Its film is published.
    Film(StreamStatus),
}

impl Event {
    /// The events that lead from one status of a channel to the next.
    pub fn between(before: Option<&StreamStatus>, after: Option<&StreamStatus>) -> Vec<Self> {
        let was_running = before.filter(|status| !status.is_ended);
        let is_running = after.filter(|status| !status.is_ended);
        let is_same_stream =
            before.map(|status| status.stream) == after.map(|status| status.stream);

        let mut events = Vec::new();
        if !is_same_stream {
            events.extend(was_running.cloned().map(Self::Ended));
            events.extend(is_running.cloned().map(Self::Started));
        } else if was_running.is_some() && is_running.is_none() {
            events.extend(after.cloned().map(Self::Ended));
        }

        let known_film = before.and_then(|status| status.film.as_ref());
        let has_new_film =
            |status: &&StreamStatus| status.film.is_some() && status.film.as_ref() != known_film;
        events.extend(after.filter(has_new_film).cloned().map(Self::Film));
        events
    }
}
