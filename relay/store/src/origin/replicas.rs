//! Replicas: contents that a storage node keeps for the network, fetched from other nodes.
//!
//! A replica is listed like a published content before its shards arrive, so an interrupted fetch
//! goes on where it was. The file `replicas/<ContentId>` marks it: the node may delete it when
//! others keep it, which it never does with what its operator published. Publishing the same file
//! removes the mark. The shards of a replica are not announced, since the chain and the content's
//! key lead to them. Older versions ignore the folder, and take a partial replica for a damaged
//! content.
//!
//! A replica whose content has ended *rests*: it stays for a renewal, but is not served, and gives way to
//! contents that need its room. That is known only in memory, since the chain says it again after a start.
//!
//! All chains share the folder, and a mark names the chain for which the replica is kept. On another
//! chain the node uses its blobs, but never changes or deletes it.

use super::{
    CONTENTS, Content, MAX_NAME, Origin, OriginError, PublishedContent, RemoveError,
    RemovedContent, Room,
};
use crate::{
    Batch,
    content::{
        BlobId, ContentId, Manifest,
        manifest::{ShardEntry, max_encoded_len},
    },
    sync::lock,
};
use codec::{Decode, Encode};
use std::{
    collections::{HashMap, HashSet},
    io,
    sync::{Arc, Mutex, Weak},
    time::Instant,
};

const REPLICAS: &str = "replicas";

/// Maximum size of a mark, in bytes.
const MAX_RECORD: u64 = 64;

/// Content of the file `replicas/<ContentId>`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReplicaRecord {
    /// Number of the content on its chain.
    number: u32,
    /// Whether all shards have arrived. They may have been damaged since.
    pub(super) is_whole: bool,
    /// Hash of the chain's first block. `None` if the chain is not known: older versions did not
    /// write it.
    chain: Option<[u8; 32]>,
}

impl ReplicaRecord {
    /// In SCALE: version, number, whether it is whole, and the chain unless that is unknown.
    fn encode(&self) -> Vec<u8> {
        let mut bytes = (1_u8, self.number, self.is_whole).encode();
        bytes.extend(self.chain.iter().flatten());
        bytes
    }

    fn decode(mut bytes: &[u8]) -> Option<Self> {
        let (_, number, is_whole) = <(u8, u32, bool)>::decode(&mut bytes).ok()?;
        let chain = match bytes {
            [] => None,
            chain => Some(chain.try_into().ok()?),
        };
        Some(Self { number, is_whole, chain })
    }
}

/// A content that this node keeps for the network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replica {
    /// The content.
    pub id: ContentId,
    /// Its number on the chain.
    pub number: u32,
    /// Whether its mark names this node's chain. Otherwise it names none.
    pub names_chain: bool,
}

impl Replica {
    /// Whether it is kept for this node's chain, which has registered the content `registered` under
    /// its number, or has none there any more.
    pub fn is_of_chain(&self, registered: Option<ContentId>) -> bool {
        registered.map_or(self.names_chain, |id| id == self.id)
    }
}

/// Room for the missing shards of a replica, reserved until it is dropped.
///
/// All fetches of a content share one, because an offer can arrive during a fetch. With a reservation of
/// its own, the offer would evict resting replicas or be refused, although the content fits.
pub(super) struct Reservation {
    origin: Arc<Origin>,
    room: Mutex<Room>,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let room = std::mem::take(&mut *lock(&self.room));
        self.origin.release(room);
    }
}

/// The reservations of the replicas that are being fetched.
pub(super) type Reservations = HashMap<ContentId, Weak<Reservation>>;

/// A replica that is being fetched. It reserves disk space for the missing shards until it is
/// dropped.
pub struct ReplicaFetch {
    origin: Arc<Origin>,
    id: ContentId,
    manifest: Manifest,
    missing: Vec<ShardEntry>,
    reservation: Arc<Reservation>,
}

impl ReplicaFetch {
    /// The shards that were missing when it began, in their order.
    pub fn missing(&self) -> &[ShardEntry] {
        &self.missing
    }

