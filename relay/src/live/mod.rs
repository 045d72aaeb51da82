//! Live streams: carries the channels that viewers watch here, or that are sent to this super-node.
//!
//! ```text
//!  sender ◀─ Follow, Get ─ super-node ◀─ Follow, Get ─ relay ◀─ Follow, Get ─ relay
//!  depth 0                 depth 1                     depth 2 ◀─ HTTP ─ viewers
//! ```
//!
//! Each channel has one task. It asks its parent for the next signed head, fetches the new parts
//! once, and then replaces the channel's [`Window`], which wakes viewers and followers. These read the parts
//! from memory as ordinary blobs, under the limits of the server. It does the same for each further
//! quality. Older parts are fetched on request, see [`Past`]. The decisions are in [`nsn_live`].

mod archive;
mod channel;
mod owners;
mod parents;
mod past;
mod stored;
mod task;
mod viewer;

pub(crate) use archive::FilmRequest;
pub(crate) use nsn_live::audience::Applicant;
pub use nsn_live::{
    hls,
    past::SpanQuery,
    status::{Event, StreamStatus},
    window::Window,
};
pub use nsn_shard::live::channel_of;
pub use nsn_shard::live::*;
pub(crate) use owners::PartOwners;
pub use past::{PartGuard, Past};
pub use viewer::Viewer;

use crate::{
    cache::Cache,
    catalogue::{Catalogue, Channel},
    content::BlobId,
    directory::Directory,
    error::Refusal,
    judge::Judge,
    metrics::Metrics,
    quota::{ClientId, MemoryQuotas, Slots},
    store::{Blob, Origin},
    sync::lock,
    upstream::{Connector, Link, MemoryBudget, Source},
    wire::Code,
};
use channel::SharedChannel;
use libp2p::{PeerId, identity::ed25519};
use nsn_base::{Problems, clock::tick};
use nsn_live::health::Health;
use quinn::Connection;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{
    collections::HashMap,
    sync::{Arc, Mutex, Weak},
    time::{Duration, Instant},
};
use task::ChannelTask;
use tokio::{
    sync::{Notify, Semaphore, broadcast},
    time::timeout,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// Maximum number of channels without a stream that viewers wait for. Each costs a lookup every few seconds.
const MAX_OFFLINE: usize = 64;

/// Maximum concurrent reads of the chain for requests.
const MAX_READERS: usize = 4;

/// Maximum bytes of old parts that are being fetched or written to the cache.
const PAST_MEMORY: u64 = 32 * 1024 * 1024;

/// Use of that memory, in percent, above which each client has a quota. One longest blob more leaves a quarter free.
const PAST_SCARCE_ABOVE: u64 = 25;

/// Time for purging old parts at shutdown.
const PURGE_TIME: Duration = Duration::from_secs(2);

/// Settings of live streams.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Addresses of the accounts that may stream to this super-node from other machines. The
    /// super-node stores their recordings as films. Streams from this machine are always accepted.
    /// Default: none.
    #[schemars(extend("operator" = true, "reloadable" = true))]
    pub accept: Vec<String>,
    /// Maximum number of streams that are sent to this super-node at a time. Default: 4.
    pub streams: usize,
    /// Maximum number of streams that this relay carries for viewers, each with up to 48 MiB in
    /// memory, or 70 MiB with further qualities and rewinding; 0 for none. Default: 16.
    #[schemars(extend("operator" = true))]
    pub channels: usize,
    /// Maximum number of relays that get a stream from this node. Each relay uses as much upload
    /// bandwidth as all qualities of the stream together. Default: 32.
    #[schemars(extend("operator" = true))]
    pub followers: usize,
    /// Maximum number of HTTP requests that play a stream or wait for it. Default: 8,192.
    #[schemars(extend("follows_machine" = true))]
    pub waiting: usize,
    /// Maximum average rate of a stream with all its qualities, in bytes per second. Default:
    /// 1,250,000, which is 10 Mbit/s.
    pub bytes_per_second: u64,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            accept: Vec::new(),
            streams: 4,
            channels: 16,
            followers: 32,
            waiting: 8192,
            bytes_per_second: 1_250_000,
        }
    }
}

