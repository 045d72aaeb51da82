//! Reads from the kernel's page cache on the calling thread, without waiting for a disk.
//!
//! A miss is not free: the kernel begins to read the pages, and may wait while the disk's queue is
//! full. So callers on an async thread read only what is probably there.

use crate::{sync::lock, wire::GROUP_LEN};
use rustix::{
    fs::{Advice, fadvise},
    io::{ReadWriteFlags, preadv2},
};
use std::{
    fs,
    io::IoSliceMut,
    mem,
    num::NonZeroU64,
    sync::{Arc, Mutex},
};

/// Maximum groups per piece: 128 KiB. To read and verify them takes 50 us, about as long as a
/// connection sends before other tasks run.
pub(super) const GROUPS_PER_PIECE: u32 = 8;
const PIECE_LEN: usize = (GROUPS_PER_PIECE * GROUP_LEN) as usize;

/// Length of the aligned parts in which a file is loaded from the disk. The kernel's own read-ahead is 128 KiB by
/// default, with which a spinning disk spends nine tenths of its time on seeks.
const WINDOW_LEN: u64 = 1024 * 1024;

/// Maximum number of unused buffers that are kept: 1 MiB.
const MAX_UNUSED: usize = 8;

/// Buffers that are not in use. They are used again because a new one has to be zeroed, which takes
/// jemalloc longer than filling it from the page cache.
type UnusedBuffers = Arc<Mutex<Vec<Vec<u8>>>>;

/// Reads pieces of files from the page cache.
#[derive(Default)]
pub(super) struct PageCacheReader(UnusedBuffers);

impl PageCacheReader {
    /// Reads `groups` groups of `file`, at most [`GROUPS_PER_PIECE`], from `offset`. `None` if a part
    /// of them is not in the page cache or beyond the end, or if the file system does not support such
    /// reads.
    pub(super) fn read(&self, file: &fs::File, offset: u64, groups: u32) -> Option<Piece> {
        let mut piece = self.buffer();
        piece.len = usize::try_from(groups.saturating_mul(GROUP_LEN)).ok()?;
        read(file, offset, piece.bytes.get_mut(..piece.len)?).then_some(piece)
    }

    /// A buffer with any content. The one that was used last is probably still in the processor's
    /// cache.
    fn buffer(&self) -> Piece {
        let unused = lock(&self.0).pop();
        let bytes = unused.unwrap_or_else(|| vec![0; PIECE_LEN]);
        Piece { len: bytes.len(), bytes, unused: Arc::clone(&self.0) }
    }
}

/// Whether the beginning of a file is in the page cache. If not, the kernel begins to read it.
pub(super) fn has_beginning(file: &fs::File) -> bool {
    read(file, 0, &mut [0])
}

/// Has the kernel load a whole file of `len` bytes. Returns whether its end is there already. It may block.
pub(super) fn load(file: &fs::File, len: u32) -> bool {
    let len = u64::from(len);
    for window in 0..len.div_ceil(WINDOW_LEN) {
        load_window(file, window * WINDOW_LEN);
    }
    read(file, len.saturating_sub(1), &mut [0])
}

/// Has the kernel load a file from `offset` to the end of that window, with one access of the disk. It may block.
pub(super) fn load_window(file: &fs::File, offset: u64) {
    // After a failure, the kernel's read-ahead loads it.
    let _ =
        fadvise(file, offset, NonZeroU64::new(WINDOW_LEN - offset % WINDOW_LEN), Advice::WillNeed);
}

/// Fills `into` from the page cache. `false` if that is not possible.
fn read(file: &fs::File, offset: u64, into: &mut [u8]) -> bool {
    let len = into.len();
    let read = preadv2(file, &mut [IoSliceMut::new(into)], offset, ReadWriteFlags::NOWAIT);
    read == Ok(len)
}

/// Some groups of a file. The buffer is used again after this was dropped.
pub(super) struct Piece {
    bytes: Vec<u8>,
    /// Bytes of the buffer that were read.
    len: usize,
    unused: UnusedBuffers,
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        self.bytes.get(..self.len).unwrap_or_default()
    }
}

impl Drop for Piece {
    fn drop(&mut self) {
        let bytes = mem::take(&mut self.bytes);
        let mut unused = lock(&self.unused);
        if unused.len() < MAX_UNUSED {
            unused.push(bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::noise::noise;
    use std::io::Write;

    #[test]
    fn unused_buffers_are_limited_and_used_again() {
        let reader = PageCacheReader::default();
        let pieces: Vec<_> = (0..=MAX_UNUSED).map(|_| reader.buffer()).collect();
        drop(pieces);
        assert_eq!(lock(&reader.0).len(), MAX_UNUSED);
        let piece = reader.buffer();
        assert_eq!((lock(&reader.0).len(), piece.as_ref().len()), (MAX_UNUSED - 1, PIECE_LEN));
    }

    #[test]
    fn only_complete_pieces_are_read() {
        let bytes = noise(PIECE_LEN + 10, 1);
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(&bytes).unwrap();
        let reader = PageCacheReader::default();
        // Not every file system supports these reads.
        let expected = has_beginning(&file).then_some(&bytes[10..]);
        let read = |offset, groups| reader.read(&file, offset, groups);
        assert_eq!(read(10, GROUPS_PER_PIECE).as_ref().map(Piece::as_ref), expected);
        assert!(read(11, GROUPS_PER_PIECE).is_none());
        let one = &bytes[11..][..GROUP_LEN as usize];
        assert_eq!(read(11, 1).as_ref().map(Piece::as_ref), expected.map(|_| one));
    }
}
