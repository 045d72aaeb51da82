//! The directory's file, `directory.redb`: records stored for other peers, the times of this node's
//! announcements, and the peers of the routing table.
//!
//! A separate task writes the whole state to a new file and renames it, so a kill leaves the previous
//! one, and a slow or broken disk affects nothing else. All of it can be learned again, so a damaged
//! file is renamed instead of repaired. Times are milliseconds since the Unix epoch here.

use crate::{
    Config, Dht, DhtMetrics, Key, Multiaddr, OverlayKey, store::ProviderRank, task::Behaviour,
};
use codec::{Decode, Encode};
use redb::{Builder, ReadableDatabase, ReadableTable, TableDefinition};
use std::{
    error::Error,
    fs::{self, File},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};
use tokio::{sync::mpsc, task::spawn_blocking};

/// Maximum peers of the routing table that are saved. A node in a network of 10,000 knows about 200.
pub(crate) const MAX_CONTACTS: usize = 1000;

/// Pause between two writes for each row of about 150 bytes, which limits them to 15 KB/s: 75
/// minutes for a full store. Each lost record has 19 copies on other peers.
const PAUSE_PER_ROW: Duration = Duration::from_millis(10);

/// Maximum size of a file that is opened. A full one takes about 90 MB.
const MAX_LEN: u64 = 1 << 30;

/// Size of redb's page cache.
const CACHE: usize = 4 << 20;

const VERSION: u32 = 1;
const META: TableDefinition<'_, &str, u32> = TableDefinition::new("meta");
/// Key and provider, mapped to the record's expiry.
const RECORDS: TableDefinition<'_, &[u8; 64], u64> = TableDefinition::new("records");
/// Provider, mapped to its addresses.
const PROVIDERS: TableDefinition<'_, &[u8; 32], &[u8]> = TableDefinition::new("providers");
/// Key, mapped to a byte that only released versions read, and the time of its last announcement.
const PROVIDED: TableDefinition<'_, &[u8; 32], (u8, Option<u64>)> =
    TableDefinition::new("provided");
/// Peer, mapped to the time of the last contact and its addresses.
const CONTACTS: TableDefinition<'_, &[u8; 32], &[u8]> = TableDefinition::new("contacts");

type Failure = Box<dyn Error + Send + Sync>;

/// A record stored for another peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PersistedRecord {
    pub(crate) key: Key,
    pub(crate) provider: OverlayKey,
    pub(crate) expires_ms: u64,
}

/// A peer of the routing table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PersistedContact {
    pub(crate) peer: OverlayKey,
    pub(crate) addresses: Vec<Multiaddr>,
    pub(crate) seen_ms: u64,
}

/// The contents of the file.
#[derive(Debug, Default)]
pub struct PersistedState {
    pub(crate) records: Vec<PersistedRecord>,
    pub(crate) providers: Vec<(OverlayKey, Vec<Multiaddr>)>,
    pub(crate) announced: Vec<(Key, u64)>,
    pub(crate) contacts: Vec<PersistedContact>,
}

/// Passes the state to the writer, and schedules the next write.
pub struct DiskHandle {
    states: mpsc::Sender<PersistedState>,
    interval: Duration,
    next_write: Instant,
    /// Set by the writer after a failed write, so that the state is passed to it again.
    has_failed: Arc<AtomicBool>,
}

/// Reads the file in `folder`. Also returns the writer's task, which ends after the handle.
pub async fn open_persisted_state(
    folder: &Path,
    config: &Config,
    metrics: &DhtMetrics,
) -> (PersistedState, DiskHandle, impl Future<Output = ()> + use<>) {
    let (path, limits) = (folder.join("directory.redb"), config.clone());
    let state = blocking(&path, move |path| match path.exists() {
        true => read(path, &limits),
        false => Ok(PersistedState::default()),
    });
    let state = match state.await {
        Ok(state) => state,
        Err(error) => {
            let rename = |path: &Path| Ok(fs::rename(path, path.with_extension("bad"))?);
            tracing::warn!(
                target: "nsn::directory", path = %path.display(), %error,
                "cannot read directory database, renaming it to .bad and starting an empty one"
            );
            // If this fails, the next write replaces the file or reports the fault.
            let _ = blocking(&path, rename).await;
            PersistedState::default()
        }
    };
    let (states, queue) = mpsc::channel(1);
    let (interval, next_write) = (config.save_every, Instant::now() + config.save_every);
    let has_failed = Arc::<AtomicBool>::default();
    let writer = run_writer(path, queue, has_failed.clone(), metrics.clone());
    (state, DiskHandle { states, interval, next_write, has_failed }, writer)
}

/// Runs `work` on a blocking thread. redb may panic on a damaged file, which is an error here.
async fn blocking<T: Send + 'static>(
    path: &Path,
    work: impl FnOnce(&Path) -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    let path = path.to_owned();
    spawn_blocking(move || work(&path)).await?
}

