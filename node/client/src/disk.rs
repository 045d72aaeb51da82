//! Free disk space.

use std::path::Path;

/// The free bytes on the disk of a folder; unlimited if they are unknown.
pub(crate) fn free_bytes(folder: &Path) -> u64 {
    rustix::fs::statvfs(folder).map_or(u64::MAX, |disk| disk.f_bavail.saturating_mul(disk.f_frsize))
}
