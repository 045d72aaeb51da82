//! The folder whose files can be published over JSON-RPC.
//!
//! The RPC takes the name of a regular file in it, never a path: separators, `..`, hidden files and
//! symbolic links are refused. So an RPC client cannot make the node publish its own keystore, for
//! example.

pub mod leftovers;

use std::{
    fs, io,
    path::{Component, Path, PathBuf},
};

/// Longest file name on Linux file systems, in bytes.
const MAX_NAME: usize = 255;

/// Why a file in the inbox cannot be published.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The name, of which this is the beginning, is not that of a file directly in the inbox.
    #[error(
        "{0:?} is not the name of a file in the inbox: give the bare name of a file that you put \
         there, without folders"
    )]
    Name(String),
    /// There is no such file.
    #[error("there is no file {name:?} in the inbox {}: put it there first", .inbox.display())]
    Missing {
        /// The requested name.
        name: String,
        /// The inbox.
        inbox: PathBuf,
    },
    /// The inbox cannot be created.
    #[error(
        "cannot create the inbox {}: {source}; check that its disk is mounted and writable by the node", .inbox.display()
    )]
    Folder {
        /// Its path.
        inbox: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// A symbolic link, folder, pipe or device.
    #[error(
        "{0:?} in the inbox is not a regular file (symbolic links are not followed): put the file itself there"
    )]
    NotAFile(String),
    /// The operating system refused access.
    #[error("{name:?} in the inbox cannot be read: {source}")]
    Io {
        /// The requested name.
        name: String,
        /// The operating system's error.
        source: io::Error,
    },
}

/// The inbox.
#[derive(Clone, Debug)]
pub struct Inbox(PathBuf);

impl Inbox {
    /// An inbox at `path`. The folder is created when it is first used, since a node that publishes
    /// nothing runs without it.
    pub const fn at(path: PathBuf) -> Self {
        Self(path)
    }

    /// Path of the inbox; creates the folder if it is missing.
    ///
    /// # Errors
    /// [`Error::Folder`].
    pub fn open(&self) -> Result<&Path, Error> {
        let created = fs::create_dir_all(&self.0);
        created.map_err(|source| Error::Folder { inbox: self.0.clone(), source })?;
        Ok(&self.0)
    }

    /// Path of the file `name`. The caller must open it without following links, since the file
    /// could be replaced by one in between.
    ///
    /// # Errors
    /// See [`enum@Error`].
    pub fn find(&self, name: &str) -> Result<PathBuf, Error> {
        check_name(name)?;
        let path = self.0.join(name);
        let metadata = fs::symlink_metadata(&path).map_err(|source| match source.kind() {
            io::ErrorKind::NotFound => {
                Error::Missing { name: name.to_owned(), inbox: self.0.clone() }
            }
            _ => Error::Io { name: name.to_owned(), source },
        })?;
        if metadata.is_file() { Ok(path) } else { Err(Error::NotAFile(name.to_owned())) }
    }
}

/// Checks that `name` can only mean a file directly in a folder.
fn check_name(name: &str) -> Result<(), Error> {
    let mut components = Path::new(name).components();
    let single = matches!(
        (components.next(), components.next()),
        (Some(Component::Normal(only)), None) if only == name
    );
    if single && name.len() <= MAX_NAME && !name.starts_with('.') && !name.contains('\0') {
        Ok(())
    } else {
        Err(Error::Name(name.chars().take(MAX_NAME).collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Names in a folder, sorted.
    pub(super) fn names(folder: &Path) -> Vec<String> {
        let entries = fs::read_dir(folder).unwrap();
        let mut names: Vec<_> =
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    pub(super) fn inbox() -> (tempfile::TempDir, Inbox) {
        let dir = tempfile::tempdir().unwrap();
        let inbox = Inbox::at(dir.path().join("inbox"));
        inbox.open().unwrap();
        (dir, inbox)
    }

    #[test]
    fn refuses_paths_and_hidden_names() {
        let (dir, inbox) = inbox();
        fs::write(dir.path().join("secret"), b"x").unwrap();
        let absolute = dir.path().join("secret");
        for name in
            ["../secret", "./a", "a/b", "/etc/passwd", "", ".", "..", ".hidden", "a/", "a\0b"]
        {
            assert!(matches!(inbox.find(name), Err(Error::Name(_))), "{name:?}");
        }
        assert!(matches!(inbox.find(absolute.to_str().unwrap()), Err(Error::Name(_))));
    }

    #[test]
    fn refuses_links_folders_and_pipes() {
        let (dir, inbox) = inbox();
        fs::write(dir.path().join("secret"), b"x").unwrap();
        std::os::unix::fs::symlink(dir.path().join("secret"), inbox.0.join("link")).unwrap();
        fs::create_dir(inbox.0.join("folder")).unwrap();
        let pipe = std::process::Command::new("mkfifo").arg(inbox.0.join("pipe")).status();
        assert!(pipe.unwrap().success());
        for name in ["link", "folder", "pipe"] {
            assert!(matches!(inbox.find(name), Err(Error::NotAFile(_))), "{name}");
        }
    }

    #[test]
    fn missing_file_error_names_the_inbox() {
        let (_dir, inbox) = inbox();
        let text = inbox.find("nothing.mp4").unwrap_err().to_string();
        assert!(text.contains("nothing.mp4") && text.contains("inbox"), "{text}");
    }

    #[test]
    fn missing_inbox_fails_only_publishing() {
        let dir = tempfile::tempdir().unwrap();
        let link = dir.path().join("inbox");
        std::os::unix::fs::symlink(dir.path().join("unmounted"), &link).unwrap();
        let inbox = Inbox::at(link.clone());
        let text = inbox.open().unwrap_err().to_string();
        assert!(text.contains(link.to_str().unwrap()) && text.contains("mounted"), "{text}");
        fs::create_dir(dir.path().join("unmounted")).unwrap();
        assert_eq!(inbox.open().unwrap(), link);
    }

    proptest! {
        #[test]
        fn no_accepted_name_leaves_the_folder(name in "\\PC{0,40}") {
            if check_name(&name).is_ok() {
                let joined = Path::new("/inbox").join(&name);
                prop_assert_eq!(joined.parent(), Some(Path::new("/inbox")));
            }
        }
    }
}
