//! The invitations and uploads in memory, and the beginning and deletion of uploads.
//!
//! Locks are taken in this order: an upload's turn, the origin, the state.

mod attachments;
mod deliver;
mod gateway;
mod invitations;
mod receive;
mod removal;
mod store;
mod tasks;

use std::{collections::BTreeMap, path::PathBuf, sync::Arc};

use futures::future::BoxFuture;
use nsn_base::{clock::unix_ms, sync::lock};
use nsn_relay::{ContentId, Relay, UploadedFilms, content::publish::Published};
use tokio::sync::{Mutex, MutexGuard, Notify, OnceCell, OwnedMutexGuard, watch};
use tokio_util::sync::CancellationToken;

use self::receive::Bodies;
pub use self::{
    gateway::{Catalogue, Registration},
    receive::Body,
    tasks::Tasks,
};
use crate::{
    Config, Error, Invitation, NewUpload, Outcome, Record,
    admission::{Candidate, Records},
    invitation::SavedInvitation,
    links::LinkIndex,
    secret,
    spool::Spool,
    worker::SavedWorker,
};

const NO_UPLOAD: Error = Error::NotFound("upload; it may have expired");

/// The node that keeps the films.
pub trait SuperNode: Send + Sync + 'static {
    /// Its shard service; `None` while that is down.
    fn relay(&self) -> Option<Relay>;

    /// Keeps the picture of a new film, a JPEG file.
    fn keep_picture(&self, id: ContentId, jpeg: Vec<u8>) -> BoxFuture<'_, ()>;

    /// Announces a new film to other nodes.
    fn announce(&self, film: Published) -> BoxFuture<'_, ()>;

    /// Stops announcing a film.
    fn on_removed(&self, id: ContentId);
}

/// What uploads need from the node.
pub struct Deps {
    /// The folder for their files.
    pub dir: PathBuf,
    /// Bytes of its disk that stay free.
    pub reserve: u64,
    /// Keeps the films.
    pub node: Box<dyn SuperNode>,
    /// Knows registrations and storage nodes.
    pub catalogue: Box<dyn Catalogue>,
}

/// The invitations and uploads of a node. Each operation fails with an [`Error`] for the client.
///
/// An operation must not be dropped before its end, or its write could overtake that of the next one. So a
/// caller that can be cancelled spawns it.
pub struct Uploads {
    config: Config,
    /// [`Config::accounts`] as it is now.
    accounts: watch::Sender<Vec<String>>,
    pub(crate) spool: Spool,
    node: Box<dyn SuperNode>,
    catalogue: Box<dyn Catalogue>,
    /// A copy for the pages, which must not wait for the disk.
    links: std::sync::Mutex<LinkIndex>,
    /// Read from the disk at its first use.
    state: OnceCell<Mutex<State>>,
    /// Held while a film is added to the origin or removed from it.
    origin: Mutex<()>,
    bodies: Bodies,
    /// Notified when an upload is complete.
    completed: Notify,
}

struct State {
    /// By name.
    invitations: BTreeMap<String, SavedInvitation>,
    /// By id.
    uploads: BTreeMap<String, Arc<Upload>>,
    worker: Option<SavedWorker>,
}

struct Upload {
    /// The hash of its key; of a registered content, the part that all of its keys share.
    id: String,
    /// As it is on the disk, apart from the copies.
    record: watch::Sender<Record>,
    /// Held by the task that uses its files.
    turn: Arc<Mutex<()>>,
    /// Ends the last request that has asked for the turn.
    last_request: std::sync::Mutex<CancellationToken>,
    deleted: CancellationToken,
}

/// A request's right to use the files of an upload.
struct TurnGuard {
    /// Cancelled when a later request waits for it.
    superseded: CancellationToken,
    _turn: OwnedMutexGuard<()>,
}

impl Upload {
    fn new(id: String, record: Record) -> Arc<Self> {
        Arc::new(Self {
            id,
            record: watch::Sender::new(record),
            turn: Arc::default(),
            last_request: Default::default(),
            deleted: CancellationToken::new(),
        })
    }

    fn record(&self) -> Record {
        self.record.borrow().clone()
    }

