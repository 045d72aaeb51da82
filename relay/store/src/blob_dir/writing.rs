//! Writes and syncs the files of a store.
//!
//! Each file is written in `tmp` and then renamed, so a killed process leaves no partial file under a final name. Blobs
//! are synced in batches: the disk then writes their data in one run, and the file system commits its journal once.

use super::{BlobDir, MAX_SHORT_LEN, Step, if_found, open_for_reading};
use crate::{Blob, batch::NewBlob, content::BlobId, wire::Outboard};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use std::{
    collections::BTreeSet,
    fs,
    io::{self, Write},
    os::fd::AsRawFd,
    path::{Path, PathBuf},
    sync::atomic::Ordering,
};

/// A file in `tmp`. It is deleted when this is dropped, unless it was renamed.
struct StagedFile {
    file: fs::File,
    path: PathBuf,
    is_renamed: bool,
}

impl Drop for StagedFile {
    fn drop(&mut self) {
        if !self.is_renamed {
            let _ = fs::remove_file(&self.path);
        }
    }
}

impl BlobDir {
    /// Writes blobs that survive a power failure. None has its final name before it is complete on the disk.
    pub(crate) fn put_all(&self, blobs: &[NewBlob]) -> io::Result<()> {
        self.check_free_space(blobs.iter().map(|blob| blob.bytes.len()).sum())?;
        let staged = blobs.iter().map(|blob| self.stage(&blob.bytes));
        let staged: Vec<_> = staged.collect::<io::Result<_>>()?;
        self.sync_files(staged.iter().map(|staged| &staged.file))?;

        let paths: Vec<_> = blobs.iter().map(|blob| self.blob_path(blob.id)).collect();
        for (staged, path) in staged.into_iter().zip(&paths) {
            self.rename(staged, path)?;
        }
        self.sync_names(&paths)?;

        let long = blobs.iter().filter(|blob| blob.len() > MAX_SHORT_LEN);
        for outboard in long.filter_map(|blob| Outboard::from_blob(&blob.bytes)) {
            self.put_outboard(&outboard);
        }
        Ok(())
    }

    /// Writes a blob that a power failure may lose or damage until [`Self::sync_blobs`].
    pub(crate) fn put_unsynced(&self, blob: &Blob) -> io::Result<()> {
        self.check_free_space(blob.bytes().len())?;
        self.write_unsynced(&self.blob_path(blob.id()), blob.bytes())?;
        self.put_outboard(blob.outboard());
        Ok(())
    }

    /// Syncs those of these blobs that still have files.
    pub(crate) fn sync_blobs(&self, ids: &[BlobId]) -> io::Result<()> {
        let mut files = Vec::new();
        let mut paths = Vec::new();
        for path in ids.iter().map(|id| self.blob_path(*id)) {
            if let Some(file) = if_found(open_for_reading(&path))? {
                files.push(file);
                paths.push(path);
            }
        }

        self.sync_files(files.iter())?;
        self.sync_names(&paths)
    }

    /// Writes the outboard of a long blob. It needs neither a sync nor success, since a missing or damaged one is
    /// computed again.
    pub(super) fn put_outboard(&self, outboard: &Outboard) {
        let id = outboard.root();
        if outboard.total() > MAX_SHORT_LEN
            && let Err(error) = self.write_unsynced(&self.outboard_path(id), outboard.nodes())
        {
            tracing::debug!(target: "nsn::shards", blob = %id, %error, "cannot write an outboard");
        }
    }

    /// Writes a file completely or not at all, also if the power fails.
    pub(crate) fn write(&self, path: PathBuf, bytes: &[u8]) -> io::Result<()> {
        let staged = self.stage(bytes)?;
        self.sync_files([&staged.file].into_iter())?;

        self.rename(staged, &path)?;
        self.sync_names(&[path])
    }

    fn write_unsynced(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        self.rename(self.stage(bytes)?, path)
    }

    /// Writes a file without a name, which the system deletes when it is closed.
    pub(crate) fn write_temporary(&self, bytes: &[u8]) -> io::Result<fs::File> {
        self.check_free_space(bytes.len())?;
        self.stage(bytes)?.file.try_clone()
    }

    /// Fails if less than `reserve` bytes of the disk would stay free after writing `len` bytes.
    pub(crate) fn check_free_space(&self, len: usize) -> io::Result<()> {
        let len = u64::try_from(len).unwrap_or(u64::MAX);
        if self.free_space()? >= self.reserve.saturating_add(len) {
            return Ok(());
        }

        let message = format!(
            "less than {} MiB of the disk would stay free, which the chain needs (shards.store.reserve)",
            self.reserve >> 20
        );
        Err(io::Error::new(io::ErrorKind::StorageFull, message))
    }

    fn stage(&self, bytes: &[u8]) -> io::Result<StagedFile> {
        let path = self.unused_path();
        let file = fs::File::options().read(true).write(true).create_new(true).open(&path)?;
        let mut staged = StagedFile { file, path, is_renamed: false };

        self.step(Step::Write)?;
        staged.file.write_all(bytes)?;
        Ok(staged)
    }

    fn rename(&self, mut staged: StagedFile, path: &Path) -> io::Result<()> {
        self.make_folder_of(path)?;
        self.step(Step::Rename)?;
        fs::rename(&staged.path, path)?;
        staged.is_renamed = true;
        Ok(())
    }

    /// Creates the folder of a file, if it is missing.
    pub(super) fn make_folder_of(&self, path: &Path) -> io::Result<()> {
        let folder = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
        if folder.is_dir() {
            return Ok(());
        }

        // A store often has a disk of its own, and ext4 spreads folders that are made in its root over the whole disk.
        // Those made in `tmp` lie together, so their changes are written with few seeks.
        self.step(Step::MakeFolder)?;
        let staged = self.unused_path();
        fs::create_dir(&staged)?;
        if renameat_with(CWD, &staged, CWD, folder, RenameFlags::NOREPLACE).is_ok() {
            return Ok(());
        }

        // Another writer was faster, the parent is missing too, or the file system lacks that call.
        fs::remove_dir(&staged)?;
        fs::create_dir_all(folder)
    }

    /// A new name in `tmp`.
    fn unused_path(&self) -> PathBuf {
        self.tmp().join(self.next.fetch_add(1, Ordering::Relaxed).to_string())
    }

    /// Syncs the bytes of files. The last one is synced first: the disk has then written the others too, so one commit
    /// of the journal covers all.
    fn sync_files<'a>(
        &self,
        files: impl DoubleEndedIterator<Item = &'a fs::File> + Clone,
    ) -> io::Result<()> {
        files.clone().for_each(start_writeback);
        for file in files.rev() {
            self.step(Step::Sync)?;
            file.sync_all()?;
        }
        Ok(())
    }

    /// Syncs the names of files, and those of their folders, which may be new.
    fn sync_names(&self, paths: &[PathBuf]) -> io::Result<()> {
        let folders = paths.iter().filter_map(|path| path.parent());
        let folders: BTreeSet<&Path> = folders.chain([self.root.as_path()]).collect();
        folders.into_iter().try_for_each(|folder| self.sync_folder(folder))
    }

    pub(super) fn sync_folder(&self, folder: &Path) -> io::Result<()> {
        self.step(Step::SyncFolder)?;
        fs::File::open(folder)?.sync_all()
    }
}

/// Has the kernel begin to write a file to the disk. A failure is left to the sync that follows.
#[allow(unsafe_code, reason = "no crate has a safe function for this call")]
fn start_writeback(file: &fs::File) {
    // SAFETY: the call takes no pointer, and `file` keeps the descriptor open.
    unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
}
