//! The file of the index: ordered keys with values in SCALE. All functions block the thread.
//!
//! A failure closes the file, and the next [`Store::open`] begins from its last commit. A damaged file is renamed,
//! and an empty one replaces it.

use std::{
    fs, io,
    panic::{AssertUnwindSafe, catch_unwind},
    path::PathBuf,
    sync::{Arc, Mutex},
};

use codec::{Decode, DecodeAll as _, Encode};
use nsn_base::sync::lock;
use nsn_primitives::Hash;
use redb::{Database, ReadOnlyTable, ReadableDatabase as _, ReadableTable as _, TableDefinition};
use sp_panic_handler::AbortGuard;

/// Version of the format. A file of another version is built again.
const VERSION: u32 = 1;

/// Memory for pages of the file, in bytes. The system's page cache does the rest.
const CACHE: usize = 2 << 20;

type Bytes = &'static [u8];

const ENTRIES: TableDefinition<'_, Bytes, Bytes> = TableDefinition::new("entries");

/// The first byte of a key. Numbers in keys are big-endian, and keys that lead to a row end with its number.
#[derive(Clone, Copy)]
pub(crate) enum Table {
    /// One value: the version of the format, and the chain.
    Identity,
    /// One value: how far the chain was read.
    Progress,
    /// One value: the barred and the spared ids.
    Takedowns,
    /// One value: the storage nodes by which all copies were last judged.
    Judged,
    /// Manifests of barred and spared contents, by id.
    Manifests,
    /// Rows by number.
    Rows,
    /// All rows by publisher and end.
    Publishers,
    /// Rows by the account and name of their present or last link.
    Links,
    /// Folded titles of listed rows, by the block of their registration.
    Titles,
    /// The same for each publisher.
    TitlesOfPublisher,
    /// Listed rows by that block, without those that no storage node has.
    FrontPage,
    /// Active rows by the length of their content.
    Lengths,
    /// Active rows by their end.
    Ends,
    /// Number of active rows for each end.
    EndCounts,
    /// Active rows that are not complete, by the state and number of their copies.
    CopyStates,
    /// Number of these rows for each state.
    CopyStateCounts,
    /// Ended and retired rows, by the block at which they are read again.
    Expiring,
    /// Ids of the rows that were taken down.
    TakenDown,
}

impl Table {
    pub(crate) fn key(self, parts: &[&[u8]]) -> Vec<u8> {
        [&[self as u8], parts.concat().as_slice()].concat()
    }
}

/// Why the index cannot be used now.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("the index of the catalogue is not open; try again soon")]
    Closed,
    #[error("the index of the catalogue is damaged, and is built again: {0}")]
    Damaged(String),
    #[error("cannot use the index of the catalogue: {0}")]
    File(String),
    #[error("cannot read the chain's catalogue: {0}")]
    Chain(#[from] sp_api::ApiError),
}

fn failure(error: impl Into<redb::Error>) -> Error {
    use io::ErrorKind::{InvalidData, UnexpectedEof};
    use redb::Error::{DatabaseAlreadyOpen, DatabaseClosed, Io, PreviousIo};

    match error.into() {
        Io(error) if matches!(error.kind(), InvalidData | UnexpectedEof) => {
            Error::Damaged(error.to_string())
        }
        error @ (Io(_) | PreviousIo | DatabaseAlreadyOpen | DatabaseClosed) => {
            Error::File(error.to_string())
        }
        error => Error::Damaged(error.to_string()),
    }
}

pub(super) fn decode<T: Decode>(mut bytes: &[u8]) -> Result<T, Error> {
    T::decode_all(&mut bytes).map_err(|error| Error::Damaged(error.to_string()))
}

pub(super) struct Store {
    path: PathBuf,
    genesis: Hash,
    database: Mutex<Option<Arc<Database>>>,
}

impl Store {
    pub(super) fn new(path: PathBuf, genesis: Hash) -> Self {
        Self { path, genesis, database: Mutex::default() }
    }

    pub(super) fn is_open(&self) -> bool {
        lock(&self.database).is_some()
    }

    /// Opens or creates the file, unless it is open.
    pub(super) fn open(&self) -> Result<(), Error> {
        if self.is_open() {
            return Ok(());
        }

        let database = match catch_panic(|| self.open_file()) {
            Err(Error::Damaged(reason)) => {
                self.set_aside(&reason);
                catch_panic(|| self.open_file()).map_err(|error| Error::File(error.to_string()))?
            }
            opened => opened?,
        };
        *lock(&self.database) = Some(Arc::new(database));
        Ok(())
    }

    fn open_file(&self) -> Result<Database, Error> {
        let database =
            Database::builder().set_cache_size(CACHE).create(&self.path).map_err(failure)?;
        let key = Table::Identity.key(&[]);
        let identity = (VERSION, self.genesis);

        write_to(&database, |writer| match writer.view().get::<(u32, Hash)>(&key)? {
            None => writer.put(&key, &identity),
            Some(found) if found == identity => Ok(()),
            Some(_) => Err(Error::Damaged("it is of another chain or version".into())),
        })?;

        // The name of a new file outlasts a power failure only once its folder is synced.
        let folder = self.path.with_file_name(".");
        fs::File::open(folder).and_then(|folder| folder.sync_all()).map_err(failure)?;
        Ok(database)
    }

    fn set_aside(&self, reason: &str) {
        let path = self.path.display();
        let is_renamed = fs::rename(&self.path, self.path.with_extension("old")).is_ok();
        if is_renamed {
            tracing::warn!(target: "nsn::services", %path, reason, "cannot use the index of the catalogue; building it again");
        }
    }