    /// Stores missing shards.
    ///
    /// # Errors
    /// If the disk fails or is full, or if the content was removed meanwhile.
    pub async fn put(&self, shards: &Batch) -> Result<(), OriginError> {
        if !lock(&self.origin.state).contents.contains_key(&self.id) {
            let text = "the content was removed while it was fetched";
            return Err(io::Error::new(io::ErrorKind::NotFound, text).into());
        }
        self.origin.put_all(shards).await?;

        for shard in shards.blobs() {
            let taken = lock(&self.reservation.room).take(Room::of_blob(shard.len().into()));
            self.origin.release(taken);
            if let Some(content) = lock(&self.origin.state).contents.get_mut(&self.id) {
                content.damaged = content.damaged.saturating_sub(1);
            }
        }
        Ok(())
    }

    /// Ends the fetch, and returns whether the content is stored completely.
    ///
    /// # Errors
    /// If the disk fails.
    pub async fn finish(self) -> io::Result<bool> {
        let (origin, id) = (&self.origin, self.id);
        let _listing = origin.listing.lock().await;
        let is_whole = origin.count_missing(id, &self.manifest).is_empty();
        let replica = lock(&origin.state).contents.get(&id).and_then(|content| content.replica);
        // `None` if the operator has published or removed it meanwhile.
        if let Some(replica) = replica.filter(|replica| is_whole && !replica.is_whole) {
            let replica = ReplicaRecord { is_whole, ..replica };
            origin.mark_replica(id, Some(replica)).await?;
            if let Some(content) = lock(&origin.state).contents.get_mut(&id) {
                content.replica = Some(replica);
            }
        }
        Ok(is_whole && origin.holds_content(id))
    }
}

impl Origin {
    /// Begins to fetch the content with `number` on the chain, or continues. It is listed under
    /// `name`, unless it is here already.
    ///
    /// # Errors
    /// If there is too little room for the missing shards.
    pub async fn begin_replica(
        self: &Arc<Self>,
        number: u32,
        name: String,
        manifest: Manifest,
    ) -> Result<ReplicaFetch, OriginError> {
        self.indexed().await;
        // Held to the end, so that a content is listed only once.
        let mut reservations = self.reservations.lock().await;

        let id = manifest.id();
        let mut known = HashSet::new();
        let is_missing =
            |part: &&ShardEntry| self.len_of(part.id.into()).is_none() && known.insert(part.id);
        let missing: Vec<_> = manifest.shards().iter().filter(is_missing).copied().collect();
        let reservation = match reservations.get(&id).and_then(Weak::upgrade) {
            Some(shared) => shared,
            None => self.reserve_shards(&missing).await?,
        };
        reservations.retain(|_, other| other.strong_count() > 0);
        reservations.insert(id, Arc::downgrade(&reservation));

        let fetch = ReplicaFetch { origin: Arc::clone(self), id, manifest, missing, reservation };
        let is_listed = lock(&self.state).contents.contains_key(&id);
        if !is_listed {
            self.list_replica(number, name, id, &fetch.manifest).await?;
        } else if self.len_of(id.into()).is_none() {
            self.put(id.into(), fetch.manifest.encode().into()).await?;
        }
        self.renumber_replica(id, number).await?;
        self.count_missing(id, &fetch.manifest);
        Ok(fetch)
    }

    async fn reserve_shards(
        self: &Arc<Self>,
        shards: &[ShardEntry],
    ) -> Result<Arc<Reservation>, OriginError> {
        let mut room = Room::default();
        shards.iter().for_each(|shard| room += Room::of_blob(shard.len.into()));
        self.reserve(room).await?;

        Ok(Arc::new(Reservation { origin: Arc::clone(self), room: Mutex::new(room) }))
    }

