//! Order and times of the periodic check of a store's files.
//!
//! A pass over 20 TB takes four weeks, so its progress is saved, and it goes on after a restart.

use crate::BlobStore;
use codec::{Decode, DecodeAll, Encode};
use nsn_base::clock::unix_ms;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Name of the file in the store's folder, and its maximum length in bytes.
const FILE: &str = "checked";
const MAX_FILE_LEN: u64 = 64;

/// Minimum time between two saves within a pass. A store whose pass is shorter gets no file, and is checked at each
/// start.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);

/// Content of the file, in SCALE.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
struct Pass {
    /// Milliseconds since 1970.
    started_ms: u64,
    /// `None` if all 256 subfolders are checked.
    next_folder: Option<u8>,
}

impl Pass {
    fn new(now_ms: u64) -> Self {
        Self { started_ms: now_ms, next_folder: Some(0) }
    }

    /// Time until the next pass is due. At most `interval`, also if the clock was set back.
    fn pause(self, interval: Duration, now_ms: u64) -> Duration {
        interval.saturating_sub(Duration::from_millis(now_ms.saturating_sub(self.started_ms)))
    }
}

/// Says which subfolder of a store to check, and when.
pub(crate) struct CheckSchedule<'a> {
    files: &'a BlobStore,
    /// Minimum time from the start of one pass to that of the next.
    interval: Duration,
    pass: Pass,
    has_file: bool,
    /// When the oldest work began that is not saved.
    unsaved_since: Instant,
}

impl<'a> CheckSchedule<'a> {
    /// Continues the saved pass, or begins one if there is no readable file.
    pub(crate) async fn load(files: &'a BlobStore, interval: Duration) -> Self {
        let bytes = files.read_metadata(FILE, MAX_FILE_LEN).await.ok().flatten();
        let saved = bytes.and_then(|bytes| Pass::decode_all(&mut &*bytes).ok());
        let pass = saved.unwrap_or_else(|| Pass::new(unix_ms()));
        Self { files, interval, pass, has_file: saved.is_some(), unsaved_since: Instant::now() }
    }

    /// Waits until a subfolder is due, and returns it.
    pub(crate) async fn next_folder(&mut self) -> u8 {
        loop {
            if let Some(folder) = self.pass.next_folder {
                return folder;
            }

            sleep(self.pass.pause(self.interval, unix_ms())).await;
            self.pass = Pass::new(unix_ms());
            self.unsaved_since = Instant::now();
        }
    }

    /// Records that this subfolder is checked. Returns whether that completes the pass.
    pub(crate) async fn finish_folder(&mut self) -> bool {
        self.pass.next_folder = self.pass.next_folder.and_then(|folder| folder.checked_add(1));
        let is_complete = self.pass.next_folder.is_none();

        if self.unsaved_since.elapsed() >= SAVE_INTERVAL || (is_complete && self.has_file) {
            // The store counts a failure, after which a restart repeats some work.
            let _ = self.files.write_metadata(FILE.to_owned(), self.pass.encode()).await;
            self.has_file = true;
            self.unsaved_since = Instant::now();
        }
        is_complete
    }
}

/// Pause after reading `len` bytes to limit the rate to `rate` bytes per second.
pub(crate) fn pause(len: u32, rate: u64) -> Duration {
    let nanos = u128::from(len) * 1_000_000_000 / u128::from(rate.max(1));
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;
    use futures::FutureExt;

    const DAY: Duration = Duration::from_hours(24);

    #[test]
    fn pause_limits_the_rate() {
        assert_eq!(pause(1 << 20, 8 << 20), Duration::from_millis(125));
        assert_eq!(pause(0, 1), Duration::ZERO);
        assert_eq!(pause(u32::MAX, 0).as_secs(), 4_294_967_295);
    }

    #[test]
    fn next_pass_is_due_one_interval_after_the_last_began() {
        let pauses = [0, 6000, u64::MAX].map(|now_ms| Pass::new(5000).pause(DAY, now_ms));
        assert_eq!(pauses, [DAY, DAY - Duration::from_secs(1), Duration::ZERO]);
    }

    #[tokio::test]
    async fn restart_neither_repeats_nor_skips_work() {
        let world = World::new().await;
        let mut schedule = CheckSchedule::load(&world.files, DAY).await;
        schedule.finish_folder().await;
        assert!(!world.path(FILE).exists());
        schedule.unsaved_since -= SAVE_INTERVAL;
        schedule.finish_folder().await;

        let mut schedule = CheckSchedule::load(&world.files, DAY).await;
        for folder in 2..=u8::MAX {
            assert_eq!(schedule.next_folder().await, folder);
            assert_eq!(schedule.finish_folder().await, folder == u8::MAX);
        }

        let mut schedule = CheckSchedule::load(&world.files, DAY).await;
        assert_eq!(schedule.next_folder().now_or_never(), None);
        let mut overdue = CheckSchedule::load(&world.files, Duration::ZERO).await;
        assert_eq!(overdue.next_folder().await, 0);
    }
}
