//! Decides when a time without peers is a gap for all readers. The caller passes the time.

use std::time::{Duration, Instant};

/// Time without a peer after which messages may have expired. Released authors give them 60 s. A clock that is wrong by
/// as much loses them too.
pub(crate) const MAX_ALONE: Duration = Duration::from_secs(50);

/// The peers that subscribe to a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Company {
    /// There are none, or this node's clock is too wrong to accept their messages.
    None,
    /// None of them lets this node catch up.
    Released,
    Current,
}

/// A gap in all logs.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Gap {
    /// Whether it goes on.
    pub(crate) is_open: bool,
}

/// The time that a node has been without peers.
#[derive(Debug)]
pub(crate) struct Isolation {
    /// Whether there are other nodes. The only node of a dev chain misses nothing.
    has_network: bool,
    has_had_peers: bool,
    alone_since: Option<Instant>,
    is_cut_off: bool,
    /// The wall clock at the last update. Unlike `Instant`, it goes on while the machine sleeps.
    updated_ms: Option<u64>,
}

impl Isolation {
    pub(crate) fn new(has_bootnodes: bool) -> Self {
        Self {
            has_network: has_bootnodes,
            has_had_peers: false,
            alone_since: None,
            is_cut_off: false,
            updated_ms: None,
        }
    }

    /// Returns a gap when one begins or ends.
    pub(crate) fn update(&mut self, company: Company, now: Instant, now_ms: u64) -> Option<Gap> {
        let pause = Duration::from_millis(
            now_ms.saturating_sub(self.updated_ms.replace(now_ms).unwrap_or(now_ms)),
        );
        let was_suspended = self.has_network && pause >= MAX_ALONE;
        self.on_company(company, now).or(was_suspended.then_some(Gap { is_open: self.is_cut_off }))
    }

    fn on_company(&mut self, company: Company, now: Instant) -> Option<Gap> {
        if company == Company::None {
            let since = *self.alone_since.get_or_insert(now);
            let begins = self.has_network && !self.is_cut_off && now - since >= MAX_ALONE;
            self.is_cut_off |= begins;
            return begins.then_some(Gap { is_open: true });
        }

        let has_returned = self.alone_since.take().is_some() && self.has_had_peers;
        self.has_network = true;
        self.has_had_peers = true;
        let has_lost =
            std::mem::take(&mut self.is_cut_off) || has_returned && company == Company::Released;
        has_lost.then_some(Gap { is_open: false })
    }
}

#[cfg(test)]
mod tests {
    use super::{Company::*, *};

    /// For each step of 30 s, whether a gap is open or has ended.
    fn gaps<const N: usize>(has_bootnodes: bool, steps: [Company; N]) -> [Option<bool>; N] {
        let mut isolation = Isolation::new(has_bootnodes);
        let mut now = Instant::now();
        steps.map(|company| {
            now += Duration::from_secs(30);
            isolation.update(company, now, 0).map(|gap| gap.is_open)
        })
    }

    const QUIET: Option<bool> = Option::None;

    #[test]
    fn long_cut_is_a_gap_until_a_peer_returns() {
        let wanted = [QUIET, QUIET, QUIET, Some(true), QUIET, Some(false), QUIET];
        assert_eq!(gaps(false, [Current, None, None, None, None, Current, Current]), wanted);
        assert_eq!(gaps(true, [None, None, None]), [QUIET, QUIET, Some(true)]);
    }

    #[test]
    fn short_cut_is_a_gap_only_among_released_peers() {
        assert_eq!(gaps(true, [None, Released, None, Current]), [QUIET; 4]);
        assert_eq!(gaps(true, [Current, None, Released]), [QUIET, QUIET, Some(false)]);
    }

    #[test]
    fn suspended_process_has_a_gap() {
        let mut isolation = Isolation::new(true);
        let gaps =
            [0, 1000, 600_000].map(|now_ms| isolation.update(Current, Instant::now(), now_ms));
        assert_eq!(gaps.map(|gap| gap.is_some()), [false, false, true]);
    }

    #[test]
    fn first_node_of_a_network_has_no_gap() {
        assert_eq!(gaps(false, [None, None, None, None, Current]), [QUIET; 5]);
    }
}
