//! A blob on disk that is open for reading.

use super::{
    DiskExecutor, DiskHealth,
    blob_dir::BlobDir,
    blob_store::{Damage, ReadError},
    disk::FileGuard,
    inc_and_should_log,
    page_cache::{self, GROUPS_PER_PIECE},
};
use crate::{
    content::BlobId,
    sync::lock,
    wire::{GROUP_LEN, Outboard, group_count},
};
use bytes::{Bytes, BytesMut};
use rustix::fs::{AtFlags, StatxFlags, statx};
use std::{
    fmt, fs, io,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::task::yield_now;

/// Maximum number of groups in one read: 64, which is 1 MiB. Each read from the disk is a round
/// trip to a blocking thread.
pub const MAX_GROUPS_PER_READ: u32 = 1024 * 1024 / GROUP_LEN;

/// Maximum time for which a group from the page cache is served without being verified again.
const VERIFIED_FOR: Duration = Duration::from_secs(60);

/// An open blob file with its outboard in memory (0.4 % of its length, 64 KiB at most).
///
/// It stays readable to the end if the blob is evicted, since the system frees a deleted file when
/// it is closed. Of a long blob, only the groups that are read are verified.
pub struct OpenBlob {
    file: FileGuard,
    outboard: Outboard,
    folder: Arc<BlobDir>,
    disk: DiskExecutor,
    /// Value of the metrics' `place` label.
    place: &'static str,
    /// A group did not match at the first read, or could not be read. The blob has to be opened again, if its file is
    /// still there.
    damaged: AtomicBool,
    /// Whether the page cache probably has the whole blob: it had the beginning when the file was
    /// opened, or the end was read since. Otherwise it is not asked, because each miss begins a
    /// disk access that `store.parallel` does not limit.
    is_cached: AtomicBool,
    verified: Mutex<VerifiedGroups>,
    /// Modification time when the file was opened.
    modified: Option<Duration>,
    /// [`BlobDir::quarantines`] before the file was opened.
    quarantines: u64,
}

impl fmt::Debug for OpenBlob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenBlob").field("id", &self.id()).field("len", &self.len()).finish()
    }
}

// No blob is empty.
#[allow(clippy::len_without_is_empty)]
impl OpenBlob {
    pub(super) fn new(
        file: fs::File,
        outboard: Outboard,
        folder: Arc<BlobDir>,
        disk: DiskExecutor,
        place: &'static str,
        quarantines: u64,
    ) -> Self {
        let is_cached = AtomicBool::new(page_cache::has_beginning(&file));
        let damaged = AtomicBool::new(false);
        let verified = Mutex::new(VerifiedGroups::new(outboard.total(), Instant::now()));
        let modified = modified(&file);
        Self {
            file: folder.closer.guard(file),
            outboard,
            folder,
            disk,
            place,
            damaged,
            is_cached,
            verified,
            modified,
            quarantines,
        }
    }

    /// The same blob, after all of it was read and verified a moment ago.
    pub(super) fn just_verified(self) -> Self {
        lock(&self.verified).insert(0, group_count(self.len()));
        self
    }

    /// The blob's id.
    pub fn id(&self) -> BlobId {
        self.outboard.root()
    }

    /// Length in bytes.
    pub fn len(&self) -> u32 {
        self.outboard.total()
    }

    /// The blob's outboard, which was checked against its id.
    pub fn outboard(&self) -> &Outboard {
        &self.outboard
    }

    /// The disk that has the file.
    pub fn disk(&self) -> &Arc<DiskHealth> {
        self.disk.health()
    }

    /// Whether the file is not known to be damaged, and was neither deleted nor changed since it was
    /// opened. The check uses the file descriptor and causes no disk access.
    pub(super) fn is_current(&self) -> bool {
        // Another reader may have opened the same file, and found it damaged.
        let may_be_damaged =
            self.damaged.load(Ordering::Relaxed) || self.folder.quarantines() != self.quarantines;
        !may_be_damaged && self.modified.is_some() && modified(&self.file) == self.modified
    }

