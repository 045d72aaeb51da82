//! Compares this machine's clock with the slots of other nodes' blocks.
//!
//! A clock that is off makes the node refuse good blocks, or author blocks that others refuse. The
//! chain's own messages then speak of headers and never of the clock.
//!
//! An announced block is a few seconds old at most, so it shows the difference ([`ClockAnnounce`]).
//! But peers that send blocks from the future of this clock are disconnected, perhaps before they
//! announce any. So refused blocks count too ([`ClockVerifier`]).

use std::{
    error::Error,
    pin::Pin,
    sync::{Arc, Mutex},
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use jsonrpsee::core::async_trait;
use nsn_base::{Problems, sync::lock};
use nsn_runtime::{Header, opaque::Block};
use sc_consensus::{BlockImportParams, Verifier};
use sp_consensus::block_validation::{
    BlockAnnounceValidator, DefaultBlockAnnounceValidator, Validation,
};
use sp_consensus_aura::sr25519::AuthoritySignature;

/// Kind of the problem that is reported.
const PROBLEM: &str = "clock_wrong";

/// Number of successive blocks that must agree. A single one may be the fault of its author.
const AGREEING: u32 = 3;

/// Slots by which a block may seem old. A node that is not syncing may lag this far behind.
const MAX_AGE: u32 = 10;

/// What the latest blocks show of this clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    /// Not enough blocks agree.
    Unsure,
    Right,
    /// It is slow by at least this much.
    Behind(Duration),
    /// It is fast by at most this much.
    Ahead(Duration),
}

/// Judges the clock by the blocks that arrive.
#[derive(Debug)]
struct ClockCheck {
    slot: Duration,
    last: Option<Instant>,
    /// Successive blocks that showed this clock behind, ahead and right.
    behind: u32,
    ahead: u32,
    right: u32,
    /// The largest difference of the first ones. A block that arrives again shows less of it.
    behind_by: Duration,
}

impl ClockCheck {
    const fn new(slot: Duration) -> Self {
        Self { slot, last: None, behind: 0, ahead: 0, right: 0, behind_by: Duration::ZERO }
    }

    /// Records a block whose slot begins at `slot_start` and which arrives when this clock shows
    /// `clock`, both in time since the Unix epoch.
    fn observe(&mut self, slot_start: Duration, clock: Duration, now: Instant) -> Verdict {
        // Blocks that arrive together count once: they are not new, or one peer announces them.
        let is_spaced = self.last.is_none_or(|last| now.duration_since(last) >= self.slot / 2);
        self.last = Some(now);
        let until_slot = slot_start.saturating_sub(clock);
        let age = clock.saturating_sub(slot_start);
        let is_behind = until_slot > self.slot;
        let is_old = age > self.slot.saturating_mul(MAX_AGE);
        (self.behind, self.behind_by) = match (is_behind, is_spaced) {
            (true, true) => (self.behind.saturating_add(1), self.behind_by.max(until_slot)),
            (true, false) => (self.behind, self.behind_by),
            (false, _) => (0, Duration::ZERO),
        };
        self.ahead = if is_old && is_spaced { self.ahead.saturating_add(1) } else { 0 };
        self.right = if is_behind || is_old { 0 } else { self.right.saturating_add(1) };
        if self.behind >= AGREEING {
            Verdict::Behind(self.behind_by)
        } else if self.ahead >= AGREEING {
            Verdict::Ahead(age)
        } else if self.right >= AGREEING {
            Verdict::Right
        } else {
            Verdict::Unsure
        }
    }
}

/// The clock of this machine. Clones share what was observed.
#[derive(Clone)]
pub(super) struct Clock {
    slot: Duration,
    check: Arc<Mutex<ClockCheck>>,
    problems: Problems,
}

impl Clock {
    /// `slot` is the length of a slot.
    pub(super) fn new(slot: Duration, problems: Problems) -> Self {
        Self { slot, check: Arc::new(Mutex::new(ClockCheck::new(slot))), problems }
    }