    pub(super) fn read<T>(
        &self,
        read: impl FnOnce(View<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.with_database(|database| {
            let table =
                database.begin_read().map_err(failure)?.open_table(ENTRIES).map_err(failure)?;
            read(View(Transaction::Read(&table)))
        })
    }

    pub(super) fn write<T>(
        &self,
        write: impl FnOnce(&mut Writer<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.with_database(|database| write_to(database, write))
    }

    fn with_database<T>(
        &self,
        work: impl FnOnce(&Database) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let database = lock(&self.database).clone().ok_or(Error::Closed)?;
        let outcome = catch_panic(|| work(&database));

        if let Err(error @ (Error::Damaged(_) | Error::File(_))) = &outcome {
            let mut open = lock(&self.database);
            let was_open = open.take_if(|it| Arc::ptr_eq(it, &database)).is_some();
            if was_open && let Error::Damaged(reason) = error {
                self.set_aside(reason);
            }
        }
        // The last reference writes to the file as it closes it.
        catch_panic(move || {
            drop(database);
            outcome
        })
    }
}

/// redb may panic at a damaged page. Its check of all pages would delay each start.
fn catch_panic<T>(work: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
    let _guard = AbortGuard::force_unwind();
    catch_unwind(AssertUnwindSafe(work))
        .unwrap_or_else(|_| Err(Error::Damaged("a page is invalid".into())))
}

fn write_to<T>(
    database: &Database,
    write: impl FnOnce(&mut Writer<'_>) -> Result<T, Error>,
) -> Result<T, Error> {
    let mut transaction = database.begin_write().map_err(failure)?;
    // Otherwise the first start after a crash reads the whole file.
    transaction.set_quick_repair(true);

    let mut writer =
        Writer { table: transaction.open_table(ENTRIES).map_err(failure)?, has_changed: false };
    let result = write(&mut writer)?;
    let has_changed = writer.has_changed;
    drop(writer);

    if has_changed {
        transaction.commit().map_err(failure)?;
    }
    Ok(result)
}

/// One state of the index.
#[derive(Clone, Copy)]
pub(crate) struct View<'a>(Transaction<'a>);

#[derive(Clone, Copy)]
enum Transaction<'a> {
    Read(&'a ReadOnlyTable<Bytes, Bytes>),
    Write(&'a redb::Table<'a, Bytes, Bytes>),
}

/// A key with its value.
pub(super) struct Entry<'a> {
    key: redb::AccessGuard<'a, Bytes>,
    value: redb::AccessGuard<'a, Bytes>,
}

impl Entry<'_> {
    pub(super) fn key(&self) -> &[u8] {
        self.key.value()
    }

    pub(super) fn value(&self) -> &[u8] {
        self.value.value()
    }

    /// The number at the end of the key.
    pub(super) fn number(&self) -> u32 {
        self.key().last_chunk().copied().map_or(0, u32::from_be_bytes)
    }
}

impl<'a> View<'a> {
    pub(crate) fn get<T: Decode>(self, key: &[u8]) -> Result<Option<T>, Error> {
        let found = match self.0 {
            Transaction::Read(table) => table.get(key),
            Transaction::Write(table) => table.get(key),
        };
        found.map_err(failure)?.map(|found| decode(found.value())).transpose()
    }

    /// The entries from the key `first` up to, but without, the key `end`.
    pub(super) fn range(
        self,
        first: &[u8],
        end: &[u8],
    ) -> Result<impl DoubleEndedIterator<Item = Result<Entry<'a>, Error>> + use<'a>, Error> {
        let keys = first..end;
        let entries = match self.0 {
            Transaction::Read(table) => table.range(keys),
            Transaction::Write(table) => table.range(keys),
        };
        Ok(entries
            .map_err(failure)?
            .map(|entry| entry.map(|(key, value)| Entry { key, value }).map_err(failure)))
    }

    /// The numbers at the ends of the first `limit` keys of a [range](Self::range).
    pub(super) fn numbers(self, first: &[u8], end: &[u8], limit: usize) -> Result<Vec<u32>, Error> {
        self.range(first, end)?.take(limit).map(|entry| Ok(entry?.number())).collect()
    }
}

/// A key behind all that consist of `prefix` and up to two numbers.
pub(super) fn end_of(prefix: &[u8]) -> Vec<u8> {
    [prefix, &[u8::MAX; size_of::<u64>() + 1]].concat()
}

/// Changes of the index that are committed together.
pub(crate) struct Writer<'a> {
    table: redb::Table<'a, Bytes, Bytes>,
    has_changed: bool,
}

impl Writer<'_> {
    pub(super) fn has_changed(&self) -> bool {
        self.has_changed
    }

    pub(crate) fn view(&self) -> View<'_> {
        View(Transaction::Write(&self.table))
    }

    pub(crate) fn put(&mut self, key: &[u8], value: &impl Encode) -> Result<(), Error> {
        self.put_bytes(key, &value.encode())
    }

    pub(super) fn put_bytes(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        let old = self.table.insert(key, value).map_err(failure)?;
        self.has_changed |= old.is_none_or(|old| old.value() != value);
        Ok(())
    }

    pub(crate) fn remove(&mut self, key: &[u8]) -> Result<(), Error> {
        self.has_changed |= self.table.remove(key).map_err(failure)?.is_some();
        Ok(())
    }
}