    /// Reads the groups `first..end`, at most [`MAX_GROUPS_PER_READ`] of them, or the first 8 if these
    /// are in the page cache. They are verified, unless they were in the last minute.
    ///
    /// # Errors
    /// See [`ReadError`]. A damaged file has been moved to the quarantine.
    pub async fn groups(self: &Arc<Self>, first: u32, end: u32) -> Result<Bytes, ReadError> {
        let wanted = end.saturating_sub(first).min(GROUPS_PER_PIECE);
        let is_whole = first.saturating_add(wanted) <= self.len() / GROUP_LEN;
        // A shorter rest would waste most of a buffer.
        let has_piece = is_whole && wanted >= GROUPS_PER_PIECE / 2;
        if has_piece && self.is_cached.load(Ordering::Relaxed) {
            // Lets other tasks run. Among them is the connection, which then sends what was read
            // before while it is still in the processor's cache. A reader of one piece sends it itself.
            if end.saturating_sub(first) > GROUPS_PER_PIECE {
                yield_now().await;
            }
            if let Some(piece) = self.read_cached(first, wanted) {
                return Ok(piece);
            }
        }
        self.read_on_disk_thread(first, end).await
    }

    /// Reads `groups` groups, and verifies them unless that was done recently. `None` if the page
    /// cache does not have all of them, or if one does not match: a disk thread then reads them again
    /// and finds the cause.
    fn read_cached(&self, first: u32, groups: u32) -> Option<Bytes> {
        let start = u64::from(first) * u64::from(GROUP_LEN);
        let Some(piece) = self.folder.read_cached(&self.file, start, groups) else {
            self.is_cached.store(false, Ordering::Relaxed);
            return None;
        };
        let is_verified = lock(&self.verified).has_all(first, groups, Instant::now());
        if !is_verified {
            if self.outboard.first_invalid_group(first, piece.as_ref()).is_some() {
                return None;
            }
            lock(&self.verified).insert(first, groups);
        }
        Some(Bytes::from_owner(piece))
    }

    async fn read_on_disk_thread(
        self: &Arc<Self>,
        first: u32,
        end: u32,
    ) -> Result<Bytes, ReadError> {
        let this = Arc::clone(self);
        self.disk.read(move || this.read(first, end)).await?
    }

    /// Reads and verifies the whole blob.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn whole(self: &Arc<Self>) -> Result<Bytes, ReadError> {
        let end = group_count(self.len());
        let mut whole = BytesMut::new();
        let mut next = 0;
        while next < end {
            let piece = self.read_on_disk_thread(next, end).await?;
            next += group_count(u32::try_from(piece.len()).unwrap_or(u32::MAX));
            if next >= end && whole.is_empty() {
                return Ok(piece);
            }
            whole.reserve(usize::try_from(self.len()).unwrap_or(0).saturating_sub(whole.len()));
            whole.extend_from_slice(&piece);
        }
        Ok(whole.freeze())
    }

    fn read(&self, first: u32, end: u32) -> Result<Bytes, ReadError> {
        let end = end.min(group_count(self.len())).min(first.saturating_add(MAX_GROUPS_PER_READ));
        if first >= end {
            return Err(io::Error::from(io::ErrorKind::InvalidInput).into());
        }
        let start = u64::from(first) * u64::from(GROUP_LEN);
        let end = (u64::from(end) * u64::from(GROUP_LEN)).min(u64::from(self.len()));
        let len = usize::try_from(end.saturating_sub(start)).map_err(io::Error::other)?;
        if !self.is_cached.load(Ordering::Relaxed) {
            page_cache::load_window(&self.file, start);
        }

        let result = match self.folder.read_at(&self.file, start, len) {
            Ok(bytes) if self.outboard.first_invalid_group(first, &bytes).is_none() => {
                if end == u64::from(self.len()) {
                    self.is_cached.store(true, Ordering::Relaxed);
                }
                return Ok(Bytes::from(bytes));
            }
            // The whole file is read and hashed, since the outboard in memory may be what is wrong.
            // `_wrong` keeps its memory meanwhile, so that other memory is used.
            Ok(_wrong) => match self.folder.read_again(&self.file, self.id()) {
                Ok(Some(whole)) if whole.len() == self.len() as usize => {
                    self.damaged.store(true, Ordering::Relaxed);
                    let start = usize::try_from(start).map_err(io::Error::other)?;
                    return Ok(whole.slice(start..start.saturating_add(len)));
                }
                Ok(_) => self.quarantine(Damage::Hash),
                Err(error) => error.into(),
            },
            // The file was truncated after it was opened.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                self.quarantine(Damage::Length { expected: self.len(), found: start })
            }
            Err(error) => error.into(),
        };
        self.damaged.store(true, Ordering::Relaxed);
        record_read_error(&self.disk, self.place, self.id(), &result);
        Err(result)
    }

    fn quarantine(&self, damage: Damage) -> ReadError {
        self.damaged.store(true, Ordering::Relaxed);
        self.folder.quarantine(self.id(), &self.file, damage)
    }
}