    /// Ends the running request, whose client may have vanished, and waits until its bytes are saved.
    async fn take_turn(&self) -> Result<TurnGuard, Error> {
        let superseded = self.deleted.child_token();
        std::mem::replace(&mut *lock(&self.last_request), superseded.clone()).cancel();

        match superseded.run_until_cancelled(Arc::clone(&self.turn).lock_owned()).await {
            _ if self.deleted.is_cancelled() => Err(NO_UPLOAD),
            Some(turn) => Ok(TurnGuard { superseded, _turn: turn }),
            None => Err(Error::Superseded),
        }
    }
}

impl State {
    fn invitations(&self) -> impl Iterator<Item = &Invitation> {
        self.invitations.values().map(|saved| &saved.invitation)
    }

    /// The names of the invitations that meet a condition.
    fn names_where(&self, condition: impl Fn(&Invitation) -> bool) -> Vec<String> {
        self.invitations().filter(|it| condition(it)).map(|it| it.name.clone()).collect()
    }

    fn records(&self) -> Records {
        self.uploads.iter().map(|(id, upload)| (id.clone(), upload.record())).collect()
    }

    fn authorize(&self, token: &str, now_ms: u64) -> Result<&Invitation, Error> {
        let hash = Some(secret::hash(token));
        let saved = self.invitations.values().find(|saved| saved.token_hash == hash);
        let invitation = saved.map(|saved| &saved.invitation);
        invitation.filter(|it| now_ms < it.expires_ms).ok_or(Error::Unauthorized)
    }

    /// Takes uploads out, which are then to be [discarded](Uploads::discard).
    fn take(&mut self, ids: &[String]) -> Vec<Arc<Upload>> {
        ids.iter().filter_map(|id| self.uploads.remove(id)).collect()
    }
}

impl Uploads {
    /// Creates them without any I/O. Films are stored only while [`Self::run`] runs.
    pub fn new(config: Config, deps: Deps) -> Arc<Self> {
        Arc::new(Self {
            accounts: watch::Sender::new(config.accounts.clone()),
            bodies: Bodies::new(config.bytes_per_second),
            config,
            spool: Spool::new(deps.dir, deps.reserve),
            node: deps.node,
            catalogue: deps.catalogue,
            links: Default::default(),
            state: OnceCell::new(),
            origin: Mutex::default(),
            completed: Notify::new(),
        })
    }

    /// Replaces [`Config::accounts`].
    pub fn set_accounts(&self, accounts: Vec<String>) {
        self.accounts.send_replace(accounts);
    }

    /// The settings of the start.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// The films that the worker has made, for the verdicts of the shard service. Waits until they are read.
    pub async fn films(&self) -> watch::Receiver<UploadedFilms> {
        // `run` reports a failure, and they follow when the disk can be read.
        drop(self.state().await);
        lock(&self.links).films.subscribe()
    }

    /// Begins an upload. Returns its key, which is the permission for all further requests.
    pub async fn create(&self, token: &str, new: NewUpload) -> Result<String, Error> {
        let state = self.state().await?;
        let invitation = state.authorize(token, unix_ms())?;
        let account = state.registering_account(invitation, &new, unix_ms());
        let record = Record::new(&invitation.name, invitation.complete(new)?, unix_ms())?;
        let is_converted = state.converts_for(account.as_deref(), unix_ms());
        let record = Record { account, is_converted, ..record };
        let evicted = self.admit(&state, &record, invitation.free()).await?;

        let key = secret::generate();
        self.insert(state, secret::hash(&key), record, &evicted).await?;
        Ok(key)
    }

    /// Returns the ids of the uploads that a new one would evict.
    async fn admit(
        &self,
        state: &State,
        record: &Record,
        quota: u64,
    ) -> Result<Vec<String>, Error> {
        self.check_staying().await?;
        let disk_free = self.spool.free().await?;
        Candidate { record, quota, config: &self.config, disk_free }
            .admit(&state.records(), unix_ms())
    }

    /// Fails if the node leaves the network.
    async fn check_staying(&self) -> Result<(), Error> {
        if self.catalogue.is_leaving().await { Err(Error::Leaving) } else { Ok(()) }
    }

    /// The number of uploads that have begun, and are neither stored nor expired.
    pub async fn unfinished(&self) -> Result<usize, Error> {
        let is_open =
            |it: &Record| it.outcome.is_none() && (it.is_complete() || unix_ms() < it.expires_ms());
        Ok(self.state().await?.uploads.values().filter(|it| is_open(&it.record.borrow())).count())
    }

