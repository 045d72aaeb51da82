//! The files of invitations and uploads.
//!
//! ```text
//! invitations/NAME.json
//! attachments/NAME.LINK   posters and subtitles that are kept for the upload worker
//! worker.json             the upload worker that ran last
//! records/ID.json         ID is the hash of the upload's key
//! spool/ID/data           and its attachments; deleted when it has an outcome
//! ```

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use nsn_base::json_file;
use nsn_relay::offer::ReadAt;
use serde::de::DeserializeOwned;

use crate::{
    Error, Record, admission::Records, invitation::SavedInvitation, record::SHARD_LEN,
    worker::SavedWorker,
};

/// Name of the file with the bytes of an upload.
pub(crate) const DATA: &str = "data";

const INVITATIONS: &str = "invitations";
const ATTACHMENTS: &str = "attachments";
const WORKER: &str = "worker.json";
const RECORDS: &str = "records";
const SPOOL: &str = "spool";

/// The folder of uploads.
pub(crate) struct Spool {
    root: PathBuf,
    /// Bytes of the disk that stay free.
    reserve: u64,
    /// Number of operations after which all fail, as if the process had been killed.
    #[cfg(test)]
    pub(crate) operations_left: std::sync::atomic::AtomicI64,
}

impl Spool {
    pub(crate) fn new(root: PathBuf, reserve: u64) -> Self {
        Self {
            root,
            reserve,
            #[cfg(test)]
            operations_left: i64::MAX.into(),
        }
    }

    /// The folder with the bytes and the attachments of an upload.
    pub(crate) fn folder(&self, id: &str) -> PathBuf {
        self.root.join(SPOOL).join(id)
    }

    pub(crate) async fn load_invitations(
        &self,
    ) -> Result<BTreeMap<String, SavedInvitation>, Error> {
        let folder = self.root.join(INVITATIONS);
        self.run(move || read_all(&folder)).await
    }

    /// Reads the records, and deletes the bytes that none of them needs. Bytes beyond an offset are
    /// overwritten later.
    pub(crate) async fn load_records(&self) -> Result<Records, Error> {
        let root = self.root.clone();
        self.run(move || {
            let mut records: Records = read_all(&root.join(RECORDS))?;
            let spool = root.join(SPOOL);
            fs::create_dir_all(&spool)?;

            for entry in fs::read_dir(&spool)? {
                let entry = entry?;
                let record = records.get(&*entry.file_name().to_string_lossy());
                if entry.path().is_dir() && record.is_none_or(|it| it.outcome.is_some()) {
                    unless_missing(fs::remove_dir_all(entry.path()))?;
                }
            }

            // A restored backup may have fewer bytes than their record says.
            for (id, record) in records.iter_mut().filter(|(_, it)| it.outcome.is_none()) {
                let len = fs::metadata(spool.join(id).join(DATA)).map_or(0, |it| it.len());
                record.offset = record.offset.min(len).min(record.len);
                if record.registered.is_some() && !record.is_complete() {
                    record.offset -= record.offset % SHARD_LEN;
                }
            }
            Ok(records)
        })
        .await
    }

    pub(crate) async fn save_invitation(&self, saved: SavedInvitation) -> Result<(), Error> {
        let path = self.json(INVITATIONS, &saved.invitation.name);
        self.run(move || json_file::write(&path, &saved)).await
    }

    pub(crate) async fn delete_invitation(&self, name: &str) -> Result<(), Error> {
        let path = self.json(INVITATIONS, name);
        self.run(move || unless_missing(fs::remove_file(path))).await
    }

    pub(crate) async fn save_record(&self, id: &str, record: Record) -> Result<(), Error> {
        let path = self.json(RECORDS, id);
        self.run(move || json_file::write(&path, &record)).await
    }

    pub(crate) async fn delete_record(&self, id: &str) -> Result<(), Error> {
        let path = self.json(RECORDS, id);
        self.run(move || unless_missing(fs::remove_file(path))).await
    }

    /// Opens the bytes of an upload for writing, or creates their file.
    pub(crate) async fn open_data(&self, id: &str) -> Result<Arc<File>, Error> {
        let folder = self.folder(id);
        self.run(move || {
            let path = folder.join(DATA);
            if !path.exists() {
                fs::create_dir_all(&folder)?;
                File::create(&path)?;
                json_file::sync(&path)?;
            }
            File::options().write(true).open(path).map(Arc::new)
        })
        .await
    }

