//! Places files into the node's inbox, which they are published from.
//!
//! A file gets a hidden name first, which the node does not publish: as a hard link, or as a copy if
//! it is on another file system or the node may not read it. Then it is renamed. If this process is
//! killed, the node removes the file ([`leftovers`](crate::inbox::leftovers)).

use std::{
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use nsn_base::host::user_name;
use rustix::process::geteuid;

use super::{
    file_name::{MAX_NAMES, candidates},
    material::{Copying, Material},
};
use crate::{
    Error,
    inbox::leftovers::{Claim, FileGuard, incomplete_name},
};

/// A file in the inbox, removed on drop.
#[derive(Debug)]
pub(super) struct Staged {
    file: FileGuard,
    /// Name in the inbox.
    pub(super) name: String,
    claim: Claim,
}

impl Staged {
    /// Places `file` into `inbox` with the last part of `name`. Existing files are not changed: they may be
    /// hard links to originals.
    pub(super) fn put(
        file: &Path,
        name: &Path,
        material: &Material,
        inbox: &Path,
        copying: &Copying,
    ) -> Result<Self, Error> {
        let node = match inbox.metadata() {
            Ok(node) if node.is_dir() => node,
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                // The base path, which has the same owner.
                let visible = inbox.ancestors().find_map(|folder| folder.metadata().ok());
                return Err(match visible {
                    Some(node) => unwritable(inbox, &node, error),
                    None => Error::File { path: inbox.display().to_string(), source: error },
                });
            }
            _ => {
                return Err(Error::Argument(format!(
                    "the node's inbox {} does not exist on this machine: run this command on the \
                     node's host",
                    inbox.display()
                )));
            }
        };
        let original = file.canonicalize().map_err(|error| unreadable(file, error))?;
        let name = name.file_name().unwrap_or_default().to_string_lossy();
        // The node does not publish hidden files.
        let name = match name.trim_start_matches('.') {
            "" => "file",
            name => name,
        };
        let hidden = create_hidden(&original, material, inbox, &node, copying)?;
        for name in candidates(name) {
            let path = inbox.join(&name);
            match fs::File::create_new(&path) {
                // Replaces the empty file, since not all file systems can rename without replacing.
                Ok(_) => {
                    let file = FileGuard::new(path);
                    let claim = Claim::new(inbox, &name)
                        .map_err(|error| unwritable(inbox, &node, error))?;
                    let path = file.path.display().to_string();
                    fs::rename(&hidden.path, &file.path)
                        .map_err(|source| Error::File { path, source })?;
                    return Ok(Self { file, name, claim });
                }
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => return Err(unwritable(inbox, &node, error)),
            }
        }
        Err(Error::Argument(format!(
            "the inbox {} already has {MAX_NAMES} files of this name: remove some",
            inbox.display()
        )))
    }

    /// Keeps the file, which the node still has to read, and returns its path.
    pub(super) fn keep(self) -> PathBuf {
        self.claim.keep();
        self.file.keep()
    }
}

/// Links or copies a file into the inbox, under a name that the node does not publish.
fn create_hidden(
    file: &Path,
    material: &Material,
    inbox: &Path,
    node: &fs::Metadata,
    copying: &Copying,
) -> Result<FileGuard, Error> {
    let hidden = FileGuard::new(inbox.join(incomplete_name()));
    if material.is_file() {
        let metadata = file.metadata().map_err(|error| unreadable(file, error))?;
        let is_readable = may_read(node.uid(), node.gid(), &metadata);
        if is_readable && fs::hard_link(file, &hidden.path).is_ok() {
            return Ok(hidden);
        }
    }
    let to = fs::File::create_new(&hidden.path).map_err(|error| unwritable(inbox, node, error))?;
    let path = format!("copying {} into {}", file.display(), inbox.display());
    material.write(to, copying).map_err(|source| Error::File { path, source })?;
    Ok(hidden)
}

/// Whether a process of this user and group can read a file, as far as its mode tells.
fn may_read(user: u32, group: u32, file: &fs::Metadata) -> bool {
    let bit = if file.uid() == user {
        0o400
    } else if file.gid() == group {
        0o040
    } else {
        0o004
    };
    user == 0 || file.mode() & bit != 0
}

/// The error for a file that this process cannot read.
pub(super) fn unreadable(file: &Path, error: io::Error) -> Error {
    let path = file.display();
    if error.kind() == io::ErrorKind::PermissionDenied {
        let user = user_name(geteuid().as_raw());
        return Error::Argument(format!("{user} may not read {path}: change its permissions"));
    }
    Error::File { path: path.to_string(), source: error }
}

/// The error for an inbox that this process cannot write to.
fn unwritable(inbox: &Path, node: &fs::Metadata, error: io::Error) -> Error {
    let path = inbox.display();
    if error.kind() == io::ErrorKind::PermissionDenied {
        let (user, owner) = (user_name(geteuid().as_raw()), user_name(node.uid()));
        return Error::Argument(format!(
            "{user} may not write to the node's inbox {path}: run this command as {owner} or as root"
        ));
    }
    Error::File { path: path.to_string(), source: error }
}

