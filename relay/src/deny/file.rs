//! A file of the deny list: in each line a content id or the address of an account; `#` begins a
//! comment. Lines that are neither have no effect. While the file cannot be used, what it denied last
//! stays denied, also after a restart: the node keeps a copy.

use crate::content::ContentId;
use nsn_base::{input::parse_peer, json_file, text_file};
use std::{
    collections::BTreeSet,
    fs,
    io::{self, Write as _},
    path::{Path, PathBuf},
    time::SystemTime,
};

/// Maximum size of a file in bytes: a million ids.
const MAX_LEN: u64 = 70_000_000;

/// Number of characters after which an appended comment is cut. Each later change reads the whole file again.
const MAX_COMMENT: usize = 4096;

/// Public key of an account on the chain.
pub(crate) type Account = [u8; 32];

/// Something that can be denied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Entry {
    Content(ContentId),
    /// All contents that an account has registered.
    Account(Account),
}

/// The entries of a file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Entries {
    pub(super) contents: BTreeSet<ContentId>,
    pub(super) accounts: BTreeSet<Account>,
}

/// A file, and what it denies.
pub(crate) struct ListFile {
    path: PathBuf,
    /// Copy of the last version that could be used; `None` keeps none.
    copy: Option<PathBuf>,
    /// Length and time of the last change of the version that was read last.
    seen: Option<(u64, Option<SystemTime>)>,
    pub(super) entries: Entries,
    /// What is wrong with the file.
    pub(super) fault: Option<String>,
}

/// Why something cannot be denied.
#[derive(Debug, thiserror::Error)]
pub enum DenyError {
    /// The text is the PeerId of a node.
    #[error("a publisher can change its PeerId: deny its account, or its contents")]
    Peer,
    /// The text is no entry of another kind either.
    #[error("this is neither a content id (64 hex digits) nor an account (SS58 address)")]
    NoEntry,
    /// The node has no deny list.
    #[error("this node has no deny list: set deny_list in [shards] of the settings")]
    NoFile,
    /// The file cannot be changed.
    #[error("cannot write to the deny list {}: {source}; add the entry yourself", .path.display())]
    File {
        /// Path of the file.
        path: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
}

impl Entry {
    /// Parses an entry. `account` parses the address of an account.
    pub(super) fn parse(
        text: &str,
        account: impl Fn(&str) -> Option<Account>,
    ) -> Result<Self, DenyError> {
        if let Ok(id) = text.parse() {
            return Ok(Self::Content(id));
        }
        let is_peer = || parse_peer(text).is_ok();
        match account(text) {
            Some(account) => Ok(Self::Account(account)),
            None if is_peer() => Err(DenyError::Peer),
            None => Err(DenyError::NoEntry),
        }
    }
}

impl Entries {
    /// Parses a file. Returns its valid entries, and what is wrong with the other lines. Fails if there
    /// are only such: then it is no deny list, but for example the error page of a download.
    pub(super) fn parse(
        text: &str,
        account: impl Fn(&str) -> Option<Account>,
    ) -> Result<(Self, Option<String>), String> {
        let mut entries = Self::default();
        let (mut first_fault, mut faults) = (None, 0_usize);
        for (number, line) in text.trim_start_matches('\u{feff}').lines().enumerate() {
            match without_comment(line) {
                "" => {}
                entry => match Entry::parse(entry, &account) {
                    Ok(entry) => _ = entries.insert(entry),
                    Err(error) => {
                        faults += 1;
                        first_fault.get_or_insert_with(|| format!("line {}: {error}", number + 1));
                    }
                },
            }
        }
        let fault = first_fault.map(|first| match faults {
            1 => first,
            _ => format!("{first} (and {} further lines)", faults - 1),
        });
        match fault {
            Some(fault) if entries == Self::default() => Err(fault),
            fault => Ok((entries, fault)),
        }
    }

    /// Adds an entry. Returns whether it is new.
    pub(super) fn insert(&mut self, entry: Entry) -> bool {
        match entry {
            Entry::Content(id) => self.contents.insert(id),
            Entry::Account(account) => self.accounts.insert(account),
        }
    }
}

impl ListFile {
    /// The file at `path`. Until it is [loaded](Self::load), its copy has effect.
    pub(super) fn new(
        path: PathBuf,
        copy: Option<PathBuf>,
        account: impl Fn(&str) -> Option<Account>,
    ) -> Self {
        let text = copy.as_ref().and_then(|copy| read(copy).ok());
        let entries = text.and_then(|text| Entries::parse(&text, account).ok());
        let entries = entries.map(|(entries, _)| entries).unwrap_or_default();
        Self { path, copy, seen: None, entries, fault: None }
    }

