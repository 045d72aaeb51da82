//! Download of a whole content into a file.
//!
//! Several shards are fetched at a time, verified, and written at their offsets into a temporary
//! file beside the output file, `NAME.CONTENT_ID.part`. It replaces the output file when all shards
//! are written and synced. To resume, a download hashes the shards in the temporary file and
//! fetches only the missing ones, so no separate progress file can be wrong.

use super::{ViewError, Viewer};
use crate::{
    content::{BlobId, ContentId, Manifest, Progress, Stage, manifest::ShardSpan},
    wire::ServedFrom,
};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use rustix::{fs::OFlags, io::Errno};
use serde::Serialize;
use std::{
    ffi::OsStr,
    fs, io,
    os::unix::{
        ffi::OsStrExt,
        fs::{FileExt, MetadataExt, OpenOptionsExt, fchown},
    },
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};
use tokio::{sync::watch, task::spawn_blocking};

/// Result of a download.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct DownloadSummary {
    /// Bytes of the content.
    pub total_len: u64,
    /// Media type of the content.
    pub media_type: String,
    /// Shards of the content.
    pub shards: usize,
    /// Shards that an earlier attempt had already written.
    pub resumed: usize,
    /// Where the service read the manifest and the fetched shards from.
    pub sources: SourceCounts,
}

/// Number of blobs by where the service read them from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct SourceCounts {
    /// Its memory.
    pub memory: usize,
    /// Its disk.
    pub disk: usize,
    /// Another node.
    pub upstream: usize,
}

impl SourceCounts {
    /// Counts a blob.
    pub fn add(&mut self, source: Option<ServedFrom>) {
        match source {
            Some(ServedFrom::Memory) => self.memory += 1,
            Some(ServedFrom::Disk) => self.disk += 1,
            Some(ServedFrom::Upstream) => self.upstream += 1,
            None => {}
        }
    }
}

/// Why a download failed. The fetched shards remain in the temporary file for the next one.
#[derive(Debug, thiserror::Error)]
pub enum DownloadError {
    /// A blob could not be fetched.
    #[error("cannot fetch {what} {id}: {source}")]
    Fetch {
        /// Kind of the blob.
        what: &'static str,
        /// Id of the blob.
        id: BlobId,
        /// Cause.
        source: ViewError,
    },
    /// A shard's length differs from the manifest.
    #[error("manifest mismatch: shard {id} has {found} bytes, the manifest says {claimed}")]
    ShardLen {
        /// Id of the shard.
        id: BlobId,
        /// Length in the manifest.
        claimed: u32,
        /// Actual length.
        found: usize,
    },
    /// The file cannot be written.
    #[error("cannot write {}: {source}", path.display())]
    Write {
        /// Path of the file.
        path: PathBuf,
        /// Cause.
        source: io::Error,
    },
    /// Another download of the content into the same file is running.
    #[error("another download is writing {}; wait until it ends", .0.display())]
    InUse(PathBuf),
}

impl Viewer {
    /// Downloads the content of `part`, byte for byte as published, replaces the output file with
    /// it, and reports to `progress`. Shards that are in the temporary file are not fetched again.
    ///
    /// # Errors
    /// See [`DownloadError`]. `part` can be used for another attempt, also with another service.
    pub async fn download(
        &self,
        part: &PartFile,
        progress: &watch::Sender<Progress>,
    ) -> Result<DownloadSummary, DownloadError> {
        let (manifest, source) = self.manifest(part.id).await.map_err(|source| {
            DownloadError::Fetch { what: "the manifest", id: part.id.into(), source }
        })?;
        let mut sources = SourceCounts::default();
        sources.add(source);
        let total = manifest.total_len();

        progress.send_replace(Progress { stage: Stage::Checking, done: 0, total });
        let missing = part.missing(&manifest, progress).await?;
        let resumed = manifest.shards().len() - missing.len();

        progress.send_modify(|progress| progress.stage = Stage::Fetching);
        let mut fetched = stream::iter(missing)
            .map(|span| self.fetch_into(span, part))
            .buffer_unordered(self.config.parallel.max(1));
        while let Some((len, source)) = fetched.try_next().await? {
            progress.send_modify(|progress| progress.done += len);
            sources.add(source);
        }

        progress.send_modify(|progress| progress.stage = Stage::Finishing);
        part.finish().await?;
        progress.send_modify(|progress| progress.stage = Stage::Done);
        let media_type = manifest.media_type().to_owned();
        let shards = manifest.shards().len();
        Ok(DownloadSummary { total_len: total, media_type, shards, resumed, sources })
    }