async fn run_writer(
    path: PathBuf,
    mut queue: mpsc::Receiver<PersistedState>,
    has_failed: Arc<AtomicBool>,
    metrics: DhtMetrics,
) {
    let mut is_failing = false;
    while let Some(state) = queue.recv().await {
        let failure = blocking(&path, move |path| write(path, state)).await.err();
        if failure.is_some() { &metrics.disk_failures } else { &metrics.disk_writes }.inc();
        if let Some(error) = failure.as_ref().filter(|_| !is_failing) {
            tracing::warn!(
                target: "nsn::directory", path = %path.display(), %error,
                "cannot write directory database: check the disk"
            );
        }
        is_failing = failure.is_some();
        has_failed.store(is_failing, Relaxed);
    }
}

/// Reads as many rows as the settings allow. Addresses that cannot be decoded are left out.
fn read(path: &Path, limits: &Config) -> Result<PersistedState, Failure> {
    if fs::metadata(path)?.len() > MAX_LEN {
        return Err("the file is too large".into());
    }
    let db = Builder::new().set_cache_size(CACHE).set_check_integrity_on_open(true).open(path)?;
    let (tables, mut state) = (db.begin_read()?, PersistedState::default());
    if tables.open_table(META)?.get("version")?.is_none_or(|it| it.value() != VERSION) {
        return Err("the file is of another version".into());
    }
    for row in tables.open_table(RECORDS)?.iter()?.take(limits.store.total) {
        let (name, expires_ms) = row?;
        if let ([key, provider], _) = name.value().as_chunks() {
            let (key, expires_ms) = (Key::from_bytes(*key), expires_ms.value());
            state.records.push(PersistedRecord { key, provider: *provider, expires_ms });
        }
    }
    for row in tables.open_table(PROVIDERS)?.iter()?.take(limits.store.providers) {
        let (provider, value) = row?;
        let addresses = Decode::decode(&mut value.value()).unwrap_or_default();
        state.providers.push((*provider.value(), decoded(addresses)));
    }
    let max_keys = limits
        .max_kept
        .saturating_add(limits.max_cached)
        .saturating_add(crate::MAX_APPLICATION_KEYS);
    for row in tables.open_table(PROVIDED)?.iter()?.take(max_keys) {
        let (key, value) = row?;
        state.announced.extend(value.value().1.map(|at| (Key::from_bytes(*key.value()), at)));
    }
    for row in tables.open_table(CONTACTS)?.iter()?.take(MAX_CONTACTS) {
        let (peer, value) = row?;
        let (seen_ms, addresses) = Decode::decode(&mut value.value()).unwrap_or_default();
        let (peer, addresses) = (*peer.value(), decoded(addresses));
        state.contacts.push(PersistedContact { peer, addresses, seen_ms });
    }
    Ok(state)
}

fn write(path: &Path, mut state: PersistedState) -> Result<(), Failure> {
    let (folder, temporary) = (path.parent().ok_or("no folder")?, path.with_extension("new"));
    fs::create_dir_all(folder)?;
    // Empties what an interrupted write has left.
    File::create(&temporary)?;
    let db = Builder::new().set_cache_size(CACHE).create(&temporary)?;
    let tables = db.begin_write()?;
    {
        tables.open_table(META)?.insert("version", VERSION)?;
        // In the order of the tables, so that each page is written once.
        state.records.sort_unstable_by_key(|record| (record.key, record.provider));
        state.announced.sort_unstable();
        let mut records = tables.open_table(RECORDS)?;
        for record in &state.records {
            records.insert(&record.key.presence_name(&record.provider), record.expires_ms)?;
        }
        let mut providers = tables.open_table(PROVIDERS)?;
        for (provider, addresses) in &state.providers {
            providers.insert(provider, encoded(addresses).encode().as_slice())?;
        }
        let mut provided = tables.open_table(PROVIDED)?;
        for (key, at) in &state.announced {
            provided.insert(key.as_bytes(), (0, Some(*at)))?;
        }
        let mut contacts = tables.open_table(CONTACTS)?;
        for PersistedContact { peer, addresses, seen_ms } in &state.contacts {
            contacts.insert(peer, (seen_ms, encoded(addresses)).encode().as_slice())?;
        }
    }
    tables.commit()?;
    drop(db);
    File::open(&temporary)?.sync_all()?;
    fs::rename(&temporary, path)?;
    Ok(File::open(folder)?.sync_all()?)
}

fn encoded(addresses: &[Multiaddr]) -> Vec<Vec<u8>> {
    addresses.iter().map(Multiaddr::to_vec).collect()
}

fn decoded(addresses: Vec<Vec<u8>>) -> Vec<Multiaddr> {
    addresses.into_iter().filter_map(|bytes| Multiaddr::try_from(bytes).ok()).collect()
}

impl Dht {
    /// Restores the saved state; later it is saved through `disk`.
    pub fn restore(
        &mut self,
        mut state: PersistedState,
        disk: DiskHandle,
        kad: &mut Behaviour,
        (now, now_ms): (Instant, u64),
    ) {
        let rank = |key: &_| ProviderRank::of(self.reputation.standing(key));
        kad.store_mut().restore(&mut state, rank, now, now_ms);
        self.restore_contacts(state.contacts);
        self.announcer.restore(state.announced);
        self.disk = Some(disk);
    }