    /// Reads the file if it has changed, and returns whether it has. Its entries may be those of the last reading, and
    /// still undo one that `relay deny` has added since. Blocks.
    pub(super) fn load(&mut self, account: impl Fn(&str) -> Option<Account>) -> bool {
        let version = fs::metadata(&self.path).map(|it| (it.len(), it.modified().ok())).ok();
        if version.is_some() && version == self.seen {
            return false;
        }
        let path = self.path.display();
        let text = read(&self.path).map_err(|error| error.to_string());
        let parsed = text.and_then(|text| Ok((Entries::parse(&text, account)?, text)));
        let ((entries, fault), text) = match parsed {
            Ok(parsed) => parsed,
            Err(reason) => {
                self.fault = Some(format!("cannot use the deny list {path}: {reason}"));
                return false;
            }
        };
        self.seen = version;
        self.fault = fault.map(|fault| format!("the deny list {path} has invalid lines: {fault}"));
        let has_changed = entries != self.entries;
        self.entries = entries;
        if has_changed {
            self.save(&text);
        }
        true
    }

    /// Copies a version of the file. There is no copy of a file without entries.
    fn save(&self, text: &str) {
        let Some(copy) = &self.copy else { return };
        let saved = match self.entries == Entries::default() {
            true => fs::remove_file(copy),
            false => json_file::replace(copy, text.as_bytes()),
        };
        if let Err(error) = saved {
            tracing::warn!(
                target: "nsn::shards", path = %copy.display(), %error,
                "cannot save a copy of the deny list: a restart without the list allows everything"
            );
        }
    }
}

fn read(path: &Path) -> io::Result<String> {
    read_bytes(path).map(|bytes| decode(&bytes))
}

/// The text of a file. Comments may have any encoding.
fn decode(bytes: &[u8]) -> String {
    // `>>` of Windows PowerShell appends UTF-16 to UTF-8, and joined files have marks within.
    text_file::decode_lossy(bytes).replace(['\0', '\u{feff}'], "")
}

fn read_bytes(path: &Path) -> io::Result<Vec<u8>> {
    if fs::metadata(path)?.len() > MAX_LEN {
        return Err(io::Error::other(format!("it has more than {MAX_LEN} bytes")));
    }
    fs::read(path)
}

fn without_comment(line: &str) -> &str {
    line.split('#').next().unwrap_or("").trim()
}

/// Appends a line with an entry and a comment to a file, unless the entry is there. Fails if the file
/// cannot be used: with a valid line it could, and what it denied last would be allowed. Blocks.
pub(super) fn append(
    path: &Path,
    entry: &str,
    comment: &str,
    account: impl Fn(&str) -> Option<Account>,
) -> io::Result<()> {
    let bytes = read_bytes(path)?;
    let text = decode(&bytes);
    let (mut listed, _) = Entries::parse(&text, &account).map_err(io::Error::other)?;
    // A second line in another spelling would keep the entry denied when the first is removed.
    if !listed.insert(Entry::parse(entry, account).map_err(io::Error::other)?) {
        return Ok(());
    }
    // The last line may have no end.
    let begin = if text.is_empty() || text.ends_with('\n') { "" } else { "\n" };
    let kept: String = comment.chars().take(MAX_COMMENT).collect();
    let mark = if kept.len() < comment.len() { "..." } else { "" };
    let comment = kept.replace(char::is_control, " ") + mark;
    let mut file = fs::OpenOptions::new().append(true).open(path)?;
    file.write_all(&text_file::encode_like(&bytes, &format!("{begin}{entry}  # {comment}\n")))?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Addresses of one letter.
    fn account(address: &str) -> Option<Account> {
        matches!(address.as_bytes(), [b'A'..=b'Z']).then(|| [address.as_bytes()[0]; 32])
    }

    #[test]
    fn each_line_has_one_entry() {
        let id = "ab".repeat(32);
        let text = format!(
            "\u{feff}# Court order 17\r\n\r\n{id}  # a film\r\n0x{}\nB # spam\nB\n",
            "CD".repeat(32)
        );
        let (entries, fault) = Entries::parse(&text, account).unwrap();
        assert_eq!((entries.contents.len(), entries.accounts.len(), fault), (2, 1, None));
        assert!(entries.contents.contains(&id.parse().unwrap()));
        assert!(entries.accounts.contains(&[b'B'; 32]));
        let peer = libp2p::PeerId::random().to_string();
        assert!(matches!(Entry::parse(&peer, account), Err(DenyError::Peer)));
    }

    #[test]
    fn invalid_lines_do_not_disable_the_others() {
        let (entries, fault) = Entries::parse("A\nfilm.mp4\nB\n?", account).unwrap();
        assert_eq!(entries.accounts, [[b'A'; 32], [b'B'; 32]].into());
        let fault = fault.unwrap();
        assert!(fault.starts_with("line 2: ") && fault.contains("1 further"), "{fault}");
        Entries::parse("<html>\n<body>Not found</body>", account).unwrap_err();
    }

    #[test]
    fn lost_file_stays_in_effect_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let (path, copy) = (dir.path().join("denied.txt"), dir.path().join("denied.last"));
        let start = || {
            let mut file = ListFile::new(path.clone(), Some(copy.clone()), account);
            file.load(account);
            file
        };
        // The comment is in Latin-1.
        fs::write(&path, b"A # Gerichtsbeschlu\xdf\nB\n").unwrap();
        let denied = start().entries;
        assert_eq!(denied.accounts.len(), 2);
        fs::remove_file(&path).unwrap();
        let restarted = start();
        assert_eq!(restarted.entries, denied);
        assert!(restarted.fault.unwrap().contains("denied.txt"));
        fs::write(&path, "404 Not Found").unwrap();
        append(&path, "C", "", account).unwrap_err();
        assert_eq!(start().entries, denied);
        fs::write(&path, "# nothing").unwrap();
        let allowed = start();
        assert_eq!((allowed.entries, allowed.fault), Default::default());
        assert!(!copy.exists());
    }