    /// Fetches a shard of the content whose [manifest](Self::manifest) was fetched last, and
    /// compares its length with the manifest.
    ///
    /// # Errors
    /// [`DownloadError::Fetch`] or [`DownloadError::ShardLen`].
    pub async fn fetch_span(
        &self,
        span: ShardSpan,
    ) -> Result<(Bytes, Option<ServedFrom>), DownloadError> {
        let id = BlobId::from(span.part.id);
        let (bytes, source) = self
            .fetch_shard(id)
            .await
            .map_err(|source| DownloadError::Fetch { what: "shard", id, source })?;
        let claimed = span.part.len;
        if u32::try_from(bytes.len()) != Ok(claimed) {
            return Err(DownloadError::ShardLen { id, claimed, found: bytes.len() });
        }
        Ok((bytes, source))
    }

    async fn fetch_into(
        &self,
        span: ShardSpan,
        part: &PartFile,
    ) -> Result<(u64, Option<ServedFrom>), DownloadError> {
        let (bytes, source) = self.fetch_span(span).await?;
        part.write(bytes, span.offset).await?;
        Ok((u64::from(span.part.len), source))
    }
}

/// The temporary file of a download, locked against other downloads while it is open. If it is
/// dropped without any data, it is removed.
#[derive(Debug)]
pub struct PartFile {
    id: ContentId,
    /// The output file, which is not a symbolic link.
    target: PathBuf,
    path: PathBuf,
    file: Arc<fs::File>,
    /// Whether a shard was written, or an earlier run left data.
    has_data: AtomicBool,
}

impl PartFile {
    /// Opens or creates the temporary file for a download of content `id` into the file `out`. If
    /// `out` is a symbolic link, the file that it names is replaced. Blocks for a few file system
    /// calls.
    ///
    /// # Errors
    /// If `out` exists and is not a regular file or cannot be written to, if something other than
    /// a regular file has the name of the temporary file, or if another download is using it.
    pub fn open(out: &Path, id: ContentId) -> Result<Self, DownloadError> {
        let unusable = |source| DownloadError::Write { path: out.to_owned(), source };
        let target = follow(out).map_err(unusable)?;
        let is_replacing = check_target(&target).map_err(unusable)?;

        let path = part_path(&target, id);
        let failed = |source| DownloadError::Write { path: path.clone(), source };
        let file = open_part(&path, is_replacing).map_err(failed)?;
        match file.try_lock() {
            Ok(()) if has_path(&file, &path) => {}
            // The other download has the lock, or had it and then renamed or removed the file.
            Ok(()) | Err(fs::TryLockError::WouldBlock) => {
                return Err(DownloadError::InUse(path.clone()));
            }
            // Without a lock, two downloads into the same file write the same bytes.
            Err(fs::TryLockError::Error(error)) if has_no_locks(&error) => {}
            Err(fs::TryLockError::Error(source)) => return Err(failed(source)),
        }
        let has_data = AtomicBool::new(file.metadata().map_err(failed)?.len() > 0);
        Ok(Self { id, target, path, file: Arc::new(file), has_data })
    }

    /// Path of the temporary file, if a later download can resume from it.
    pub fn resumable(&self) -> Option<&Path> {
        let is_kept = self.has_data.load(Ordering::Relaxed) && has_path(&self.file, &self.path);
        is_kept.then_some(&*self.path)
    }

    /// The shards that are not in the file yet.
    async fn missing(
        &self,
        manifest: &Manifest,
        progress: &watch::Sender<Progress>,
    ) -> Result<Vec<ShardSpan>, DownloadError> {
        let total = manifest.total_len();
        self.run(move |file| file.set_len(total)).await?;
        if !self.has_data.load(Ordering::Relaxed) {
            return Ok(manifest.spans().collect());
        }
        let mut missing = Vec::new();
        for span in manifest.spans() {
            let is_present = self
                .run(move |file| {
                    let mut bytes = vec![0; span.part.len as usize];
                    file.read_exact_at(&mut bytes, span.offset)?;
                    Ok(BlobId::of(&bytes) == span.part.id.into())
                })
                .await?;
            if is_present {
                let len = u64::from(span.part.len);
                progress.send_modify(|progress| progress.done += len);
            } else {
                missing.push(span);
            }
        }
        Ok(missing)
    }

