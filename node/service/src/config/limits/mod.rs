//! Limits that follow the machine: its memory, file descriptors, cores and disks.
//!
//! The settings keep their fixed defaults until the services start, so that reading the file again
//! finds only what the operator has changed.

mod ceilings;
mod derive;
mod machine;
mod setting;
#[cfg(test)]
mod tests;

use nsn_base::Problems;

use self::derive::{BUDGETS_DIVISOR, MIB, budgets};
pub use self::machine::available_memory;
pub(crate) use self::{
    ceilings::describe,
    derive::derive,
    machine::Machine,
    setting::{ExplicitKeys, LIMITS, is_limit},
};
use crate::config::Settings;

/// Kind of the problem that is reported if budgets were cut.
const PROBLEM: &str = "memory_limit";

/// Replaces the limits in `settings` by those in effect, and reports a lack of memory.
pub(crate) fn apply(
    settings: &mut Settings,
    explicit: &ExplicitKeys,
    machine: &Machine,
    problems: &Problems,
) {
    let wanted = budgets(settings);
    *settings = derive(settings, explicit, machine);

    let granted = budgets(settings);
    if granted < wanted && (settings.relay || settings.super_node) {
        problems.report(
            PROBLEM,
            format!(
                "the shard service limits its caches and buffers to {} MiB instead of {} MiB, since \
                 this node may use {} MiB of memory",
                granted / MIB,
                wanted / MIB,
                machine.memory / MIB,
            ),
            format!(
                "give the node at least {} MiB of memory, or lower shards.server.body_memory, \
                 shards.upstream.memory, shards.cache.memory and shards.cache.max_entries",
                wanted.saturating_mul(BUDGETS_DIVISOR) / MIB + 1,
            ),
        );
    }
}