    async fn list_replica(
        &self,
        number: u32,
        mut name: String,
        content_id: ContentId,
        manifest: &Manifest,
    ) -> Result<(), OriginError> {
        name.truncate(name.floor_char_boundary(MAX_NAME));
        let shards = u32::try_from(manifest.shards().len()).unwrap_or(u32::MAX);
        let room = Room::of_blob(max_encoded_len(shards).unwrap_or(0).into());
        let draft = self.begin(Room { contents: 1, ..room }).await?;
        let replica = ReplicaRecord { number, is_whole: false, chain: Some(self.chain) };
        let content = PublishedContent {
            content_id,
            name,
            media_type: manifest.media_type().to_owned(),
            total_len: manifest.total_len(),
            shards,
            published_ms: 0,
            damaged_shards: shards,
        };
        let listed = async {
            self.add(&draft, Batch::of(content_id.into(), manifest.encode().into())).await?;
            {
                let mut state = lock(&self.state);
                let mut draft = lock(&draft.state);
                for part in manifest.shards() {
                    state.add_replica_use(part.id.into(), part.len, true);
                    draft.used.push(part.id.into());
                }
            }
            self.list(&draft, content, Some(replica)).await
        };
        if let Err(error) = listed.await {
            self.discard(draft).await;
            return Err(error);
        }
        Ok(())
    }

    /// Sets the number of a replica, if it is one of this chain. A content that has ended and is
    /// registered again gets a new one.
    ///
    /// # Errors
    /// If the disk fails.
    pub async fn renumber_replica(&self, id: ContentId, number: u32) -> io::Result<()> {
        self.change_replica(id, |replica| match replica.chain == Some(self.chain) {
            true => ReplicaRecord { number, ..replica },
            false => replica,
        })
        .await
    }

    /// Sets whether a replica is kept for this chain, after its number was looked up there. If not,
    /// the node leaves it alone from now on.
    ///
    /// # Errors
    /// If the disk fails. Then the number is to be looked up again at the next start.
    pub async fn assign_replica(&self, id: ContentId, is_of_chain: bool) -> io::Result<()> {
        let chain = is_of_chain.then_some(self.chain);
        self.change_replica(id, |replica| ReplicaRecord { chain, ..replica }).await
    }

    async fn change_replica(
        &self,
        id: ContentId,
        change: impl Fn(ReplicaRecord) -> ReplicaRecord,
    ) -> io::Result<()> {
        let _listing = self.listing.lock().await;
        let changed = {
            let mut state = lock(&self.state);
            let known = state.contents.get_mut(&id).and_then(|it| it.replica.as_mut());
            let Some(known) = known else { return Ok(()) };
            let before = std::mem::replace(known, change(*known));
            (before != *known).then_some(*known)
        };
        match changed {
            Some(replica) => self.mark_replica(id, Some(replica)).await,
            None => Ok(()),
        }
    }

    /// The contents that this node keeps for this chain, and those of which the chain is not known.
    pub fn replicas(&self) -> Vec<Replica> {
        let state = lock(&self.state);
        let replicas = state.contents.iter().filter_map(|(id, content)| {
            let ReplicaRecord { number, chain, .. } = content.replica?;
            let names_chain = chain == Some(self.chain);
            (names_chain || chain.is_none()).then_some(Replica { id: *id, number, names_chain })
        });
        replicas.collect()
    }

    /// At most `limit` contents that were fetched for another chain, or for one that is not known.
    pub fn replicas_of_others(&self, limit: usize) -> Vec<PublishedContent> {
        let state = lock(&self.state);
        let is_other = |replica: ReplicaRecord| replica.chain != Some(self.chain);
        let contents = state.contents.iter();
        let others = contents.filter(|(_, content)| content.replica.is_some_and(is_other));
        others.take(limit).map(|(id, content)| state.view(*id, content)).collect()
    }

    /// Whether this node keeps a content for this chain, and the operator did not publish it.
    pub fn is_replica(&self, id: ContentId) -> bool {
        self.replica_number(id).is_some()
    }

    /// The number of a replica on this chain.
    pub fn replica_number(&self, id: ContentId) -> Option<u32> {
        let replica = lock(&self.state).contents.get(&id)?.replica?;
        (replica.chain == Some(self.chain)).then_some(replica.number)
    }