    proptest! {
        #[test]
        fn appended_entries_are_read_back(before in "(A|B #x|#)?\n?", comment in "\\PC{0,9}\n?Z") {
            let file = tempfile::NamedTempFile::new().unwrap();
            fs::write(file.path(), &before).unwrap();
            let (mut expected, _) = Entries::parse(&before, account).unwrap();
            for entry in ["C", "D", "C"] {
                append(file.path(), entry, &comment, account).unwrap();
                expected.insert(Entry::parse(entry, account).unwrap());
            }
            let text = fs::read_to_string(file.path()).unwrap();
            prop_assert_eq!(Entries::parse(&text, account).unwrap().0, expected);
            prop_assert_eq!(text.lines().filter(|line| line.starts_with('C')).count(), 1);
        }
    }

    #[test]
    fn long_comment_is_cut() {
        let file = tempfile::NamedTempFile::new().unwrap();
        append(file.path(), "C", &"ä".repeat(MAX_COMMENT + 1), account).unwrap();

        let line = format!("C  # {}...\n", "ä".repeat(MAX_COMMENT));
        assert_eq!(fs::read_to_string(file.path()).unwrap(), line);
    }

    #[test]
    fn lists_of_other_systems_are_read_and_extended() {
        let first = "ab".repeat(32);
        let text = format!("# 上海\r\n{first}\r\n");
        let utf16 = |text: &str, unit: fn(u16) -> [u8; 2]| -> Vec<u8> {
            text.encode_utf16().flat_map(unit).collect()
        };
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("denied.txt");

        for bytes in [
            utf16(&format!("\u{feff}{text}"), u16::to_le_bytes),
            utf16(&format!("\u{feff}{text}"), u16::to_be_bytes),
            utf16(&text, u16::to_le_bytes),
            text.replace('\n', "").into_bytes(),
            [b"# list\n".to_vec(), utf16(&format!("{first}\r\n"), u16::to_le_bytes)].concat(),
        ] {
            fs::write(&path, &bytes).unwrap();
            append(&path, &"cd".repeat(32), "Köln", |_| None).unwrap();

            let mut file = ListFile::new(path.clone(), None, |_| None);
            file.load(|_| None);
            assert_eq!((file.entries.contents.len(), file.fault), (2, None), "{bytes:?}");
        }
    }
}