    async fn write(&self, bytes: Bytes, offset: u64) -> Result<(), DownloadError> {
        self.run(move |file| file.write_all_at(&bytes, offset)).await?;
        self.has_data.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Syncs the file and replaces the output file with it.
    async fn finish(&self) -> Result<(), DownloadError> {
        let (from, to) = (self.path.clone(), self.target.clone());
        self.run(move |file| {
            file.sync_all()?;
            replace(file, &from, &to)
        })
        .await
    }

    /// Runs `work` on the file on a blocking thread.
    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&fs::File) -> io::Result<T> + Send + 'static,
    ) -> Result<T, DownloadError> {
        let file = Arc::clone(&self.file);
        let done = spawn_blocking(move || work(&file)).await;
        done.map_err(io::Error::other)
            .and_then(|done| done)
            .map_err(|source| DownloadError::Write { path: self.path.clone(), source })
    }
}

impl Drop for PartFile {
    fn drop(&mut self) {
        if !self.has_data.load(Ordering::Relaxed) && has_path(&self.file, &self.path) {
            // If this fails, the next download uses the empty file.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Follows symbolic links to the file that they name, which need not exist.
fn follow(path: &Path) -> io::Result<PathBuf> {
    /// As many as Linux follows.
    const MAX_LINKS: usize = 40;
    let mut path = path.to_owned();
    for _ in 0..MAX_LINKS {
        match fs::read_link(&path) {
            Ok(next) => {
                path.pop();
                path.push(next);
            }
            // Not a link, or nothing there.
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::InvalidInput | io::ErrorKind::NotFound
                ) =>
            {
                return Ok(path);
            }
            Err(error) => return Err(error),
        }
    }
    Err(io::Error::other("too many symbolic links"))
}

/// Checks that `target` can be replaced, and returns whether it exists.
fn check_target(target: &Path) -> io::Result<bool> {
    let metadata = match fs::symlink_metadata(target) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            if target.as_os_str().as_bytes().ends_with(b"/") {
                return Err(io::Error::new(io::ErrorKind::NotFound, "no such directory"));
            }
            return Ok(false);
        }
        metadata => metadata?,
    };
    if metadata.is_dir() {
        let text = "is a directory; name a file in it";
        return Err(io::Error::new(io::ErrorKind::IsADirectory, text));
    }
    if !metadata.is_file() {
        return Err(io::Error::other("is not a regular file"));
    }
    // Fails for a write-protected file, before anything is fetched.
    fs::OpenOptions::new().write(true).open(target)?;
    Ok(true)
}

/// Path of the temporary file: `NAME.CONTENT_ID.part`, with NAME shortened if necessary.
fn part_path(target: &Path, id: ContentId) -> PathBuf {
    /// Maximum length of a file name on most file systems, in bytes.
    const MAX_NAME: usize = 255;
    let end = format!(".{id}.part");
    let name = target.file_name().unwrap_or_default();
    let len = name.len().min(MAX_NAME - end.len());
    // Some file systems require valid UTF-8, so no character is split.
    let len = name.to_str().map_or(len, |name| name.floor_char_boundary(len));
    let mut part = name.as_bytes().get(..len).unwrap_or_default().to_vec();
    part.extend_from_slice(end.as_bytes());
    target.with_file_name(OsStr::from_bytes(&part))
}

/// Opens or creates a regular file without following a link.
fn open_part(path: &Path, is_private: bool) -> io::Result<fs::File> {
    if fs::symlink_metadata(path).is_ok_and(|metadata| !metadata.is_file()) {
        return Err(io::Error::other(
            "is not a regular file; move it, or choose another output file",
        ));
    }
    let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK;
    let mut options = fs::OpenOptions::new();
    options.create(true).truncate(false).read(true).write(true);
    options.custom_flags(flags.bits().cast_signed());
    if is_private {
        // The replaced file's permissions are set at the end.
        options.mode(0o600);
    }
    options.open(path)
}

