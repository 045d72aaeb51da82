//! Which contents the census asks about next. New and deficient ones get up to half of a round, and a pass through
//! all of them gets the rest.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use nsn_overview::CopyState;
use nsn_relay::wire::MAX_HAS;

use crate::catalogue::index::{Error, Row, View};

/// Shortest time from the beginning of one pass to the next.
const PASS_INTERVAL: Duration = Duration::from_secs(20);

/// A round has about one full request for each storage node, if this many are asked about each content.
const NODES_PER_CONTENT: usize = 5;

/// Maximum number of contents in a round.
const MAX_ROUND: usize = 4_000;

/// Where the census stands.
#[derive(Clone)]
pub(super) struct Schedule {
    /// Selects where passes begin. It is random, so that a node that restarts often reaches all contents.
    seed: u32,
    pass: Option<Pass>,
    pass_began_at: Option<Instant>,
    deficient_cursor: Vec<u8>,
    /// When the last complete pass began, in milliseconds since 1970.
    pub(super) counted_ms: Option<u64>,
}

/// A pass from the number `origin` to the newest content, and from the oldest one back to there.
#[derive(Clone)]
struct Pass {
    began_ms: u64,
    origin: u32,
    next: u32,
    has_wrapped: bool,
}

impl Schedule {
    pub(super) fn new(seed: u32) -> Self {
        Self {
            seed,
            pass: None,
            pass_began_at: None,
            deficient_cursor: Vec::new(),
            counted_ms: None,
        }
    }

    /// The active rows of the next round, on a chain with this many storage `nodes` and `contents`.
    pub(super) fn take_due(
        &mut self,
        view: View<'_>,
        nodes: usize,
        contents: u32,
        now: Instant,
        now_ms: u64,
    ) -> Result<Vec<Row>, Error> {
        let size = (MAX_HAS * nodes / NODES_PER_CONTENT).clamp(MAX_HAS, MAX_ROUND);
        let mut urgent = BTreeSet::new();
        urgent.extend(view.newest_in(CopyState::Unknown, size / 8)?);
        urgent.extend(view.newest_in(CopyState::Arriving, size / 8)?);
        urgent.extend(view.next_deficient(&mut self.deficient_cursor, size / 2 - urgent.len())?);

        if self.pass.is_none() && self.pass_began_at.is_none_or(|at| now - at >= PASS_INTERVAL) {
            let origin = self.seed % contents.max(1);
            self.pass = Some(Pass { began_ms: now_ms, origin, next: origin, has_wrapped: false });
            self.pass_began_at = Some(now);
        }

        let mut rows = self.continue_pass(view, size - urgent.len())?;
        rows.retain(|row| row.is_active() && !urgent.contains(&row.content.number));
        rows.extend(view.rows(urgent)?);
        Ok(rows)
    }

    fn continue_pass(&mut self, view: View<'_>, limit: usize) -> Result<Vec<Row>, Error> {
        let mut rows = Vec::new();
        while let Some(pass) = &mut self.pass {
            let end = if pass.has_wrapped { pass.origin } else { u32::MAX };
            rows.extend(view.by_number(pass.next, end, limit - rows.len())?);

            if let Some(last) = rows.get(limit - 1) {
                pass.next = last.content.number + 1;
                break;
            }
            if pass.has_wrapped {
                self.counted_ms = Some(pass.began_ms);
                self.pass = None;
            } else {
                pass.next = 0;
                pass.has_wrapped = true;
            }
        }
        Ok(rows)
    }
}