#[cfg(test)]
pub(super) mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    /// Names in a folder, sorted.
    pub(crate) fn names(folder: &Path) -> Vec<String> {
        let entries = fs::read_dir(folder).unwrap().map(Result::unwrap);
        let mut names: Vec<_> = entries.map(|it| it.file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    pub(in crate::content) struct World {
        dir: tempfile::TempDir,
        pub(in crate::content) inbox: PathBuf,
    }

    impl World {
        pub(in crate::content) fn new() -> Self {
            let dir = tempfile::tempdir().unwrap();
            let inbox = dir.path().join("inbox");
            fs::create_dir(&inbox).unwrap();
            Self { dir, inbox }
        }

        pub(in crate::content) fn file(&self, name: &str) -> PathBuf {
            let path = self.dir.path().join(name);
            fs::write(&path, name).unwrap();
            path
        }

        pub(in crate::content) fn put(&self, file: &Path) -> Staged {
            let material = Material::of(&[file]).unwrap();
            Staged::put(file, file, &material, &self.inbox, &Copying::default()).unwrap()
        }
    }

    #[test]
    fn staging_never_changes_existing_files() {
        let world = World::new();
        let film = world.file("film.mp4");
        fs::hard_link(&film, world.inbox.join("film.mp4")).unwrap();
        std::os::unix::fs::symlink("nowhere", world.inbox.join("film-2.mp4")).unwrap();

        let staged = world.put(&film);
        assert_eq!(staged.name, "film-3.mp4");
        assert_eq!(
            fs::metadata(&staged.file.path).unwrap().ino(),
            fs::metadata(&film).unwrap().ino()
        );
        drop(staged);
        assert_eq!(names(&world.inbox), ["film-2.mp4", "film.mp4"]);
        assert_eq!(fs::read(&film).unwrap(), b"film.mp4");
        assert!(!world.inbox.join("nowhere").exists(), "a link in the inbox is not followed");
    }

    #[test]
    fn hidden_and_long_names_are_staged() {
        let world = World::new();
        assert_eq!(world.put(&world.file(".film.mp4")).name, "film.mp4");
        assert_eq!(world.put(&world.file("...")).name, "file");
        let long = format!("{}.mp4", "я".repeat(125));
        let file = world.file(&long);
        let staged = world.put(&file);
        assert_eq!(staged.name, long);
        assert_eq!(world.put(&file).name, format!("{}-2.mp4", "я".repeat(124)));
    }

    #[test]
    fn permissions_of_the_node_are_respected() {
        let world = World::new();
        let file = world.file("film.mp4");
        // Root may read all files, so one of its own would prove nothing.
        if geteuid().is_root() && std::os::unix::fs::chown(&file, Some(1000), Some(1000)).is_err() {
            let reason = "the right to change a file's owner is missing";
            assert!(std::env::var_os("NSN_REQUIRE_NATLAB").is_none(), "{reason}");
            eprintln!("SKIPPED, nothing was tested: {reason}");
            return;
        }
        let with_mode = |mode| {
            fs::set_permissions(&file, fs::Permissions::from_mode(mode)).unwrap();
            file.metadata().unwrap()
        };
        let (user, group) = (with_mode(0o600).uid(), with_mode(0o600).gid());
        let (stranger, other_group) = (user + 1, group + 1);
        assert!(may_read(0, 0, &with_mode(0o000)));
        assert!(may_read(user, group, &with_mode(0o400)));
        assert!(!may_read(user, group, &with_mode(0o044)), "the owner's bit counts");
        assert!(!may_read(stranger, group, &with_mode(0o604)), "the group's bit counts");
        assert!(may_read(stranger, group, &with_mode(0o640)));
        assert!(!may_read(stranger, other_group, &with_mode(0o640)));
        assert!(may_read(stranger, other_group, &with_mode(0o604)));
    }

    #[test]
    fn kept_file_stays_in_the_inbox() {
        let world = World::new();
        let path = world.put(&world.file("film.mp4")).keep();
        assert_eq!(path, world.inbox.join("film.mp4"));
        // With the claim, by which the node knows that it may remove it.
        assert_eq!(names(&world.inbox).len(), 2);
    }

    #[test]
    fn missing_permissions_name_user_and_file() {
        let denied = || io::Error::from(io::ErrorKind::PermissionDenied);
        let user = user_name(geteuid().as_raw());
        let text = unreadable(Path::new("film.mp4"), denied()).to_string();
        assert!(text.starts_with(&format!("{user} may not read film.mp4")), "{text}");
        let world = World::new();
        let node = world.inbox.metadata().unwrap();
        let text = unwritable(&world.inbox, &node, denied()).to_string();
        assert!(text.contains(&format!("run this command as {user}")), "{text}");
        assert_eq!(user_name(0), "user root");
        assert_eq!(user_name(u32::MAX - 7), format!("user {}", u32::MAX - 7));
    }
}