/// Whether locking failed because the file system has no locks, like some network file systems.
fn has_no_locks(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::NOSYS | Errno::OPNOTSUPP | Errno::NOLCK))
}

/// Whether `path` names the open regular file `file`.
fn has_path(file: &fs::File, path: &Path) -> bool {
    let (Ok(file_metadata), Ok(path_metadata)) = (file.metadata(), fs::symlink_metadata(path))
    else {
        return false;
    };
    path_metadata.is_file()
        && (file_metadata.dev(), file_metadata.ino()) == (path_metadata.dev(), path_metadata.ino())
}

/// Renames `file` from `from` to `to`. It keeps the owner and the permissions of the file that it
/// replaces.
fn replace(file: &fs::File, from: &Path, to: &Path) -> io::Result<()> {
    match fs::symlink_metadata(to) {
        Ok(replaced) if replaced.is_file() => {
            // Only root can keep the owner if that is another user.
            let _ = fchown(file, Some(replaced.uid()), Some(replaced.gid()));
            // On FAT all files have the same permissions, and setting them may be forbidden.
            if file.metadata()?.permissions() != replaced.permissions() {
                file.set_permissions(replaced.permissions())?;
            }
        }
        Ok(_) => {
            let text = format!("{} is no longer a regular file", to.display());
            return Err(io::Error::other(text));
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    if !has_path(file, from) {
        return Err(io::Error::other("was removed or replaced during the download"));
    }
    fs::rename(from, to)?;
    // Best effort: the output file is complete, and a directory that this user may not list cannot
    // be opened for the sync.
    let folder = to.parent().filter(|folder| !folder.as_os_str().is_empty());
    let _ = fs::File::open(folder.unwrap_or(Path::new("."))).and_then(|folder| folder.sync_all());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{PermissionsExt, symlink};

    const ID: ContentId = ContentId(BlobId([7; 32]));

    /// Names in a directory, sorted.
    fn names(dir: &Path) -> Vec<String> {
        let mut names: Vec<_> = fs::read_dir(dir)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    async fn write(out: &Path, bytes: &'static [u8]) {
        let part = PartFile::open(out, ID).unwrap();
        part.write(Bytes::from_static(bytes), 0).await.unwrap();
        part.finish().await.unwrap();
        assert_eq!(part.resumable(), None);
    }

    #[tokio::test]
    async fn download_replaces_only_its_own_file() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("film.mp4");
        let foreign = dir.path().join("film.mp4.part");
        fs::write(&foreign, b"another download").unwrap();
        let other = part_path(&target, ContentId(BlobId([8; 32])));
        fs::write(&other, b"another content").unwrap();
        write(&target, b"new file").await;
        assert_eq!(fs::read(&target).unwrap(), b"new file");

        fs::set_permissions(&target, fs::Permissions::from_mode(0o640)).unwrap();
        write(&target, b"second file").await;
        assert_eq!(fs::read(&target).unwrap(), b"second file");
        assert_eq!(fs::metadata(&target).unwrap().permissions().mode() & 0o777, 0o640);
        assert_eq!(fs::read(&foreign).unwrap(), b"another download");
        assert_eq!(fs::read(&other).unwrap(), b"another content");
        assert_eq!(names(dir.path()).len(), 3);
    }

    #[tokio::test]
    async fn directory_need_not_be_readable() {
        let dir = tempfile::tempdir().unwrap();
        let set_mode =
            |mode| fs::set_permissions(dir.path(), fs::Permissions::from_mode(mode)).unwrap();
        // Root may read it.
        set_mode(0o300);
        let target = dir.path().join("film.mp4");
        write(&target, b"new").await;
        set_mode(0o700);
        assert_eq!(fs::read(&target).unwrap(), b"new");
    }

    #[test]
    fn missing_support_for_locks_is_recognised() {
        for errno in [Errno::NOSYS, Errno::OPNOTSUPP, Errno::NOLCK] {
            assert!(has_no_locks(&errno.into()), "{errno}");
        }
        assert!(!has_no_locks(&Errno::IO.into()));
    }

    #[tokio::test]
    async fn interrupted_download_keeps_both_files() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("film.mp4");
        fs::write(&target, b"old").unwrap();
        let part = PartFile::open(&target, ID).unwrap();
        assert_eq!(part.resumable(), None);
        drop(part);
        assert_eq!(names(dir.path()), ["film.mp4"], "a file without data is removed");

        let part = PartFile::open(&target, ID).unwrap();
        part.write(Bytes::from_static(b"new"), 0).await.unwrap();
        let path = part.resumable().unwrap().to_owned();
        drop(part);
        assert_eq!(path, dir.path().join(format!("film.mp4.{ID}.part")));
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(fs::read(&target).unwrap(), b"old");
    }

    #[tokio::test]
    async fn download_follows_symbolic_links() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        fs::create_dir(at("big")).unwrap();
        fs::write(at("big/old"), b"old").unwrap();
        symlink("big/old", at("link")).unwrap();
        symlink(at("link"), at("second")).unwrap();
        symlink("big/missing", at("dangling")).unwrap();
        for (link, file) in [("second", "big/old"), ("dangling", "big/missing")] {
            write(&at(link), b"new").await;
            assert!(fs::symlink_metadata(at(link)).unwrap().is_symlink(), "{link}");
            assert!(fs::symlink_metadata(at(file)).unwrap().is_file(), "{file}");
            assert_eq!(fs::read(at(file)).unwrap(), b"new");
        }
        assert!(fs::symlink_metadata(at("link")).unwrap().is_symlink());
        assert_eq!(names(&at("big")), ["missing", "old"]);
        symlink("loop", at("loop")).unwrap();
        assert!(PartFile::open(&at("loop"), ID).is_err());
    }

    #[test]
    fn unusable_outputs_are_refused_before_the_download() {
        let dir = tempfile::tempdir().unwrap();
        let refusal = |path: &Path| PartFile::open(path, ID).unwrap_err().to_string();
        assert!(refusal(dir.path()).contains("is a directory"));
        assert!(refusal(&dir.path().join("missing/")).contains("no such directory"));
        assert!(PartFile::open(&dir.path().join("missing/film.mp4"), ID).is_err());

        let protected = dir.path().join("protected");
        fs::write(&protected, b"old").unwrap();
        fs::set_permissions(&protected, fs::Permissions::from_mode(0o444)).unwrap();
        // Root may write to it.
        if fs::OpenOptions::new().write(true).open(&protected).is_err() {
            assert!(PartFile::open(&protected, ID).is_err());
        }
        assert_eq!(names(dir.path()), ["protected"]);
    }

    #[test]
    fn foreign_file_of_the_temporary_name_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        fs::write(at("original"), b"original").unwrap();
        symlink("original", part_path(&at("a"), ID)).unwrap();
        symlink("missing", part_path(&at("b"), ID)).unwrap();
        fs::create_dir(part_path(&at("c"), ID)).unwrap();
        let before = names(dir.path());
        for out in ["a", "b", "c"] {
            let error = PartFile::open(&at(out), ID).unwrap_err().to_string();
            assert!(error.contains("is not a regular file; move it"), "{error}");
        }
        assert_eq!(names(dir.path()), before);
        assert_eq!(fs::read(at("original")).unwrap(), b"original");
    }

    #[tokio::test]
    async fn replaced_temporary_file_is_not_renamed() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("film.mp4");
        let part = PartFile::open(&target, ID).unwrap();
        part.write(Bytes::from_static(b"new"), 0).await.unwrap();
        fs::remove_file(&part.path).unwrap();
        fs::write(&part.path, b"another").unwrap();
        assert_eq!(part.resumable(), None);
        let error = part.finish().await.unwrap_err().to_string();
        assert!(error.contains("removed or replaced"), "{error}");
        assert_eq!(fs::read(&part.path).unwrap(), b"another");
        assert!(!target.exists());
    }

    #[test]
    fn long_names_are_shortened_between_characters() {
        let end = format!(".{ID}.part");
        let name = |name: &str| {
            let path = part_path(&Path::new("folder").join(name), ID);
            assert_eq!(path.parent(), Some(Path::new("folder")));
            path.file_name().unwrap().to_str().unwrap().to_owned()
        };
        assert_eq!(name("film.mp4"), format!("film.mp4{end}"));
        assert_eq!(name(&"x".repeat(255)).len(), 255);
        assert_eq!(name(&"я".repeat(127)), format!("{}{end}", "я".repeat(92)));
    }
}