    /// Lets a replica rest. Returns whether it was served until now.
    pub async fn rest_replica(&self, id: ContentId) -> bool {
        if self.is_resting(id.into()) {
            return false;
        }
        let _listing = self.listing.lock().await;
        let manifest = self.manifest(id).await.filter(|_| self.is_replica(id));
        let Some(manifest) = manifest else { return false };
        self.count_missing(id, &manifest);
        let blobs = manifest.shards().iter().map(|part| part.id.into()).chain([id.into()]);
        lock(&self.state).rest(id, blobs.collect(), Instant::now());
        true
    }

    /// Ends the rest of a replica. Returns whether it was resting.
    pub fn wake_replica(&self, id: ContentId) -> bool {
        lock(&self.state).wake(id)
    }

    /// Whether only resting replicas use a blob, so that it must not be served.
    pub fn is_resting(&self, id: BlobId) -> bool {
        lock(&self.state).is_resting(id)
    }

    fn keeps(&self, content: &Content) -> bool {
        content.replica.is_some_and(|replica| replica.chain == Some(self.chain))
    }

    /// The replica with a number on this chain.
    pub fn replica_id(&self, number: u32) -> Option<ContentId> {
        let state = lock(&self.state);
        let is_wanted = |content: &Content| {
            self.keeps(content) && content.replica.is_some_and(|replica| replica.number == number)
        };
        let mut contents = state.contents.iter();
        contents.find(|(_, content)| is_wanted(content)).map(|(id, _)| *id)
    }

    /// How much of a content is stored: 0 for nothing, 255 if all of it is, and else a share in
    /// steps of 1/254, at least 1.
    pub fn stored_share(&self, id: ContentId) -> u8 {
        let state = lock(&self.state);
        let Some(content) = state.contents.get(&id) else { return 0 };
        if !state.has_manifest(id) {
            return 0;
        }
        if content.damaged == 0 && !content.is_partial() {
            return u8::MAX;
        }
        let total = u64::from(content.record.shards.max(1));
        let stored = total.saturating_sub(content.damaged.into());
        u8::try_from((stored * 254 / total).clamp(1, 254)).unwrap_or(1)
    }

    /// Removes a replica, like [`Self::remove_content`]. `None` if there is none, if it is kept for
    /// another chain, or if the operator has published the content too.
    ///
    /// # Errors
    /// See [`RemoveError`].
    pub async fn remove_replica(
        &self,
        id: ContentId,
    ) -> Result<Option<RemovedContent>, RemoveError> {
        self.remove_if(id, |content| self.keeps(content)).await
    }

    /// Writes or removes the mark of a replica.
    pub(super) async fn mark_replica(
        &self,
        id: ContentId,
        replica: Option<ReplicaRecord>,
    ) -> io::Result<()> {
        let file = format!("{REPLICAS}/{id}");
        match replica {
            Some(replica) => self.files.write_metadata(file, replica.encode()).await,
            None => self.files.remove_metadata(file).await,
        }
    }

    /// The mark of a replica. A damaged one is ignored, so that nothing is deleted by mistake.
    pub(super) async fn read_mark(&self, id: ContentId) -> io::Result<Option<ReplicaRecord>> {
        let bytes = self.files.read_metadata(&format!("{REPLICAS}/{id}"), MAX_RECORD).await?;
        Ok(bytes.and_then(|bytes| ReplicaRecord::decode(&bytes)))
    }

    /// Removes marks without a content, which an interrupted change left. After a failure the next start tries again.
    pub(super) async fn remove_stray_marks(&self) {
        if !lock(&self.state).has_all_contents {
            return;
        }

        for name in self.files.metadata_names(REPLICAS).await.unwrap_or_default() {
            let Ok(id) = name.parse::<ContentId>() else { continue };
            if !lock(&self.state).contents.contains_key(&id) {
                let _ = self.mark_replica(id, None).await;
            }
        }
    }

    /// Forgets a partial replica whose manifest is lost. Its shards are deleted when the room is
    /// needed.
    pub(super) async fn forget_partial(&self, id: ContentId) {
        lock(&self.state).contents.remove(&id);
        let _ = self.files.remove_metadata(format!("{CONTENTS}/{id}")).await;
        let _ = self.mark_replica(id, None).await;
    }
}