pub(crate) struct Deps {
    /// `None` without a chain, and so without channels.
    pub(crate) catalogue: Option<Arc<dyn Catalogue>>,
    pub(crate) directory: Arc<dyn Directory>,
    /// Path to parents; `None` unless this node is a relay.
    pub(crate) connector: Option<Connector>,
    /// Super-nodes from the settings.
    pub(crate) super_nodes: Vec<Source>,
    pub(crate) local_peer: PeerId,
    pub(crate) origin: Option<Arc<Origin>>,
    /// Keeps the old parts that viewers rewind to.
    pub(crate) cache: Option<Arc<Cache>>,
    pub(crate) judge: Arc<Judge>,
    /// Signals the announcer that there is a new stream or film.
    pub(crate) published: Arc<Notify>,
    pub(crate) metrics: Metrics,
    pub(crate) problems: Problems,
}

/// The live streams of a shard service.
pub struct Live {
    config: Config,
    deps: Deps,
    /// The accounts of `config.accept`.
    accepted: Mutex<Vec<[u8; 32]>>,
    channels: Mutex<HashMap<[u8; 32], Arc<SharedChannel>>>,
    /// The blobs of all windows, and old parts on their way into the cache.
    blobs: Mutex<HashMap<BlobId, Weak<Blob>>>,
    past_memory: MemoryBudget,
    pub(crate) past_quotas: MemoryQuotas,
    pub(crate) owners: Arc<PartOwners>,
    waiting: Slots,
    readers: Semaphore,
    health: Mutex<Health>,
    events: broadcast::Sender<Event>,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl Live {
    pub(crate) fn new(config: Config, deps: Deps) -> Arc<Self> {
        let past_memory = MemoryBudget::new(PAST_MEMORY);
        let live = Arc::new(Self {
            accepted: Mutex::default(),
            channels: Mutex::default(),
            blobs: Mutex::default(),
            past_quotas: MemoryQuotas::above(past_memory.clone(), PAST_SCARCE_ABOVE),
            past_memory,
            owners: Arc::default(),
            waiting: Slots::new(config.waiting, Refusal::Waiting, Refusal::SourceRequests),
            readers: Semaphore::new(MAX_READERS),
            health: Mutex::default(),
            events: broadcast::Sender::new(64),
            tasks: TaskTracker::new(),
            stop: CancellationToken::new(),
            config,
            deps,
        });
        live.set_accepted(&live.config.accept);
        live
    }

    /// Replaces [`Config::accept`]. Running streams go on.
    pub fn set_accepted(&self, addresses: &[String]) {
        let parse = |address: &String| {
            let account = self.deps.catalogue.as_ref()?.parse_account(address);
            if account.is_none() {
                tracing::warn!(target: "nsn::shards", ?address, "shards.live.accept has an invalid address: correct it");
            }
            account
        };
        *lock(&self.accepted) = addresses.iter().filter_map(parse).collect();
        self.deps.published.notify_one();
    }

    /// Keeps metrics and problems up to date until `stop`. Then, or when it is dropped, the tasks end.
    pub(crate) async fn run(self: Arc<Self>, stop: CancellationToken) {
        let tasks = self.stop.clone().drop_guard();
        while stop.run_until_cancelled(tick(Duration::from_secs(1))).await.is_some() {
            lock(&self.blobs).retain(|_, blob| blob.strong_count() > 0);
            self.report();
        }

        drop(tasks);
        self.tasks.close();
        self.tasks.wait().await;
        let _ = timeout(PURGE_TIME, self.purge_old_parts()).await;
    }

    /// Purges the old parts of all channels from the cache. After a restart, nothing would tell their channel.
    async fn purge_old_parts(self: &Arc<Self>) {
        let channels: Vec<_> = lock(&self.channels).values().cloned().collect();
        for shared in channels {
            Past { live: Arc::clone(self), shared }.purge_all().await;
        }
    }

    fn report(&self) {
        let Deps { metrics, problems, .. } = &self.deps;
        let mut running = self.streams();
        running.retain(|stream| !stream.is_ended);
        let delay = running.iter().map(|stream| stream.delay_ms).max().unwrap_or(0);
        let delay = Duration::from_millis(delay);
        metrics.live_channels.set(running.len() as u64);
        metrics.live_waiting.set(self.waiting.used() as u64);
        metrics.live_delay_seconds.set(delay.as_secs_f64());

        let mut health = lock(&self.health);
        health.on_delay(delay, Instant::now());
        for problem in health.problems(Instant::now()) {
            match problem.is_present {
                true => problems.report(problem.kind, problem.text, problem.remedy),
                false => problems.clear(problem.kind),
            }
        }
    }

    /// Whether this relay may carry a further stream for viewers.
    fn has_room(&self) -> bool {
        let relayed =
            self.streams().into_iter().filter(|stream| stream.depth > 1 && !stream.is_ended);
        relayed.count() < self.config.channels
    }

    /// Whether the origin is loading its index. A write would wait for that, and hold up the stream.
    fn is_indexing(&self) -> bool {
        self.deps.origin.as_ref().is_some_and(|origin| !origin.is_indexed())
    }

    /// The streams that this node carries.
    pub fn streams(&self) -> Vec<StreamStatus> {
        let shared: Vec<_> = lock(&self.channels).values().cloned().collect();
        shared.iter().filter_map(|shared| shared.status()).collect()
    }

    /// The number of channels whose streams are sent to this super-node, or whose films are still to be stored.
    pub(crate) fn unfinished(&self) -> usize {
        lock(&self.channels).values().filter(|shared| shared.is_unfinished()).count()
    }

    /// Changes of these streams from now on.
    pub fn events(&self) -> broadcast::Receiver<Event> {
        self.events.subscribe()
    }

    /// The channel of the account with this address, at the finalised block.
    ///
    /// # Errors
    /// If there is none, or if it is barred or denied.
    pub async fn channel(&self, address: &str) -> Result<Arc<Channel>, Refusal> {
        let account = self.deps.catalogue.as_ref().and_then(|chain| chain.parse_account(address));
        self.find(account.ok_or(Refusal::NotFound)?).await
    }

    /// Adds a request to a channel, and begins to carry it. `max` is the limit of requests of one client.
    pub(crate) async fn join(
        self: &Arc<Self>,
        address: &str,
        client: ClientId,
        max: u32,
    ) -> Result<Viewer, Refusal> {
        let slot = self
            .waiting
            .take(client, self.waiting.client_limit(max))
            .map_err(|refusal| self.full(refusal))?;
        let channel = self.channel(address).await?;
        let mut channels = lock(&self.channels);
        if !channels.contains_key(&channel.account)
            && channels.len() >= MAX_OFFLINE + self.config.channels
        {
            return Err(self.full(Refusal::Channels));
        }
        Ok(Viewer::new(Arc::clone(self), self.carry(&mut channels, channel), client, slot))
    }

    /// Lets the sender at the other end of `connection` replace an earlier one. `peer` must be the channel's
    /// live key. Returns the rate that this node takes, in bytes per second.
    pub(crate) async fn accept(
        self: &Arc<Self>,
        account: [u8; 32],
        peer: PeerId,
        connection: &Connection,
    ) -> Result<u64, Refusal> {
        let is_local = connection.remote_address().ip().to_canonical().is_loopback();
        if self.deps.origin.is_none() || !(is_local || lock(&self.accepted).contains(&account)) {
            return Err(Refusal::NotAssigned);
        }
        let channel = self.read(account).await?;
        let key = channel.live_key.and_then(|key| ed25519::PublicKey::try_from_bytes(&key).ok());
        if key.map(|key| PeerId::from_public_key(&key.into())) != Some(peer) {
            return Err(Refusal::NotRegistered);
        }
        let is_leaving = self.deps.judge.is_leaving().await;
        let mut channels = lock(&self.channels);
        // A sender may return to finish its stream.
        if is_leaving && !channels.get(&account).is_some_and(|shared| shared.is_unfinished()) {
            return Err(Refusal::NotAssigned);
        }
        let others =
            channels.iter().filter(|(other, shared)| **other != account && shared.has_sender());
        if others.count() >= self.config.streams {
            return Err(self.full(Refusal::Channels));
        }
        let shared = self.carry(&mut channels, Arc::clone(&channel));
        shared.state.send_modify(|state| state.channel = channel);
        if let Some(earlier) = shared.sender.send_replace(Some(connection.clone())) {
            earlier.close(Code::Limited.into(), b"another sender has taken over");
        }
        Ok(self.config.bytes_per_second)
    }

    /// Answers the `Film` request of a channel's present sender.
    pub(crate) fn request_film(
        &self,
        account: &[u8; 32],
        request: FilmRequest,
        connection: &Connection,
    ) -> Result<FilmStatus, Refusal> {
        let shared = self.carried(account)?;
        if shared.sender.borrow().as_ref().map(Connection::stable_id)
            != Some(connection.stable_id())
        {
            return Err(Refusal::NotFound);
        }

        // The sender keeps the film and asks again. After failures it would fall back to the plain form.
        if self.is_indexing() {
            return Ok(FilmStatus::Fetching);
        }
        Ok(shared.archive.request(request, Link::Quic(connection.clone())))
    }

    /// Answers the `Follow` request of a relay: the first window after the time `after`, or none within
    /// [`HEAD_WAIT`].
    pub(crate) async fn follow(
        &self,
        account: [u8; 32],
        after: u64,
        applicant: Applicant,
    ) -> Result<Option<Arc<Window>>, Refusal> {
        let shared = self.carried(&account)?;
        let takes_followers = shared.window().ok_or(Refusal::NotFound)?.takes_followers();
        let places = if takes_followers { self.config.followers } else { 0 };
        if !lock(&shared.audience).admit(applicant, places, Instant::now()) {
            return Err(Refusal::Followers);
        }
        shared.window_after(0, after).await
    }

    /// The same for `FollowQuality`. It passes on a paused quality too, whose init segment the past needs.
    pub(crate) async fn follow_quality(
        &self,
        account: [u8; 32],
        quality: u8,
        after: u64,
    ) -> Result<Option<Arc<Window>>, Refusal> {
        // The first quality is only for relays with a place.
        if quality == 0 {
            return Err(Refusal::NotFound);
        }
        self.carried(&account)?.window_after(quality, after).await
    }

    /// The past of a channel that this node carries.
    pub(crate) fn past(self: &Arc<Self>, account: &[u8; 32]) -> Result<Past, Refusal> {
        Ok(Past { live: Arc::clone(self), shared: self.carried(account)? })
    }

    fn carried(&self, account: &[u8; 32]) -> Result<Arc<SharedChannel>, Refusal> {
        lock(&self.channels).get(account).cloned().ok_or(Refusal::NotFound)
    }

    /// Some of the relays that follow a channel here, for a relay that finds no place.
    pub(crate) fn followers(&self, account: &[u8; 32]) -> Vec<PeerId> {
        lock(&self.channels)
            .get(account)
            .map(|shared| lock(&shared.audience).some_followers(&mut rand::rng()))
            .unwrap_or_default()
    }

    /// The init segment or a part of a stream.
    pub(crate) fn blob(&self, id: BlobId) -> Option<Arc<Blob>> {
        lock(&self.blobs).get(&id)?.upgrade()
    }

    /// The ids that the directory should list for this node: those of streams near their sender, and those of
    /// accepted accounts, so that relays know this super-node when a sender changes to it.
    pub(crate) fn provided(&self) -> Vec<BlobId> {
        let is_near =
            |shared: &SharedChannel| shared.window().is_some_and(|window| window.depth <= 2);
        let channels = lock(&self.channels);
        let accepted = lock(&self.accepted);
        let near = channels
            .iter()
            .filter(|(account, shared)| is_near(shared) && !accepted.contains(account));
        near.map(|(account, _)| account).chain(&*accepted).map(live_id).collect()
    }

    fn full(&self, refusal: Refusal) -> Refusal {
        if refusal != Refusal::SourceRequests {
            lock(&self.health).on_refused(Instant::now());
        }
        refusal
    }

    /// A channel as its task knows it, or else from the chain.
    async fn find(&self, account: [u8; 32]) -> Result<Arc<Channel>, Refusal> {
        let known = || lock(&self.channels).get(&account).map(|shared| shared.channel());
        if let Some(channel) = known() {
            return Ok(channel);
        }
        // The first of a crowd reads it for all.
        let _permit = self.readers.acquire().await;
        match known() {
            Some(channel) => Ok(channel),
            None => self.read(account).await,
        }
    }

    async fn read(&self, account: [u8; 32]) -> Result<Arc<Channel>, Refusal> {
        let chain = self.deps.catalogue.as_ref().ok_or(Refusal::NotFound)?;
        let channel = chain
            .channel(account)
            .await
            .map_err(|_| Refusal::Internal)?
            .ok_or(Refusal::NotFound)?;
        let is_withheld = channel.is_barred || self.deps.judge.denies_channel(&account);
        if is_withheld { Err(Refusal::Denied) } else { Ok(Arc::new(channel)) }
    }

    /// The state of a channel; starts its task if there is none.
    fn carry(
        self: &Arc<Self>,
        channels: &mut HashMap<[u8; 32], Arc<SharedChannel>>,
        channel: Arc<Channel>,
    ) -> Arc<SharedChannel> {
        let shared = channels.entry(channel.account).or_insert_with(|| {
            let shared = Arc::new(SharedChannel::new(channel, self.config.bytes_per_second));
            let task = ChannelTask { live: Arc::clone(self), shared: Arc::clone(&shared) };
            self.tasks.spawn(self.stop.clone().run_until_cancelled_owned(Box::pin(task.run())));
            shared
        });
        Arc::clone(shared)
    }
}