    async fn insert(
        &self,
        mut state: MutexGuard<'_, State>,
        id: String,
        record: Record,
        evicted: &[String],
    ) -> Result<(), Error> {
        self.spool.save_record(&id, record.clone()).await?;
        state.uploads.insert(id.clone(), Upload::new(id, record));

        let evicted = state.take(evicted);
        drop(state);
        self.discard(evicted).await
    }

    /// The state of an upload. A running request goes on.
    pub async fn record(&self, key: &str) -> Result<Record, Error> {
        Ok(self.find(key).await?.record())
    }

    /// Waits until a complete upload is stored, or has failed.
    pub async fn outcome(&self, key: &str) -> Result<Outcome, Error> {
        let upload = self.find(key).await?;
        let mut records = upload.record.subscribe();

        upload.deleted.run_until_cancelled(records.wait_for(|it| it.outcome.is_some())).await;
        upload.record().outcome.ok_or(NO_UPLOAD)
    }

    /// Deletes an upload. A film that it has become stays, and so do the shards of a registered one.
    pub async fn delete(&self, key: &str) -> Result<(), Error> {
        if self.record(key).await?.registered.is_some() {
            self.bodies.interrupt(key);
            return Ok(());
        }

        let upload = self.state().await?.uploads.remove(&secret::hash(key));
        self.discard(vec![upload.ok_or(NO_UPLOAD)?]).await
    }

    async fn state(&self) -> Result<MutexGuard<'_, State>, Error> {
        let state = self.state.get_or_try_init(|| self.load()).await?;
        Ok(state.lock().await)
    }

    async fn load(&self) -> Result<Mutex<State>, Error> {
        let invitations = self.spool.load_invitations().await?;
        let records = self.spool.load_records().await?;
        let worker = self.spool.load_worker().await?;
        for saved in invitations.values() {
            lock(&self.links).replace(&Invitation::default(), &saved.invitation);
        }

        let uploads = records.into_iter().map(|(id, record)| (id.clone(), Upload::new(id, record)));
        Ok(Mutex::new(State { invitations, uploads: uploads.collect(), worker }))
    }

    async fn find(&self, key: &str) -> Result<Arc<Upload>, Error> {
        let state = self.state().await?;
        let found = match gateway::shared_id(key) {
            Some(id) => state.uploads.get(id).filter(|it| it.record.borrow().registered.is_some()),
            None => state.uploads.get(&secret::hash(key)),
        };
        found.cloned().ok_or(NO_UPLOAD)
    }

    /// Gives an upload whose turn the caller has its outcome, and deletes its bytes.
    async fn conclude(&self, upload: &Upload, outcome: Outcome) -> Result<(), Error> {
        let record = upload.record();
        tracing::info!(
            target: "nsn::upload", owner = record.owner, title = ?record.title, bytes = record.len,
            content = outcome.content_id.map(tracing::field::display), note = ?outcome.message, "upload ended"
        );

        self.save(upload, Record { outcome: Some(outcome), progress_ms: unix_ms(), ..record })
            .await?;
        self.spool.delete_data(&upload.id).await
    }

    fn check_not_denied(&self, id: ContentId) -> Result<(), Error> {
        if self.relay()?.verdict(id.into()).is_forbidden() { Err(Error::Denied) } else { Ok(()) }
    }

    /// Replaces the record of an upload whose turn the caller has.
    async fn save(&self, upload: &Upload, record: Record) -> Result<(), Error> {
        self.spool.save_record(&upload.id, record.clone()).await?;
        upload.record.send_replace(record);
        Ok(())
    }

    /// Ends the work on uploads that have left the state, and deletes their files.
    async fn discard(&self, uploads: Vec<Arc<Upload>>) -> Result<(), Error> {
        uploads.iter().for_each(|upload| upload.deleted.cancel());

        for upload in uploads {
            let _turn = upload.turn.lock().await;
            self.spool.delete_record(&upload.id).await?;
            self.spool.delete_data(&upload.id).await?;
        }
        Ok(())
    }

    fn relay(&self) -> Result<Relay, Error> {
        let relay = self.node.relay().filter(|relay| relay.gateway().borrow().is_some());
        relay.ok_or(Error::Busy("the node is starting or stopping"))
    }

    /// The shard service, if it can store films now.
    fn indexed_relay(&self) -> Result<Relay, Error> {
        let relay = self.relay()?;
        relay
            .is_origin_indexed()
            .then_some(relay)
            .ok_or(Error::Busy("the node is loading its index"))
    }
}