    /// Writes bytes of an upload, unless the disk is down to its reserve.
    pub(crate) async fn write_data(
        &self,
        file: &Arc<File>,
        offset: u64,
        bytes: Vec<u8>,
    ) -> Result<(), Error> {
        let file = Arc::clone(file);
        let needed = self.reserve.saturating_add(bytes.len() as u64);
        self.run(move || {
            if free_bytes(&file)? < needed {
                return Err(io::ErrorKind::StorageFull.into());
            }
            file.write_all_at(&bytes, offset)
        })
        .await
    }

    /// Opens a file of an upload for reading.
    pub(crate) async fn reader(&self, path: PathBuf) -> Result<ReadAt, Error> {
        let file = self.run(move || File::open(path)).await?;
        Ok(Arc::new(move |at, buffer: &mut [u8]| file.read_exact_at(buffer, at)))
    }

    pub(crate) async fn sync_data(&self, file: &Arc<File>) -> Result<(), Error> {
        let file = Arc::clone(file);
        self.run(move || file.sync_data()).await
    }

    pub(crate) async fn save_attachment(
        &self,
        id: &str,
        name: &str,
        bytes: Vec<u8>,
    ) -> Result<(), Error> {
        let path = self.folder(id).join(name);
        self.run(move || json_file::replace(&path, &bytes)).await
    }

    pub(crate) async fn save_link_attachment(
        &self,
        link: &str,
        name: &str,
        bytes: Vec<u8>,
    ) -> Result<(), Error> {
        let path = self.link_attachment(link, name);
        self.run(move || json_file::replace(&path, &bytes)).await
    }

    pub(crate) async fn read_link_attachment(
        &self,
        link: &str,
        name: &str,
    ) -> Result<Vec<u8>, Error> {
        let path = self.link_attachment(link, name);
        self.run(move || fs::read(path)).await
    }

    pub(crate) async fn delete_link_attachment(&self, link: &str, name: &str) -> Result<(), Error> {
        let path = self.link_attachment(link, name);
        self.run(move || unless_missing(fs::remove_file(path))).await
    }

    fn link_attachment(&self, link: &str, name: &str) -> PathBuf {
        self.root.join(ATTACHMENTS).join(format!("{name}.{link}"))
    }

    pub(crate) async fn load_worker(&self) -> Result<Option<SavedWorker>, Error> {
        let path = self.root.join(WORKER);
        self.run(move || Ok(json_file::read_or_quarantine(&path))).await
    }

    pub(crate) async fn save_worker(&self, worker: SavedWorker) -> Result<(), Error> {
        let path = self.root.join(WORKER);
        self.run(move || json_file::write(&path, &worker)).await
    }

    /// Deletes the bytes and the attachments of an upload.
    pub(crate) async fn delete_data(&self, id: &str) -> Result<(), Error> {
        let folder = self.folder(id);
        self.run(move || unless_missing(fs::remove_dir_all(folder))).await
    }

    /// Free bytes of the disk above its reserve.
    pub(crate) async fn free(&self) -> Result<u64, Error> {
        let root = self.root.clone();
        let free = self.run(move || free_bytes(&File::open(root)?)).await?;
        Ok(free.saturating_sub(self.reserve))
    }

    /// Runs an operation on a thread that may block.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        operation: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        #[cfg(test)]
        if self.operations_left.fetch_sub(1, std::sync::atomic::Ordering::Relaxed) <= 0 {
            return Err(Error::Disk);
        }

        Ok(tokio::task::spawn_blocking(operation).await.map_err(io::Error::other)??)
    }

    fn json(&self, folder: &str, name: &str) -> PathBuf {
        self.root.join(folder).join(format!("{name}.json"))
    }
}

/// The JSON files of a folder by their names. Deletes those that were written in part.
fn read_all<T: DeserializeOwned>(folder: &Path) -> io::Result<BTreeMap<String, T>> {
    fs::create_dir_all(folder)?;

    let mut all = BTreeMap::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        match entry.file_name().to_string_lossy().rsplit_once('.') {
            Some((name, "json")) => all.extend(
                json_file::read_or_quarantine(&entry.path()).map(|it| (name.to_owned(), it)),
            ),
            Some((_, "new")) => fs::remove_file(entry.path())?,
            _ => {}
        }
    }
    Ok(all)
}

fn free_bytes(file: &File) -> io::Result<u64> {
    let disk = rustix::fs::fstatvfs(file)?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
}

fn unless_missing(deleted: io::Result<()>) -> io::Result<()> {
    match deleted {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        deleted => deleted,
    }
}