/// Modification time of a file, since 1970; `None` if it was deleted. Unlike `fstat`, this never waits for the server of
/// a network file system.
fn modified(file: &fs::File) -> Option<Duration> {
    let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
    let status = statx(file, c"", flags, StatxFlags::NLINK | StatxFlags::MTIME).ok()?;
    let time = status.stx_mtime;
    (status.stx_nlink > 0).then(|| Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec))
}

/// Groups that were verified less than [`VERIFIED_FOR`] ago. Without them, a film with many viewers
/// would be hashed for each of them, which takes as long as copying it from the page cache.
///
/// The time is limited because the kernel may drop a page and read it again from a failing disk.
struct VerifiedGroups {
    since: Instant,
    groups: Box<[bool]>,
}

impl VerifiedGroups {
    fn new(len: u32, now: Instant) -> Self {
        let groups = usize::try_from(group_count(len)).unwrap_or(0);
        Self { since: now, groups: vec![false; groups].into() }
    }

    /// Whether all `count` groups from `first` are included.
    fn has_all(&mut self, first: u32, count: u32, now: Instant) -> bool {
        if now.saturating_duration_since(self.since) >= VERIFIED_FOR {
            self.since = now;
            self.groups.fill(false);
        }
        self.part(first, count).is_some_and(|groups| !groups.contains(&false))
    }

    fn insert(&mut self, first: u32, count: u32) {
        if let Some(groups) = self.part(first, count) {
            groups.fill(true);
        }
    }

    fn part(&mut self, first: u32, count: u32) -> Option<&mut [bool]> {
        let (first, count) = (usize::try_from(first).ok()?, usize::try_from(count).ok()?);
        self.groups.get_mut(first..first.checked_add(count)?)
    }
}

/// Counts corrupt blobs and failed reads, and logs the first failures.
pub(super) fn record_read_error(
    disk: &DiskExecutor,
    place: &'static str,
    id: BlobId,
    error: &ReadError,
) {
    match error {
        ReadError::Missing => {}
        ReadError::Corrupt(_) => {
            disk.metrics().corrupt_blobs_total.with_label_values(&[place]).inc()
        }
        ReadError::Io(error) => {
            disk.health().suspect(error);
            let failures = disk.metrics().disk_read_failures_total.with_label_values(&[place]);
            if inc_and_should_log(&failures) {
                tracing::warn!(
                    target: "nsn::shards", blob = %id, store = place, %error,
                    "cannot read a blob from a store"
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_are_verified_again_after_a_while() {
        let began = Instant::now();
        let mut verified = VerifiedGroups::new(20 * GROUP_LEN, began);
        assert!(!verified.has_all(4, 8, began));
        verified.insert(4, 8);
        let soon = began + VERIFIED_FOR / 2;
        assert!(verified.has_all(4, 8, soon));
        // A piece that is verified only in part, and one beyond the end.
        assert!(!verified.has_all(5, 8, soon));
        assert!(!verified.has_all(13, 8, soon));
        assert!(!verified.has_all(4, 8, began + VERIFIED_FOR));
    }
}
