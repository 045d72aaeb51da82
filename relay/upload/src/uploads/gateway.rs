//! Receives registered contents. The registration and the manifest are the permission.
//!
//! All clients of one content write into the same upload, each under a key of its own. Only whole, verified shards
//! are written, so none of them can spoil, delete or interrupt the work of another.

use std::{
    fs::{self, File},
    io,
    sync::Arc,
};

use futures::future::BoxFuture;
use nsn_base::clock::unix_ms;
use nsn_relay::{
    BlobId, ContentId, Manifest, content::manifest::max_encoded_len, offer::Recipient,
};
use tokio_util::sync::CancellationToken;

use super::{
    Body, NO_UPLOAD, State, Upload, Uploads, deliver,
    receive::{CHECKPOINT, Pool, Reader},
};
use crate::{Config, Error, Record, record::SHARD_LEN, secret};

/// Name of the manifest in an upload's folder.
const MANIFEST: &str = "manifest";

/// What an account may store: the chain limits that.
const NO_QUOTA: u64 = u64::MAX;

/// What a gateway knows of the chain.
pub trait Catalogue: Send + Sync + 'static {
    /// The active registration of a content. Fails with [`Error::NotRegistered`] or [`Error::Busy`].
    fn registration(&self, id: ContentId) -> BoxFuture<'_, Result<Registration, Error>>;

    /// Whether root has taken a registered content down; false if that is not known now.
    fn is_taken_down(&self, id: ContentId) -> BoxFuture<'_, bool>;

    /// The storage nodes of a content in the order of responsibility; none if they are not known now.
    fn storage_nodes(&self, id: ContentId) -> BoxFuture<'_, Vec<Recipient>>;

    /// Whether the node leaves the network, and so begins no upload.
    fn is_leaving(&self) -> BoxFuture<'_, bool> {
        Box::pin(async { false })
    }

    /// An account's address in the form of [`Registration::publisher`]; `None` if it is invalid.
    fn normalize(&self, address: &str) -> Option<String>;
}

/// What an account has paid for.
#[derive(Clone, Debug)]
pub struct Registration {
    /// Address of the account.
    pub publisher: String,
    /// Length in bytes.
    pub len: u64,
    /// Number of copies.
    pub copies: usize,
}

/// A new key for the upload of a registered content. It needs no state, so there is no limit that a stranger could
/// use up.
fn new_key(id: &str) -> String {
    format!("{id}-{}", secret::generate())
}

/// The id of the upload in such a key.
pub(super) fn shared_id(key: &str) -> Option<&str> {
    key.split_once('-').map(|(id, _)| id)
}

impl State {
    /// The id of the upload of this content that is under way.
    fn id_of(&self, record: &Record) -> Option<String> {
        let is_same = |it: &Record| it.registered == record.registered && it.outcome.is_none();
        self.uploads.values().find(|it| is_same(&it.record.borrow())).map(|it| it.id.clone())
    }
}

impl Uploads {
    /// Checks that a film of an account would be taken now. Clients ask before they pay.
    pub async fn check_room(&self, account: &str, len: u64) -> Result<(), Error> {
        let publisher = self.catalogue.normalize(account).ok_or(Error::Forbidden)?;
        self.check_account(&publisher)?;

        let any = ContentId(BlobId([0; 32]));
        let record =
            Record::of_registration(any, &Registration { publisher, len, copies: 0 }, unix_ms());
        self.admit(&*self.state().await?, &record, NO_QUOTA).await.map(drop)
    }

    /// Begins or joins the upload of a registered content, whose manifest is the body. Returns a key, or `None` if a
    /// storage node has all of it. All that does not depend on the body is checked before it is read.
    pub async fn create_registered(
        &self,
        id: ContentId,
        body: Body,
    ) -> Result<Option<String>, Error> {
        if self.accounts.borrow().is_empty() {
            return Err(Error::Forbidden);
        }
        self.check_not_denied(id)?;
        let registration = self.catalogue.registration(id).await?;
        self.check_account(&registration.publisher)?;

        let record = Record::of_registration(id, &registration, unix_ms());
        let state = self.state().await?;
        let is_new = state.id_of(&record).is_none();
        if is_new {
            self.admit(&state, &record, NO_QUOTA).await?;
        }
        drop(state);

        let max_len = max_manifest_len(record.len);
        // It keeps its place among the bodies until the end, which bounds its memory and the connections below.
        let mut reader =
            self.bodies.admit_to(Pool::Gateway, "", body, max_len, CancellationToken::new())?;
        let manifest = reader.read_all().await?;
        check_manifest(&manifest, id, record.len)?;
        // Any viewer knows the manifest of a stored film, and could take its publisher's room.
        if is_new && deliver::is_stored(id, self.catalogue.storage_nodes(id).await).await {
            return Ok(None);
        }

        Ok(Some(new_key(&self.find_or_insert(record, manifest).await?)))
    }

