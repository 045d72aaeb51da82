//! The words that page, command and log have in common.

use crate::{
    Cause, Change, Component, Halt, MissingCopies, Node, Overview, Role, State, Tally,
    WARNING_WEEKS,
};
use std::fmt::{self, Display};

/// Number of characters by which people tell ids apart.
const SHORT_LEN: usize = 6;

/// Maximum number of nodes that a sentence names.
const MAX_NAMED: usize = 5;

/// Age from which that of the count of copies is stated, in milliseconds.
const OLD_COUNT_MS: u64 = 90_000;

/// The time from `then_ms` to `now_ms`, such as `20 min`.
pub fn age(then_ms: u64, now_ms: u64) -> String {
    match now_ms.saturating_sub(then_ms) / 1000 {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds @ 120..7_200 => format!("{} min", seconds / 60),
        seconds @ 7_200..172_800 => format!("{} h", seconds / 3_600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// The beginning of an account's address.
pub fn short(address: &str) -> String {
    address.chars().take(SHORT_LEN).chain(['…']).collect()
}

fn count(number: u32, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

impl Overview {
    /// What has stopped and since when, as sentences; `None` while blocks are finalised.
    pub fn halt_text(&self) -> Option<String> {
        let Halt { finalized, since_ms, has_new_blocks } = self.halt?;
        let Some(since_ms) = since_ms else {
            return Some("This node has no block of the chain yet.".into());
        };

        let cause = match has_new_blocks {
            true => "Finality has halted",
            false => "The chain has halted, or this node does not get its blocks",
        };
        Some(format!(
            "{cause}: the last finalised block, {finalized}, is {} old. Repairs go on, and nothing is deleted.",
            age(since_ms, self.made_ms)
        ))
    }

    /// The films that are neither complete nor merely short of copies, and the age of the count, as sentences.
    /// `None` if there is nothing to say.
    pub fn copies_text(&self) -> Option<String> {
        let MissingCopies { lost, arriving, undelivered, unknown, counted_ms, .. } =
            self.missing_copies;
        let states = [
            (lost, "Lost"),
            (arriving, "Arriving"),
            (undelivered, "Never delivered"),
            (unknown, "Not counted yet"),
        ];
        let present = states.into_iter().filter(|(films, _)| *films > 0);
        let mut sentences: Vec<_> =
            present.map(|(films, state)| format!("{state}: {}.", count(films, "film"))).collect();

        if let Some(counted_ms) =
            counted_ms.filter(|it| self.made_ms.saturating_sub(*it) > OLD_COUNT_MS)
        {
            sentences.push(format!(
                "Losses of the last {} may be unknown.",
                age(counted_ms, self.made_ms)
            ));
        }
        (!sentences.is_empty()).then(|| sentences.join(" "))
    }

    /// The rent that ends soon, as a sentence; `None` if none does.
    pub fn rent_text(&self) -> Option<String> {
        let first = self.ending_rent.first.first()?;
        Some(format!(
            "The rent of {} ends within {WARNING_WEEKS} weeks; the next end is in {}.",
            count(self.ending_rent.count, "film"),
            age(self.made_ms, first.ends_ms)
        ))
    }

    /// Which validators do not vote, or that this is unknown, as a sentence; `None` if all vote.
    pub fn votes_text(&self) -> Option<String> {
        match self.silent_validators.as_deref() {
            None => Some(
                "This node does not see the validators' votes, so it judges them by their blocks."
                    .into(),
            ),
            Some([]) => None,
            Some(accounts) => {
                Some(format!("No vote on finality comes from {}.", accounts.join(", ")))
            }
        }
    }

    /// Which nodes are up but cannot be reached, and what to do: two sentences for each kind of fault.
    pub fn closed_ports_texts(&self) -> Vec<String> {
        let outbound_only = self.name_nodes(|node| node.is_outbound_only).map(|nodes| {
            format!("No connection can be opened to {nodes}. On such a server, `nsn-node doctor` names the ports to open.")
        });
        let https = self.name_nodes(|node| node.is_https_closed && !node.is_outbound_only).map(|nodes| {
            format!("The HTTPS address of {nodes} takes no connection. Check the DNS record of its name, and open its TCP port.")
        });
        let shards = self.name_nodes(|node| node.lacks_shard_addr() && !node.is_outbound_only).map(|nodes| {
            format!("No public address for shards is known of {nodes}. Open the UDP port of its shard service, by default 9003.")
        });
        [outbound_only, https, shards].into_iter().flatten().collect()
    }

    /// The short ids of the nodes that `is_wanted` selects; `None` if there is none.
    fn name_nodes(&self, is_wanted: impl Fn(&Node) -> bool) -> Option<String> {
        let wanted = self.nodes.iter().filter(|node| is_wanted(node));
        let names: Vec<_> = wanted.map(Node::short_id).collect();
        let more = names.len().saturating_sub(MAX_NAMED);
        let rest = if more > 0 { format!(" and {more} more") } else { String::new() };
        let named = names.get(..MAX_NAMED).unwrap_or(&names).join(", ");
        (!names.is_empty()).then(|| format!("{named}{rest}"))
    }

    /// How many further validators may fail, as a sentence. More than two thirds have to vote.
    pub fn finality_text(&self) -> String {
        if self.halt.is_some() {
            return "No blocks are being finalised.".into();
        }
        match (self.validators.len().saturating_sub(1) / 3).saturating_sub(self.validators_down) {
            0 => "Finality tolerates no failure of a validator.".into(),
            spare => format!("Finality tolerates the failure of {spare} of the validators."),
        }
    }
}

impl Node {
    /// The end of its PeerId. All of them begin alike.
    pub fn short_id(&self) -> String {
        let skipped = self.peer_id.chars().count().saturating_sub(SHORT_LEN);
        ['…'].into_iter().chain(self.peer_id.chars().skip(skipped)).collect()
    }

    /// The address by which people know it: the announced one, or the last one while it is not up.
    pub fn shown_url(&self) -> Option<&String> {
        self.urls.first().or(self.last_url.as_ref().filter(|_| self.state != State::Up))
    }

    /// Its roles, such as `validator, storage`.
    pub fn roles_text(&self) -> String {
        let name = |role: &Role| match role {
            Role::Validator => "validator",
            Role::Storage => "storage",
            Role::SuperNode => "super-node",
            Role::Relay => "relay",
        };
        let names: Vec<_> = self.roles.iter().map(name).collect();
        if names.is_empty() { "node".into() } else { names.join(", ") }
    }

    /// Whether it serves video, but announces no address for shards. Only such a node has a load.
    fn lacks_shard_addr(&self) -> bool {
        self.state == State::Up && self.load.is_some() && self.shard_addrs.is_empty()
    }

    /// Whether it is up, and none of its ports is known to be closed.
    pub fn is_sound(&self) -> bool {
        let is_closed = self.is_outbound_only || self.is_https_closed || self.lacks_shard_addr();
        self.state == State::Up && !is_closed
    }

    /// Its state, such as `unreachable, 20 min`.
    pub fn state_text(&self, now_ms: u64) -> String {
        let lacks_https = self.roles.contains(&Role::Relay) && self.urls.is_empty();
        match (self.state, self.seen_ms) {
            _ if self.is_removed => "removed".into(),
            (State::Up, _) if self.is_leaving => "up, leaving".into(),
            (State::Unknown, _) => "not asked yet".into(),
            (State::Up, _) if self.is_outbound_only => "outbound only".into(),
            (State::Up, _) if lacks_https || self.is_https_closed => "up, no HTTPS".into(),
            (State::Up, _) if self.lacks_shard_addr() => "up, no shard port".into(),
            (State::Up, _) => "up".into(),
            (State::NotServing, _) => "not serving".into(),
            (State::Unreachable, Some(seen)) => format!("unreachable, {}", age(seen, now_ms)),
            (State::Unreachable, None) => "unreachable".into(),
            (State::Paused, _) => "paused".into(),
            (State::Graylisted, _) => "graylisted".into(),
        }
    }

    /// Its load in percent.
    pub fn load_percent(&self) -> Option<u16> {
        self.load.map(|load| (u16::from(load) * 100 + 127) / 255)
    }
}

impl Display for Tally {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.total {
            0 => out.write_str("none"),
            total => write!(out, "{}/{total}", self.passed),
        }
    }
}

impl Display for MissingCopies {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.count {
            0 if self.is_incomplete => out.write_str("Whether films lack copies is unknown"),
            0 => out.write_str("No film lacks copies"),
            1 => out.write_str("1 film lacks copies"),
            count => write!(out, "{count} films lack copies"),
        }
    }
}

impl Display for Change {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let component = match self.component {
            Component::Seeder => "seeder",
            Component::Validator => "validator",
            Component::Director => "director",
        };
        let reason = match self.cause {
            Cause::Audit if self.change < 0 => format!("failed {}", count(self.times, "audit")),
            Cause::Audit => format!("passed {}", count(self.times, "audit")),
            Cause::Equivocation => "voted twice in one round".into(),
            Cause::Governance => "set by governance".into(),
            Cause::Binding => "bound a key with a lower score".into(),
            Cause::Absence => format!("missed {}", count(self.times, "session")),
            Cause::Duty => format!("took part in {}", count(self.times, "session")),
        };
        write!(out, "{component} {:+} to {}: {reason}", self.change, self.score)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closed_port_shows_in_the_state_and_has_advice() {
        let sound = Node {
            state: State::Up,
            roles: vec![Role::Storage],
            load: Some(0),
            shard_addrs: vec!["/ip4/8.8.8.8/udp/9003/quic-v1".into()],
            ..Node::default()
        };
        let without_shards = Node { shard_addrs: Vec::new(), ..sound.clone() };
        for (node, state, advice) in [
            (Node { is_https_closed: true, ..sound.clone() }, "up, no HTTPS", Some("DNS record")),
            (
                Node { is_outbound_only: true, ..without_shards.clone() },
                "outbound only",
                Some("doctor"),
            ),
            (Node { load: None, ..without_shards.clone() }, "up", None),
            (without_shards, "up, no shard port", Some("9003")),
            (sound, "up", None),
        ] {
            assert_eq!(node.state_text(0), state);
            assert_eq!(node.is_sound(), advice.is_none(), "{state}");
            let texts = Overview { nodes: vec![node], ..Overview::default() }.closed_ports_texts();
            assert_eq!(texts.len(), advice.iter().len(), "{texts:?}");
            assert!(texts.concat().contains(advice.unwrap_or_default()), "{texts:?}");
        }
    }
}