    /// Passes the state to the writer if it has changed, a write is due and the writer is free.
    pub(super) fn save(&mut self, kad: &mut Behaviour, now: Instant, now_ms: u64) {
        let is_due = |disk: &DiskHandle| now >= disk.next_write && disk.states.capacity() > 0;
        if self.disk.as_ref().is_some_and(is_due)
            && let Some(state) = self.changed_state(kad, now, now_ms)
            && let Some(disk) = &mut self.disk
        {
            let rows = u32::try_from(state.records.len() + state.announced.len());
            disk.next_write = now + disk.interval.max(PAUSE_PER_ROW * rows.unwrap_or(u32::MAX));
            // The only sender has just checked the capacity.
            let _ = disk.states.try_send(state);
        }
    }

    /// Passes the last state to the writer, which then ends.
    pub async fn finish(&mut self, kad: &mut Behaviour, now_ms: u64) {
        let state = self.changed_state(kad, Instant::now(), now_ms);
        if let Some(disk) = self.disk.take()
            && let Some(state) = state
        {
            // Fails only if the writer has panicked.
            let _ = disk.states.send(state).await;
        }
    }

    /// The state, if it has changed or its last write has failed.
    fn changed_state(
        &mut self,
        kad: &mut Behaviour,
        now: Instant,
        now_ms: u64,
    ) -> Option<PersistedState> {
        self.has_changed |= self.disk.as_ref()?.has_failed.swap(false, Relaxed);
        let has_new_contacts = std::mem::take(&mut self.routing.maintenance.changed);
        (std::mem::take(&mut self.has_changed) || has_new_contacts).then(|| PersistedState {
            announced: self.announcer.announced(now_ms),
            contacts: self.routing.contacts(kad, MAX_CONTACTS, now, now_ms),
            ..kad.store_mut().to_persisted(now, now_ms)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{AddressPolicy, Store, identity::peer_id_of};
    use proptest::prelude::*;
    use std::process::Command;

    fn state() -> PersistedState {
        let addresses: Vec<Multiaddr> = vec!["/ip4/8.8.8.8/tcp/1".parse().unwrap()];
        PersistedState {
            records: vec![PersistedRecord { key: Key::test(1), provider: [1; 32], expires_ms: 5 }],
            providers: vec![([1; 32], addresses.clone())],
            announced: vec![(Key::test(2), 7)],
            contacts: vec![PersistedContact { peer: [2; 32], addresses, seen_ms: 9 }],
        }
    }

    #[test]
    fn records_of_released_versions_are_restored() {
        // Each relay has its super-node's records, which expire ten hours after `now_ms`.
        for (version, now_ms, count) in [
            ("2c9b1cb", 1_798_000_000_000, 6),
            ("6e46441", 1_798_161_000_000, 20),
            ("b303d338", 1_798_512_800_000, 20),
            ("622e5927", 1_798_782_400_000, 28),
            ("910eca11", 1_798_849_900_000, 35),
            ("e4dc9869", 1_799_095_800_000, 37),
        ] {
            let (dir, file) = (tempfile::tempdir().unwrap(), "r/overlay/directory.redb");
            let archive = format!(
                "{}/../../node/tests/released/{version}/data.tar.xz",
                env!("CARGO_MANIFEST_DIR")
            );
            let tar = Command::new("tar").args(["xJf", &archive, file]).current_dir(&dir).status();
            assert!(tar.unwrap().success());
            let (config, now) = (Config::default(), Instant::now());
            let mut state = read(&dir.path().join(file), &config).unwrap();
            let records = state.records.clone();
            assert_eq!(records.len(), count, "{version}");
            let local = peer_id_of(&[1; 32]).unwrap();
            let mut store =
                Store::new(local, config.store, AddressPolicy::Any, config.record_ttl, now);
            store.restore(&mut state, |_| ProviderRank::Unbound, now, now_ms);
            for PersistedRecord { key, provider, .. } in records {
                let found = store.providers_at(&key, now).pop().map(|record| record.provider);
                assert_eq!(found, Some(peer_id_of(&provider).unwrap()), "{version}");
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        /// The state is read back whole, also after an interrupted write. With a changed byte it is
        /// read whole or refused.
        #[test]
        fn state_is_read_back_or_refused(at in 0usize..40_000, byte: u8) {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("directory.redb");
            fs::write(path.with_extension("new"), [byte; 5000]).unwrap();
            write(&path, state()).unwrap();
            let reread = || read(&path, &Config::default()).map(|it| format!("{it:?}")).ok();
            let expected = format!("{:?}", state());
            prop_assert_eq!(reread(), Some(expected.clone()));
            let mut bytes = fs::read(&path).unwrap();
            let at = at % bytes.len();
            bytes[at] = byte;
            fs::write(&path, bytes).unwrap();
            let damaged = std::panic::catch_unwind(reread).ok().flatten();
            prop_assert!(damaged.is_none_or(|state| state == expected));
        }
    }
}
