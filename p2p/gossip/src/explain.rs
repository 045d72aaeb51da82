//! Explains a peer's gossip score.

use super::{
    Config,
    score::{self, ApplicationScore, Thresholds},
    validate::Reason,
};
use crate::Standing;
use schemars::JsonSchema;
use serde::Serialize;
use std::time::Duration;

/// Score of a peer in one gossipsub behaviour.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, JsonSchema)]
pub struct BehaviourScore {
    /// `control` or `bulk`.
    pub channel: &'static str,
    /// Total score, including the application score.
    pub score: f64,
    /// gossipsub's own part: positive for time in the mesh and first deliveries, negative for
    /// invalid messages, broken promises and full send queues.
    pub measured: f64,
}

/// Number of messages from a peer that were refused for one reason since it connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct RefusedCount {
    /// The reason, as in the metrics.
    pub reason: &'static str,
    /// Number of messages.
    pub count: u64,
}

/// A peer's gossip score and its components.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct PeerScore {
    /// The peer's id.
    pub peer_id: String,
    /// Whether the peer is connected. If not, this is the score it would have after reconnecting.
    pub connected: bool,
    /// The lower of the scores of both behaviours, which `PeerView` also
    /// shows.
    pub score: f64,
    /// Scores by behaviour.
    pub behaviours: Vec<BehaviourScore>,
    /// The application score, which is part of both.
    pub application: ApplicationScore,
    /// Reputation of the bound account; `None` if the peer is unbound.
    pub standing: Option<Standing>,
    /// Number of past faults, older ones counting less.
    pub guilt: f64,
    /// Score thresholds.
    pub thresholds: Thresholds,
    /// Topics in whose mesh of this node it is.
    pub meshes: Vec<&'static str>,
    /// Topics to which it subscribes.
    pub topics: Vec<&'static str>,
    /// Refused messages since it connected.
    pub refused: Vec<RefusedCount>,
    /// The explanation in plain sentences.
    pub words: Vec<String>,
}

/// Points below which a component is not mentioned.
const MIN_POINTS: f64 = 0.05;

/// Explains a score in sentences. `refused` are the peer's refused messages, by reason.
pub(super) fn words(facts: &PeerScore, refused: &[(Reason, u64)], config: &Config) -> Vec<String> {
    let mut words =
        vec![format!("Score {:.1}. The peer {}.", facts.score, score::effect(facts.score))];
    words.push(reputation(facts));
    for behaviour in facts.behaviours.iter().filter(|b| b.measured.abs() > MIN_POINTS) {
        let verb = if behaviour.measured > 0.0 { "earns it" } else { "costs it" };
        words.push(format!(
            "Behaviour on the {} topics {verb} {:.1} points.",
            behaviour.channel,
            behaviour.measured.abs()
        ));
    }
    for (reason, count) in refused {
        words.push(match count {
            1 => format!("1 message not accepted since it connected: {}.", reason.description()),
            n => format!("{n} messages not accepted since it connected: {}.", reason.description()),
        });
    }
    if facts.application.faults < -MIN_POINTS {
        words.push(format!(
            "Past faults count as {:.1} bad messages and cost {:.1} points; they persist across reconnects and halve every {}.",
            facts.guilt,
            -facts.application.faults,
            format_duration(config.ledger_half_life),
        ));
    }
    if let Some(reason) = facts.application.not_admitted {
        words.push(match reason {
            super::MeshRefusal::Unbound => {
                "Not admitted to any mesh: the limit for unbound peers is reached."
            }
            super::MeshRefusal::IpGroup => {
                "Not admitted to any mesh: the limit for peers of its subnet is reached."
            }
            super::MeshRefusal::Source => {
                "Not admitted to any mesh: it is unbound, and other peers misbehaved from its IP address."
            }
        }
        .to_owned());
    }
    words.push(match facts.meshes.as_slice() {
        [] => "It is in no mesh of this node.".to_owned(),
        topics => format!("It is in this node's mesh for {}.", topics.join(", ")),
    });
    words
}

fn reputation(facts: &PeerScore) -> String {
    let points = facts.application.reputation;
    match facts.standing {
        None => "It is not bound to an account and has no on-chain reputation.".to_owned(),
        Some(standing) if standing.graylisted() => format!(
            "Graylisted: a component of its on-chain reputation is below {}: {points:+.1} points.",
            crate::GRAYLIST_BELOW
        ),
        Some(standing) => {
            format!("On-chain reputation {} of 1000: {points:+.1} points.", standing.total)
        }
    }
}

fn format_duration(duration: Duration) -> String {
    match duration.as_secs() {
        secs if secs >= 120 => format!("{} minutes", secs / 60),
        secs => format!("{secs} seconds"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MeshRefusal;

    fn unbound(application: ApplicationScore) -> PeerScore {
        PeerScore {
            peer_id: String::new(),
            connected: true,
            score: application.total,
            behaviours: Vec::new(),
            application,
            standing: None,
            guilt: 0.0,
            thresholds: score::THRESHOLDS,
            meshes: Vec::new(),
            topics: Vec::new(),
            refused: Vec::new(),
            words: Vec::new(),
        }
    }

    #[test]
    fn garbage_from_a_peer_is_explained() {
        let application = ApplicationScore::new(None, 3.0, None);
        let behaviours =
            vec![BehaviourScore { channel: "control", score: -180.0, measured: -90.0 }];
        let peer = PeerScore { score: -180.0, behaviours, guilt: 3.0, ..unbound(application) };
        let refused = [(Reason::Malformed, 3), (Reason::Expired, 1)];
        let text = words(&peer, &refused, &Config::default()).join("\n");
        assert_eq!(
            text,
            "Score -180.0. The peer is graylisted: all its messages are ignored.\n\
             It is not bound to an account and has no on-chain reputation.\n\
             Behaviour on the control topics costs it 90.0 points.\n\
             3 messages not accepted since it connected: malformed.\n\
             1 message not accepted since it connected: expired.\n\
             Past faults count as 3.0 bad messages and cost 90.0 points; they persist across \
             reconnects and halve every 10 minutes.\n\
             It is in no mesh of this node."
        );
    }

    #[test]
    fn mesh_admission_is_explained() {
        for (not_admitted, wanted) in [
            (None, "may be in this node's meshes"),
            (Some(MeshRefusal::Unbound), "the limit for unbound peers is reached"),
            (Some(MeshRefusal::IpGroup), "the limit for peers of its subnet is reached"),
            (Some(MeshRefusal::Source), "misbehaved from its IP address"),
        ] {
            let application = ApplicationScore::new(Some(Standing::NEUTRAL), 0.0, not_admitted);
            let (standing, meshes) = (Some(Standing::NEUTRAL), vec!["video", "tasks"]);
            let peer = PeerScore { standing, meshes, ..unbound(application) };
            let text = words(&peer, &[], &Config::default()).join("\n");
            assert!(text.contains(wanted), "{text}");
            assert!(text.contains("500 of 1000: +1.0 points"), "{text}");
            assert!(text.contains("this node's mesh for video, tasks."), "{text}");
        }
    }
}
