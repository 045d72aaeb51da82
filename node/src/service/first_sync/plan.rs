//! Decides how an empty database is filled. Pure: no clock and no I/O.

use std::time::{Duration, Instant};

/// Time with peers but without progress after which a warp sync is given up. The SDK waits as long for a part
/// of the state.
pub(super) const PATIENCE: Duration = Duration::from_secs(40);

/// How the chain is fetched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// No peer has a block yet.
    Undecided,
    /// Proofs of finality, and the state of the finalised block.
    Warp,
    /// All blocks from the first one. This is never left.
    Full,
}

/// What is known of a sync at one moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Input {
    /// Highest best block of the peers; `None` without peers.
    pub(super) highest_block: Option<u32>,
    /// Bytes of proofs or of the state that have been verified.
    pub(super) bytes: u64,
}

/// The mode, and what it depends on.
pub(super) struct Plan {
    pub(super) mode: Mode,
    /// Length from which a chain is worth a warp sync; 0 if the operator has asked for one.
    pub(super) min_blocks: u32,
    bytes: u64,
    /// Time with peers since `bytes` has changed. An outage of the line does not count.
    stalled: Duration,
    updated: Instant,
}

impl Plan {
    pub(super) fn new(min_blocks: u32, now: Instant) -> Self {
        Self { mode: Mode::Undecided, min_blocks, bytes: 0, stalled: Duration::ZERO, updated: now }
    }

    /// Moves to the next mode if that is due. Called about every second.
    pub(super) fn update(&mut self, input: Input, now: Instant) {
        let elapsed = now.saturating_duration_since(self.updated);
        self.updated = now;
        let Some(highest) = input.highest_block.filter(|number| *number > 0) else { return };

        if input.bytes != self.bytes {
            self.bytes = input.bytes;
            self.stalled = Duration::ZERO;
        } else if self.mode == Mode::Warp {
            self.stalled += elapsed;
        }

        self.mode = match self.mode {
            Mode::Undecided if highest >= self.min_blocks => Mode::Warp,
            Mode::Warp if self.stalled < PATIENCE => Mode::Warp,
            _ => Mode::Full,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(plan: &mut Plan, seconds: u64, highest_block: Option<u32>, bytes: u64) -> Mode {
        plan.update(Input { highest_block, bytes }, plan.updated + Duration::from_secs(seconds));
        plan.mode
    }

    #[test]
    fn first_peer_with_blocks_decides() {
        for (highest, mode) in [(999, Mode::Full), (1_000, Mode::Warp)] {
            let plan = &mut Plan::new(1_000, Instant::now());
            assert_eq!(after(plan, 600, None, 0), Mode::Undecided);
            assert_eq!(after(plan, 600, Some(0), 0), Mode::Undecided);
            assert_eq!(after(plan, 600, Some(highest), 0), mode);
            assert_eq!(after(plan, 1, Some(5_000), 0), mode);
        }
    }

    #[test]
    fn only_time_with_peers_and_without_progress_ends_a_warp_sync() {
        let plan = &mut Plan::new(1, Instant::now());
        after(plan, 0, Some(9), 0);

        assert_eq!(after(plan, 39, Some(9), 0), Mode::Warp);
        assert_eq!(after(plan, 5, Some(9), 700), Mode::Warp);
        assert_eq!(after(plan, 39, Some(9), 700), Mode::Warp);
        assert_eq!(after(plan, 600, None, 700), Mode::Warp);
        assert_eq!(after(plan, 1, Some(9), 700), Mode::Full);
        assert_eq!(after(plan, 1, Some(9), 900), Mode::Full);
    }
}
