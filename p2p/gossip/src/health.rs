//! What has gone wrong on a topic, for the status and the log. The caller passes the time.

use crate::validate::Reason;
use schemars::JsonSchema;
use serde::Serialize;
use std::time::{Duration, Instant};

/// Time with subscribers but without a mesh after which the log warns. It exceeds the minute for
/// which gossipsub does not ask a peer again that has declined.
const WARN_AFTER: Duration = Duration::from_secs(90);

/// The state of one topic, in `PeersHandle::status`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct TopicStatus {
    /// Short name of the topic, for example `video`.
    pub topic: &'static str,
    /// Peers in this node's mesh.
    pub mesh: usize,
    /// Connected peers that subscribe to it.
    pub subscribers: usize,
    /// Subscribers that get its messages also outside the mesh: neighbours on the ring, and leaves.
    pub direct: usize,
    /// Time for which it has had subscribers but no mesh, in seconds; `None` otherwise.
    pub without_mesh_secs: Option<u64>,
    /// Messages of this node that wait for its rate limit.
    pub waiting: usize,
    /// The last message that this node could not publish because of its limits.
    pub last_unpublished: Option<TopicFailure>,
    /// The last received message that was dropped although its author may be honest.
    pub last_dropped: Option<TopicFailure>,
}

/// A message that has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct TopicFailure {
    /// For a message of this node `rate_limited`, `not_bound` or `queues_full`. For a received one
    /// `allowance`, `overloaded`, `future` or `expired`.
    pub reason: &'static str,
    /// Time since then, in seconds.
    pub secs_ago: u64,
}

/// The reason and the time of a failure.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Incident {
    pub(crate) reason: &'static str,
    pub(crate) at: Instant,
}

impl Incident {
    pub(crate) fn view(self, now: Instant) -> TopicFailure {
        TopicFailure { reason: self.reason, secs_ago: (now - self.at).as_secs() }
    }
}

/// The recent failures of one topic.
#[derive(Debug, Default)]
pub(crate) struct TopicHealth {
    pub(crate) without_mesh_since: Option<Instant>,
    pub(crate) last_unpublished: Option<Incident>,
    pub(crate) last_dropped: Option<Incident>,
    has_warned: bool,
}

impl TopicHealth {
    /// Records whether the topic has subscribers but no mesh. Returns true once if that lasts.
    pub(crate) fn on_tick(&mut self, lacks_mesh: bool, now: Instant) -> bool {
        self.without_mesh_since = lacks_mesh.then(|| self.without_mesh_since.unwrap_or(now));
        let has_lasted = self.without_mesh_since.is_some_and(|since| now - since >= WARN_AFTER);
        !std::mem::replace(&mut self.has_warned, has_lasted) && has_lasted
    }

    /// Records a received message that was not accepted.
    pub(crate) fn on_refused(&mut self, reason: Reason, now: Instant) {
        if matches!(
            reason,
            Reason::Allowance | Reason::Overloaded | Reason::Future | Reason::Expired
        ) {
            self.last_dropped = Some(Incident { reason: reason.label(), at: now });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_long_time_without_a_mesh_warns_once() {
        let start = Instant::now();
        let mut health = TopicHealth::default();
        let warns = |secs: &u64| health.on_tick(*secs != 200, start + Duration::from_secs(*secs));
        assert_eq!((0..400).filter(warns).collect::<Vec<_>>(), [90, 291]);
    }
}
