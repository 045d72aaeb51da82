//! The overlay for applications. A native service uses [`OverlayHandle`], and JSON-RPC wraps it.
//!
//! Its interface names peers and addresses by their text, so that it depends on no version of libp2p. An overlay key
//! in hexadecimal digits can stand for a PeerId.

pub(crate) mod keys;
pub(crate) mod messages;

use std::{sync::Arc, time::Duration};

use nsn_base::input::{parse_overlay_key, parse_peer_address};
use nsn_p2p::{
    Overlay,
    connections::Ban,
    gossip::{Logs, Mode, Page, PageLimits, Start, Topic},
    identity::key_of,
};
use pallet_reputation_runtime_api::Scores;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::{sync::Semaphore, time::timeout};

use self::{
    keys::ApplicationKeys,
    messages::{PublishOptions, ReadOptions, Subscription},
};
use crate::{
    chain::Accounts,
    error::{Error, ErrorKind},
    supervisor::ServiceSlot,
    users::Senders,
};

/// Maximum number of applications' lookups at a time, so that they cannot crowd out the relay's.
const MAX_LOOKUPS: usize = 16;

/// Maximum number of providers in an answer: as many as a peer stores for one key.
const MAX_PROVIDERS: usize = 20;

/// Interval at which [`OverlayHandle::ready`] checks an overlay that has not answered.
const READY_INTERVAL: Duration = Duration::from_secs(1);

/// Limits of a page. Its JSON fits the default response limits of jsonrpsee's servers and clients.
const PAGE_LIMITS: PageLimits =
    PageLimits { messages: 256, bytes: 256 << 10, message_bytes: 4 << 20 };

/// A node that provides an application's key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct KeyProvider {
    /// Its PeerId.
    pub peer_id: String,
    /// The account that it is bound to (SS58); null if it is unbound.
    pub account: Option<String>,
}

/// Gossip, directory and reputation for a service in the node's process. Cheap to clone.
///
/// The handle, its subscriptions and its keys outlast restarts of the overlay. Each method does the same as
/// the JSON-RPC method `p2p_v1_*` of its name; `docs/reference/gossip.md` has their limits.
#[derive(Clone)]
pub struct OverlayHandle {
    pub(crate) overlay: ServiceSlot<Overlay>,
    /// `None` if the node has no overlay (`--no-overlay`).
    logs: Option<Logs>,
    keys: Arc<ApplicationKeys>,
    pub(crate) senders: Senders,
    lookups: Arc<Semaphore>,
}

impl OverlayHandle {
    pub(crate) fn new(
        overlay: ServiceSlot<Overlay>,
        logs: Option<Logs>,
        keys: Arc<ApplicationKeys>,
        senders: Senders,
    ) -> Self {
        Self { overlay, logs, keys, senders, lookups: Arc::new(Semaphore::new(MAX_LOOKUPS)) }
    }

    pub(crate) fn accounts(&self) -> &Accounts {
        &self.senders.accounts
    }

    pub(crate) fn running(&self) -> Result<Overlay, Error> {
        self.overlay.current().ok_or_else(Error::not_running)
    }

    fn logs(&self) -> Result<&Logs, Error> {
        self.logs.as_ref().ok_or_else(Error::not_running)
    }

    /// Waits until the overlay runs and listens. It starts a moment after the node, or when its port is free.
    ///
    /// # Errors
    /// If the node has no overlay (`--no-overlay`).
    pub async fn ready(&self) -> Result<(), Error> {
        self.logs()?;
        let mut overlays = self.overlay.watch();
        loop {
            // An overlay that cannot listen has a handle for a moment, but answers no command.
            let current = overlays.borrow_and_update().clone();
            if let Some(overlay) = current
                && overlay.peers.status().await.is_ok()
            {
                return Ok(());
            }
            // A busy overlay is asked again.
            let changed = timeout(READY_INTERVAL, overlays.changed()).await;
            changed.unwrap_or(Ok(())).map_err(|_| Error::not_running())?;
        }
    }

    /// Signs a message as this node, and returns when it is queued for a peer.
    ///
    /// # Errors
    /// If peers would refuse the message, or none subscribes to the topic.
    pub async fn publish(
        &self,
        topic: Topic,
        payload: Vec<u8>,
        options: PublishOptions,
    ) -> Result<(), Error> {
        let mode = Mode { allows_no_peers: options.allow_no_peers, ..Mode::default() };
        self.running()?.gossip.publish_with(topic, payload, mode).await.map_err(Error::of_publish)
    }

