//! Small files beside the blobs.

use super::{BlobDir, Step, entries, if_found, open_for_reading};
use std::{
    fs, io,
    io::{Read, Write},
    os::unix::fs::DirEntryExt,
    path::Path,
};

/// Names of files, with their contents.
pub(crate) type MetadataFiles = Vec<(String, io::Result<Vec<u8>>)>;

impl BlobDir {
    /// Reads at most `max_len` bytes of a metadata file; `None` if it does not exist.
    pub(crate) fn read_metadata(&self, name: &str, max_len: u64) -> io::Result<Option<Vec<u8>>> {
        if_found(read_start(&self.root.join(name), max_len))
    }

    /// Names and contents of the files in `ROOT/FOLDER`, `max_len` bytes of each. A file that cannot
    /// be read does not hide the others.
    pub(crate) fn list_metadata(&self, folder: &str, max_len: u64) -> io::Result<MetadataFiles> {
        let read = |name: String| {
            let bytes = read_start(&self.root.join(folder).join(&name), max_len);
            (name, bytes)
        };
        Ok(self.metadata_names(folder)?.into_iter().map(read).collect())
    }

    /// Names of the files in `ROOT/FOLDER`, in the order of their inodes, in which a disk reads them fastest.
    pub(crate) fn metadata_names(&self, folder: &str) -> io::Result<Vec<String>> {
        let mut files = Vec::new();
        for entry in entries(&self.root.join(folder))? {
            let entry = entry?;
            if let Ok(name) = entry.file_name().into_string()
                && entry.file_type()?.is_file()
            {
                files.push((entry.ino(), name));
            }
        }

        files.sort_unstable();
        Ok(files.into_iter().map(|(_, name)| name).collect())
    }

    /// Appends to a metadata file, which is created if needed. Not synced.
    pub(crate) fn append_metadata(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let path = self.root.join(name);
        self.make_folder_of(&path)?;
        self.step(Step::Write)?;
        fs::OpenOptions::new().append(true).create(true).open(path)?.write_all(bytes)
    }

    /// Deletes a metadata file for good, also if the power fails next. A missing one is no error.
    pub(crate) fn remove_metadata(&self, name: &str) -> io::Result<()> {
        let path = self.root.join(name);
        self.step(Step::Remove)?;
        match if_found(fs::remove_file(&path))? {
            Some(()) => self.sync_folder(path.parent().ok_or(io::ErrorKind::InvalidInput)?),
            None => Ok(()),
        }
    }
}

fn read_start(path: &Path, max_len: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    open_for_reading(path)?.take(max_len).read_to_end(&mut bytes)?;
    Ok(bytes)
}
