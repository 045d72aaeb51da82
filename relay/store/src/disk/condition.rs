//! What is known about a store's disk, and what follows from that.

use std::io;

/// Seconds of a read after which other sources are tried beside it.
const SLOW_AFTER: u32 = 2;

/// Seconds of an operation after which a stop no longer waits for the disk.
const ABANDONED_AFTER: u32 = 5;

/// Seconds of an operation after which the disk has failed. Spinning up takes up to half of that.
const FAILED_AFTER: u32 = 60;

/// What is wrong with a disk as a whole. It says nothing about a single file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Fault {
    #[error("the disk has not answered for {FAILED_AFTER} s")]
    Hanging,
    #[error("the folder is gone, or its disk is not mounted")]
    Missing,
    /// The index does not describe this folder.
    #[error("the folder was replaced by another one")]
    Replaced,
    #[error("{0}")]
    Unreadable(String),
    #[error("{0}")]
    Unwritable(String),
    /// Nothing is refused for this, since deleting has to work.
    #[error("{0}")]
    Full(String),
    #[error("the service stops without waiting for the disk")]
    Abandoned,
}

impl Fault {
    pub(crate) fn prevents_reads(&self) -> bool {
        !matches!(self, Self::Unwritable(_) | Self::Full(_))
    }

    pub(crate) fn prevents_writes(&self) -> bool {
        !matches!(self, Self::Full(_))
    }

    /// The fault that has caused an error, if one has.
    pub(crate) fn of(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }
}

impl From<Fault> for io::Error {
    fn from(fault: Fault) -> Self {
        Self::other(fault)
    }
}

/// Whether an operation changes the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Write,
}

/// A running operation.
#[derive(Clone, Copy, Debug)]
pub(super) struct Operation {
    pub(super) access: Access,
    /// Its age. It is counted in ticks, so that a suspended process does not blame the disk.
    pub(super) seconds: u32,
}

/// The state of a disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Condition {
    /// Ages of the oldest running read and write.
    read_seconds: u32,
    write_seconds: u32,
    /// The result of the last check.
    pub(crate) checked: Option<Fault>,
    pub(super) is_stopping: bool,
    /// Never reset: nothing may follow a write whose outcome is unknown.
    is_abandoned: bool,
}

impl Condition {
    /// Takes the ages of the `running` operations. If there are `parallel` of them, reads wait behind them.
    pub(super) fn observe(&mut self, running: &[Operation], parallel: usize) {
        let oldest = |access| {
            running.iter().filter(|it| it.access == access).map(|it| it.seconds).max().unwrap_or(0)
        };
        let youngest = running.iter().map(|it| it.seconds).min();
        let queued = youngest.filter(|_| running.len() >= parallel).unwrap_or(0);

        self.read_seconds = oldest(Access::Read).max(queued);
        self.write_seconds = oldest(Access::Write);
        self.is_abandoned |= self.is_stopping && self.waited_seconds() >= ABANDONED_AFTER;
    }

    pub(super) fn waited_seconds(&self) -> u32 {
        self.read_seconds.max(self.write_seconds)
    }

    /// The gravest fault.
    pub(crate) fn fault(&self) -> Option<Fault> {
        match &self.checked {
            _ if self.is_abandoned => Some(Fault::Abandoned),
            _ if self.read_seconds >= FAILED_AFTER => Some(Fault::Hanging),
            None | Some(Fault::Full(_)) if self.write_seconds >= FAILED_AFTER => {
                Some(Fault::Unwritable(Fault::Hanging.to_string()))
            }
            checked => checked.clone(),
        }
    }

    pub(super) fn is_readable(&self) -> bool {
        !self.fault().is_some_and(|fault| fault.prevents_reads())
    }

    /// Whether reads take long, or are refused.
    pub(super) fn is_slow(&self) -> bool {
        self.read_seconds >= SLOW_AFTER || !self.is_readable()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(access: Access, seconds: u32, parallel: usize) -> Condition {
        let mut condition = Condition::default();
        condition.observe(&[Operation { access, seconds }], parallel);
        condition
    }

    #[test]
    fn disk_that_spins_up_is_slow_and_has_not_failed() {
        assert!(!after(Access::Read, 1, 8).is_slow());
        assert!(after(Access::Read, 30, 8).is_slow());
        assert_eq!(after(Access::Read, 30, 8).fault(), None);
        assert_eq!(after(Access::Read, 60, 8).fault(), Some(Fault::Hanging));
    }

    #[test]
    fn hanging_writes_stop_reads_only_if_they_fill_the_queue() {
        let frozen = after(Access::Write, 60, 8);
        assert!(!frozen.is_slow() && frozen.fault().unwrap().prevents_writes());
        assert!(!after(Access::Write, 60, 1).is_readable());
    }

    #[test]
    fn disk_is_used_again_unless_a_stop_has_abandoned_it() {
        for is_stopping in [false, true] {
            let mut condition = Condition { is_stopping, ..Condition::default() };
            condition.observe(&[Operation { access: Access::Read, seconds: 90 }], 8);
            condition.observe(&[], 8);
            assert_eq!(condition.fault(), is_stopping.then_some(Fault::Abandoned));
        }
    }
}