    async fn find_or_insert(&self, record: Record, manifest: Vec<u8>) -> Result<String, Error> {
        let state = self.state().await?;
        if let Some(id) = state.id_of(&record) {
            return Ok(id);
        }

        let evicted = self.admit(&state, &record, NO_QUOTA).await?;
        let id = secret::generate();
        self.spool.open_data(&id).await?;
        self.spool.save_attachment(&id, MANIFEST, manifest).await?;
        self.insert(state, id.clone(), record, &evicted).await?;
        Ok(id)
    }

    fn check_account(&self, publisher: &str) -> Result<(), Error> {
        let matches = |it: &String| {
            it == Config::ALL_ACCOUNTS || self.catalogue.normalize(it).as_deref() == Some(publisher)
        };
        self.accounts.borrow().iter().any(matches).then_some(()).ok_or(Error::Forbidden)
    }

    pub(super) async fn manifest(&self, upload: &Upload) -> Result<Manifest, Error> {
        let path = self.spool.folder(&upload.id).join(MANIFEST);
        self.spool.run(move || Manifest::decode(&fs::read(path)?).map_err(io::Error::other)).await
    }

    /// Appends the whole shards of a body. It may begin at any verified one, since another client may have gone on.
    pub(super) async fn append_shards(
        &self,
        upload: &Upload,
        key: &str,
        offset: u64,
        body: Body,
    ) -> Result<Record, Error> {
        self.bodies.interrupt(key);
        let turn = upload.deleted.run_until_cancelled(upload.turn.lock()).await;
        let turn = turn.filter(|_| !upload.deleted.is_cancelled()).ok_or(NO_UPLOAD)?;

        let record = upload.record();
        if record.is_complete() {
            return Ok(record);
        }
        if offset > record.offset || !offset.is_multiple_of(SHARD_LEN) {
            return Err(Error::Offset(record.offset));
        }
        let rest = record.len - offset;
        if body.len.is_some_and(|len| len < rest.min(SHARD_LEN)) {
            return Err(Error::Invalid(
                "the request is too short: send at least 1 MiB, or the rest of the film".into(),
            ));
        }

        let reader =
            self.bodies.admit_to(Pool::Gateway, key, body, rest, upload.deleted.child_token())?;
        let manifest = self.manifest(upload).await?;
        let file = self.spool.open_data(&upload.id).await?;
        drop(turn);

        let mut writer = ShardWriter { uploads: self, upload, file, end: offset };
        let written = writer.write(reader, &manifest).await;
        writer.checkpoint().await?;
        written.map(|()| upload.record())
    }
}

/// Writes the shards of one request. Others write the same bytes at the same place, so only the record needs a lock.
struct ShardWriter<'a> {
    uploads: &'a Uploads,
    upload: &'a Upload,
    file: Arc<File>,
    /// End of the last verified shard.
    end: u64,
}

impl ShardWriter<'_> {
    async fn write(&mut self, mut reader: Reader<'_>, manifest: &Manifest) -> Result<(), Error> {
        let first = usize::try_from(self.end / SHARD_LEN).unwrap_or(usize::MAX);
        let mut buffer = Vec::new();
        let mut has_more = Ok(true);

        for entry in manifest.shards().iter().skip(first) {
            let len = entry.len as usize;
            while buffer.len() < len {
                if !has_more? {
                    return Ok(());
                }
                has_more = reader.read_piece(&mut buffer).await;
            }

            let rest = buffer.split_off(len);
            let shard = std::mem::replace(&mut buffer, rest);
            if BlobId::of(&shard) != entry.id.into() {
                return Err(Error::WrongShard(self.end));
            }
            self.uploads.spool.write_data(&self.file, self.end, shard).await?;
            self.end += u64::from(entry.len);

            if self.end.is_multiple_of(CHECKPOINT) {
                self.checkpoint().await?;
            }
        }
        Ok(())
    }

    async fn checkpoint(&self) -> Result<(), Error> {
        let _turn = self.upload.turn.lock().await;
        if self.upload.deleted.is_cancelled() {
            return Err(NO_UPLOAD);
        }
        if self.end <= self.upload.record().offset {
            return Ok(());
        }
        self.uploads.checkpoint(self.upload, &self.file, self.end).await
    }
}

fn max_manifest_len(content_len: u64) -> u64 {
    let shards = u32::try_from(content_len.div_ceil(SHARD_LEN)).ok();
    shards.and_then(max_encoded_len).map_or(0, u64::from)
}

fn check_manifest(bytes: &[u8], id: ContentId, len: u64) -> Result<(), Error> {
    let invalid = |text: &str| Error::Invalid(text.into());
    let manifest = Manifest::decode(bytes).ok().filter(|it| it.id() == id);
    let manifest = manifest.ok_or_else(|| invalid("the body is not the manifest of this id"))?;

    if manifest.total_len() != len {
        return Err(invalid(
            "the film is registered with another length, so storage nodes refuse it",
        ));
    }
    if manifest.spans().any(|it| u64::from(it.part.len) != SHARD_LEN.min(len - it.offset)) {
        return Err(invalid("the manifest has a shard of the wrong size: use shards of 1 MiB"));
    }
    Ok(())
}