    /// Subscribes to a topic, also before the overlay runs. Without `after`, it begins with the next message.
    ///
    /// # Errors
    /// If an option is invalid, or the node has no overlay.
    pub fn subscribe(&self, topic: Topic, options: &ReadOptions) -> Result<Subscription, Error> {
        let logs = self.logs()?;
        let start = options.start_or(Start::Next)?;
        let log = logs.subscribe_from(topic, start, options.filter()?);
        Ok(Subscription { log, wants_gaps: options.gaps, senders: self.senders.clone() })
    }

    /// Reads a page of a topic's log. Without `after`, it begins with the oldest message.
    pub(crate) fn page(&self, topic: Topic, options: &ReadOptions) -> Result<Page, Error> {
        let logs = self.logs()?;
        let start = options.start_or(Start::Oldest)?;
        Ok(logs.page(topic, start, options.filter()?, PAGE_LIMITS))
    }

    /// Lists this node in the directory under `key`, until the node stops. Returns whether other nodes store
    /// the record already; until then the node keeps announcing it.
    ///
    /// # Errors
    /// If the key is invalid, or applications have their maximum of keys.
    pub async fn provide(&self, key: &str) -> Result<bool, Error> {
        self.keys.provide(&self.running()?.dht, keys::parse(key)?).await
    }

    /// Ends [`Self::provide`], and returns whether the key was provided. Other nodes keep their records
    /// until these expire.
    ///
    /// # Errors
    /// If the key is invalid, or the overlay is busy.
    pub async fn stop_providing(&self, key: &str) -> Result<bool, Error> {
        self.keys.withdraw(&self.running()?.dht, keys::parse(key)?).await
    }

    /// Finds up to 20 nodes that provide `key`, without banned and graylisted ones.
    ///
    /// # Errors
    /// If the key is invalid, too many lookups run, or too few peers answer.
    pub async fn find_providers(&self, key: &str) -> Result<Vec<KeyProvider>, Error> {
        let key = keys::parse(key)?;
        let overlay = self.running()?;
        let busy = |_| {
            Error::new(
                ErrorKind::Busy,
                "too many provider lookups in progress: try again in a second",
            )
        };
        let _permit = self.lookups.try_acquire().map_err(busy)?;
        let peers =
            overlay.dht.find_providers(key, MAX_PROVIDERS).await.map_err(Error::of_lookup)?;

        let providers = peers.iter().filter(|peer| !overlay.is_banned(peer)).filter_map(|peer| {
            let key = key_of(peer)?;
            let is_graylisted = self.accounts().view.scores(&key).is_some_and(|it| it.graylisted());
            let account = self.accounts().address_of(&key);
            (!is_graylisted).then(|| KeyProvider { peer_id: peer.to_string(), account })
        });
        Ok(providers.collect())
    }

    /// Connects to a multiaddress, or to a PeerId whose addresses this node knows, such as a provider that
    /// it has just found. Returns the PeerId.
    ///
    /// # Errors
    /// If the address is invalid or not allowed, or the peer cannot be reached.
    pub async fn connect(&self, address: &str) -> Result<String, Error> {
        let address = parse_peer_address(address).map_err(|error| {
            Error::invalid(format!(
                "invalid address: {error}. Pass a PeerId, or a multiaddress that ends with /p2p/PEER_ID"
            ))
        })?;
        let peer = self.running()?.peers.connect(address).await.map_err(Error::of_connect)?;
        Ok(peer.to_string())
    }

    /// Bans a PeerId or an IP address at this node, for a time or permanently. The messages of a banned
    /// PeerId no longer reach this node's subscribers.
    ///
    /// # Errors
    /// If an argument is invalid, or there are too many bans.
    pub async fn ban(
        &self,
        target: &str,
        duration: Option<Duration>,
        reason: &str,
    ) -> Result<Ban, Error> {
        let target = target.parse().map_err(Error::invalid)?;
        self.running()?.peers.ban(target, duration, reason.to_owned()).await.map_err(Error::of_ban)
    }

    /// The finalised scores of the account that a PeerId is bound to; `None` if it is unbound. Call
    /// [`Self::ready`] first, since no peer counts as bound while the node reads the scores at its start.
    ///
    /// # Errors
    /// If `peer` is neither a PeerId nor an overlay key.
    pub fn reputation(&self, peer: &str) -> Result<Option<Scores>, Error> {
        let key = parse_overlay_key(peer).map_err(Error::invalid)?;
        Ok(self.accounts().view.scores(&key))
    }
}