    /// Compares the clock with a block, and reports a problem or ends it. `is_announced`: whether the
    /// block is new. Otherwise only one from the future proves something.
    fn observe(&self, header: &Header, is_announced: bool) {
        let slot = sc_consensus_aura::find_pre_digest::<Block, AuthoritySignature>(header);
        let Some(slot_start) = slot.ok().and_then(|slot| {
            let slots = u32::try_from(*slot).ok()?;
            self.slot.checked_mul(slots)
        }) else {
            return;
        };
        let Ok(clock) = SystemTime::now().duration_since(UNIX_EPOCH) else { return };
        if !is_announced && slot_start <= clock + self.slot {
            return;
        }
        let mut check = lock(&self.check);
        let (difference, direction) = match check.observe(slot_start, clock, Instant::now()) {
            Verdict::Unsure => return,
            Verdict::Right => return self.problems.clear(PROBLEM),
            Verdict::Behind(difference) => (difference, "behind"),
            Verdict::Ahead(difference) => (difference, "ahead of"),
        };
        self.problems.report(
            PROBLEM,
            format!(
                "this machine's clock is about {} s {direction} the blocks of other nodes",
                difference.as_secs()
            ),
            "set the clock and keep it right by NTP (`timedatectl set-ntp true`); if it is right, the clocks of the validators are off; see docs/validator.md#the-clock-is-wrong",
        );
    }
}

/// Observes the blocks that peers announce.
pub(super) struct ClockAnnounce(pub(super) Clock);

impl BlockAnnounceValidator<Block> for ClockAnnounce {
    fn validate(
        &mut self,
        header: &Header,
        data: &[u8],
    ) -> Pin<Box<dyn Future<Output = Result<Validation, Box<dyn Error + Send>>> + Send>> {
        self.0.observe(header, true);
        BlockAnnounceValidator::<Block>::validate(&mut DefaultBlockAnnounceValidator, header, data)
    }
}

/// Verifies blocks by `V`, and observes them.
pub(super) struct ClockVerifier<V> {
    pub(super) verifier: V,
    pub(super) clock: Clock,
}

#[async_trait]
impl<V: Verifier<Block>> Verifier<Block> for ClockVerifier<V> {
    async fn verify(
        &self,
        block: BlockImportParams<Block>,
    ) -> Result<BlockImportParams<Block>, String> {
        self.clock.observe(&block.header, false);
        self.verifier.verify(block).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOT: Duration = Duration::from_secs(6);
    const DAY: Duration = Duration::from_secs(86_400);

    /// Verdicts on a clock that differs by `seconds`, for blocks that arrive every `interval`.
    fn observe(seconds: i64, interval: Duration, blocks: u32) -> Vec<Verdict> {
        let (mut check, begin) = (ClockCheck::new(SLOT), Instant::now());
        let off = Duration::from_secs(seconds.unsigned_abs());
        let arrivals = (0..blocks).map(|n| {
            let slot_start = DAY + SLOT * n;
            let clock = if seconds < 0 { slot_start - off } else { slot_start + off };
            check.observe(slot_start, clock, begin + interval * n)
        });
        arrivals.collect()
    }

    #[test]
    fn clock_is_judged_by_successive_blocks() {
        let off = Duration::from_secs(300);
        let unsure = Verdict::Unsure;
        assert_eq!(observe(-300, SLOT, 3), [unsure, unsure, Verdict::Behind(off)]);
        assert_eq!(observe(300, SLOT, 3), [unsure, unsure, Verdict::Ahead(off)]);
        for seconds in [-6, 0, 2, 60] {
            assert_eq!(observe(seconds, SLOT, 3), [unsure, unsure, Verdict::Right], "{seconds}");
        }
    }

    #[test]
    fn difference_is_that_of_the_newest_block() {
        let (mut check, begin) = (ClockCheck::new(SLOT), Instant::now());
        // The same block is refused and offered again.
        let offers = [0, 20, 40].map(|seconds| {
            let passed = Duration::from_secs(seconds);
            check.observe(DAY + Duration::from_secs(300), DAY + passed, begin + passed)
        });
        assert_eq!(offers[2], Verdict::Behind(Duration::from_secs(300)));
    }

    #[test]
    fn blocks_in_a_burst_prove_nothing() {
        for seconds in [3_600, -3_600] {
            let verdicts = observe(seconds, Duration::from_millis(10), 50);
            assert_eq!(verdicts, [Verdict::Unsure; 50], "{seconds}");
        }
    }

    #[test]
    fn single_author_with_a_fast_clock_is_ignored() {
        let (mut check, begin) = (ClockCheck::new(SLOT), Instant::now());
        for n in 0..20 {
            let slot_start = DAY + SLOT * n;
            let clock = if n % 3 == 0 { slot_start - DAY / 2 } else { slot_start };
            let verdict = check.observe(slot_start, clock, begin + SLOT * n);
            assert!(matches!(verdict, Verdict::Right | Verdict::Unsure), "{verdict:?}");
        }
    }
}
