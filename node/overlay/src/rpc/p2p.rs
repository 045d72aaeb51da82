//! `p2p_v1_*`: the overlay of this node and its view of reputation.

mod encoder;
mod reputation;
mod topics;

use std::{net::IpAddr, sync::Arc, time::Duration};

use jsonrpsee::{
    Extensions, PendingSubscriptionSink,
    core::{RpcResult, SubscriptionResult},
    proc_macros::rpc,
    types::{ErrorObject, ErrorObjectOwned},
};
use nsn_base::{
    input::{parse_overlay_key, parse_peer},
    send_budget::SendQuota,
};
use nsn_p2p::{
    Identity, Overlay,
    connections::{self, BanTarget},
    dht, gossip, nat, peers,
};
use nsn_types::{code, parse_account};
use pallet_reputation_runtime_api::bind_payload;
use sc_rpc_api::check_if_safe;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use super::{
    errors::{bad_argument, failed, overlay_down},
    openrpc::Document,
};
use crate::{
    documented,
    error::{Error, ErrorKind},
    handle::{
        KeyProvider, OverlayHandle,
        messages::{PublishOptions, ReadOptions, Subscription},
    },
    threads::SideThread,
    users::{Intake, Refusal},
};
use encoder::Encoder;
use topics::SubscriptionLimits;

pub use crate::handle::messages::TopicMessage;
pub use reputation::{PeerReputation, Reputation, ReputationAt, Scores};
pub use topics::{MessagePage, Payload};

/// Answer of `p2p_v1_status`.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "OverlayStatus")]
pub struct Status {
    /// Identity, addresses, connections, topics.
    #[serde(flatten)]
    pub overlay: peers::Status,
    /// Directory: provided keys, stored records and lookups.
    pub directory: dht::Status,
}

/// Answer of `p2p_v1_peer`.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Peer {
    /// Connection, entry in the peer book and dial backoff.
    #[serde(flatten)]
    pub known: peers::KnownPeer,
    /// Ban of this peer; null if there is none. `p2p_v1_bans` lists bans of addresses.
    pub ban: Option<connections::Ban>,
    /// Gossip score with an explanation of its parts.
    pub gossip: gossip::PeerScore,
    /// The account that the peer is bound to (SS58); null if it is unbound.
    pub account: Option<String>,
}

/// Proof that the node consents to the binding of its overlay key to an account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BindProof {
    /// The overlay key, `0x` and 64 hexadecimal digits.
    pub key: String,
    /// Its signature, `0x` and 128 hexadecimal digits.
    pub proof: String,
    /// The nonce that was signed.
    pub nonce: u32,
}

/// The address of a call's client. A server that puts it into the call's extensions gives each address a share of what
/// users may send.
#[derive(Clone, Copy, Debug)]
pub struct ClientAddress(pub IpAddr);

documented! {
    /// The `p2p_v1_*` methods.
    #[rpc(server)]
    pub trait P2pApi {
        /// Status of the overlay: PeerId, addresses, connected peers, refused connections by
        /// reason, topics, directory.
        #[method(name = "p2p_v1_status")]
        async fn status(&self) -> RpcResult<Status>;

        /// Status of the directory: provided keys and how many are announced, records stored for
        /// other nodes, and lookups.
        #[method(name = "p2p_v1_dhtStatus")]
        async fn dht_status(&self) -> RpcResult<dht::Status>;

        /// Reachability of this node: state and confidence, type of NAT, addresses with their
        /// standing, port mappings and the outcome of the last requests for them, last answers of
        /// the STUN servers, relay reservations and how many are wanted, circuits relayed for other
        /// nodes, and how each peer is connected (`direct`, `punched` or `relayed`).
        #[method(name = "p2p_v1_natStatus")]
        async fn nat_status(&self) -> RpcResult<nat::Status>;

        /// The connected peers with reputation (null if not bound to an account) and gossip score.
        /// Unsafe, since it contains addresses.
        #[method(name = "p2p_v1_peers", with_extensions)]
        async fn peers(&self) -> RpcResult<Vec<peers::PeerView>>;

        /// All information about `peer` (a PeerId, or an overlay key in hexadecimal), connected or
        /// not: connection, entry in the peer book, dial backoff, last dial attempts, ban, and an
        /// explanation of its gossip score. Unsafe, since it contains addresses.
        #[method(name = "p2p_v1_peer", with_extensions)]
        async fn peer(&self, peer: String) -> RpcResult<Peer>;

        /// The peers in dial backoff, each with the number of failures, the last error and the time
        /// of the next attempt. Unsafe.
        #[method(name = "p2p_v1_breakers", with_extensions)]
        async fn breakers(&self) -> RpcResult<Vec<peers::BreakerView>>;

        /// Reputation state at the finalised and the best block: block, revision, number of bound
        /// keys, and a digest of them to compare nodes by. With `peer` (a PeerId, or an overlay key
        /// in hexadecimal), also the scores of that peer.
        #[method(name = "p2p_v1_reputation")]
        async fn reputation(&self, peer: Option<String>) -> RpcResult<Reputation>;

        /// Signs the proof that binds this node's overlay key to `account` (SS58). `nonce` is the
        /// number of bindings that the account has made so far, as `ReputationApi_bind_nonce`
        /// returns it. The account then submits `reputation.bindPeer(key, proof)`. Unsafe, since it
        /// signs as this node.
        #[method(name = "p2p_v1_bindProof", with_extensions)]
        async fn bind_proof(&self, account: String, nonce: u32) -> RpcResult<BindProof>;

        /// Signs `payload` with this node's overlay key and sends it to the subscribers of `topic`
        /// (a short name such as `tasks`, or the name on the wire). `payload` is `0x` and
        /// hexadecimal digits, at most 1 MiB, or 16 MiB on `video` from a bound node; beyond about
        /// 7 MiB, raise `--rpc-max-request-size` to 34. Returns null when the message is queued for a
        /// peer, which does not guarantee delivery. Within the rate limit, a call can wait for up to
        /// 32 s. Beyond it, the error is -33002, and its `data.retry_after_ms` has the time to wait.
        /// A message that waits is sent even if its caller has gone, so a retry can repeat it.
        /// Unsafe, since it signs messages as this node.
        #[method(name = "p2p_v1_publish", with_extensions)]
        async fn publish(
            &self,
            topic: String,
            payload: Payload,
            options: Option<PublishOptions>,
        ) -> RpcResult<()>;

        /// Publishes a message that an account has signed, if the node's operator allows its prefix on
        /// `topic`. `payload` is `0x` and hexadecimal digits, as `@nsn/types/gossip` makes them. Returns
        /// the message's id. A repeated call does not publish it again. After a refusal, the error's
        /// `data` has the `reason`, and `retry_after_ms` if the message can pass later.
        #[method(name = "p2p_v1_submit", with_extensions)]
        async fn submit(&self, topic: String, payload: Payload) -> RpcResult<String>;

        /// A page of the recent messages of `topic`, oldest first. Pass its `next` as `after` for the
        /// next page; an empty page is the end so far. The log keeps messages for two minutes,
        /// unless it is full. A payload above 4 MiB counts as missed: it needs `p2p_v1_subscribe`.
        #[method(name = "p2p_v1_messages", with_extensions)]
        async fn messages(
            &self,
            topic: String,
            options: Option<ReadOptions>,
        ) -> RpcResult<MessagePage>;

        /// Lists this node in the directory under `key`, a text of at most 256 bytes that the
        /// application chooses, until the node stops. Returns whether other nodes store the record
        /// already; until then the node keeps announcing it. At most 256 keys. Unsafe.
        #[method(name = "p2p_v1_provide", with_extensions)]
        async fn provide(&self, key: String) -> RpcResult<bool>;

        /// Ends `p2p_v1_provide`, and returns whether the key was provided. Other nodes keep their
        /// records for up to a day, and so long the key counts towards the limit. Unsafe.
        #[method(name = "p2p_v1_stopProviding", with_extensions)]
        async fn stop_providing(&self, key: String) -> RpcResult<bool>;

        /// Up to 20 nodes that provide the application's `key`, without banned and graylisted ones.
        /// Any node can provide any key. An answer is kept for a minute, an empty one for 5 s.
        #[method(name = "p2p_v1_findProviders")]
        async fn find_providers(&self, key: String) -> RpcResult<Vec<KeyProvider>>;

        /// Connects to `address`: a multiaddress, or a PeerId whose addresses this node knows, such as
        /// a provider that it has just found. Returns the PeerId. The overlay closes the connection
        /// again if it has no use for it. Unsafe.
        #[method(name = "p2p_v1_connect", with_extensions)]
        async fn connect(&self, address: String) -> RpcResult<String>;

        /// Bans `target`, a PeerId or an IP address (an IPv6 address means its /64), for `seconds`,
        /// or permanently if null. Its connections are closed at once; new ones are refused and not
        /// dialled. Bans survive restarts. `reason` is stored with the ban, at most 200 bytes.
        /// Messages that a banned PeerId has written no longer reach this node's readers.
        /// Replaces an earlier ban of the same target and returns the new one. Unsafe.
        #[method(name = "p2p_v1_ban", with_extensions)]
        async fn ban(
            &self,
            target: String,
            seconds: Option<u64>,
            reason: Option<String>,
        ) -> RpcResult<connections::Ban>;

        /// Lifts a ban and returns it. Unsafe.
        #[method(name = "p2p_v1_unban", with_extensions)]
        async fn unban(&self, target: String) -> RpcResult<connections::Ban>;

        /// The active bans, oldest first. Unsafe, since it contains addresses.
        #[method(name = "p2p_v1_bans", with_extensions)]
        async fn bans(&self) -> RpcResult<Vec<connections::Ban>>;

        /// Subscribes to the messages that other nodes publish on `topic`, after validation. The
        /// payload is opaque to the node. The subscription outlasts restarts of the overlay, and
        /// may be made before it is up. A slow subscriber loses the oldest messages (the last 256
        /// are kept, 16 on `video`); each message has the number lost so far. With the option `after`,
        /// the messages that the log still holds come first. At most 6 subscriptions on a connection.
        #[subscription(
            name = "p2p_v1_subscribe" => "p2p_v1_message",
            unsubscribe = "p2p_v1_unsubscribe",
            item = TopicMessage,
            with_extensions
        )]
        async fn subscribe(&self, topic: String, options: Option<ReadOptions>) -> SubscriptionResult;
    }
}

/// Implements the methods.
pub struct P2p {
    handle: OverlayHandle,
    identity: Identity,
    users: Arc<Intake>,
    threads: tokio::runtime::Handle,
    /// Locked while a digest is computed. The method is public, so only one digest is computed at a
    /// time.
    digest_lock: Arc<Mutex<()>>,
    subscriptions: SubscriptionLimits,
    encoder: Arc<Encoder>,
    /// Serves all subscribers, which could otherwise keep the overlay from its connections.
    forwarder: Arc<SideThread>,
}

impl P2p {
    pub(crate) fn new(
        handle: OverlayHandle,
        identity: Identity,
        users: Intake,
        threads: tokio::runtime::Handle,
    ) -> Self {
        let senders = handle.senders.clone();
        Self {
            handle,
            identity,
            users: Arc::new(users),
            threads,
            digest_lock: Arc::default(),
            subscriptions: SubscriptionLimits::default(),
            encoder: Arc::new(Encoder::new(move |delivery| TopicMessage::new(delivery, &senders))),
            forwarder: Arc::default(),
        }
    }

    fn overlay(&self) -> RpcResult<Overlay> {
        self.answer(self.handle.running())
    }

    /// Gives each error of the overlay its code.
    fn answer<T>(&self, result: Result<T, Error>) -> Result<T, ErrorObjectOwned> {
        result.map_err(|error| match error.kind() {
            ErrorKind::NotRunning => overlay_down(&self.handle.overlay),
            ErrorKind::InvalidArgument => bad_argument(error),
            ErrorKind::RateLimited { retry_after } => {
                let data = serde_json::json!({ "retry_after_ms": retry_after.as_millis() });
                ErrorObject::owned(code::FAILED, error.to_string(), Some(data))
            }
            _ => failed(error),
        })
    }

    /// The account that a peer is bound to.
    fn account_of(&self, peer: &str) -> Option<String> {
        self.handle.accounts().address_of(&parse_overlay_key(peer).ok()?)
    }
}

/// The error for a user's message. `data` names the cause for programs.
fn refused_to_user(refusal: &Refusal) -> ErrorObjectOwned {
    #[derive(Serialize)]
    struct Data {
        reason: &'static str,
        #[serde(skip_serializing_if = "Option::is_none")]
        retry_after_ms: Option<u64>,
        #[serde(skip_serializing_if = "Option::is_none")]
        now_ms: Option<u64>,
    }

    let now_ms = match refusal {
        Refusal::WrongTime { now_ms } => Some(*now_ms),
        _ => None,
    };
    let data = Data { reason: refusal.label(), retry_after_ms: refusal.retry_after_ms(), now_ms };
    let code = if data.retry_after_ms.is_some() { code::FAILED } else { code::BAD_ARGUMENT };
    ErrorObject::owned(code, refusal.to_string(), Some(data))
}

#[jsonrpsee::core::async_trait]
impl P2pApiServer for P2p {
    async fn status(&self) -> RpcResult<Status> {
        let Overlay { dht, peers, .. } = self.overlay()?;
        let overlay = peers.status().await.map_err(failed)?;
        let directory = dht.status().await.map_err(failed)?;
        Ok(Status { overlay, directory })
    }

    async fn dht_status(&self) -> RpcResult<dht::Status> {
        self.overlay()?.dht.status().await.map_err(failed)
    }

    async fn nat_status(&self) -> RpcResult<nat::Status> {
        self.overlay()?.nat.status().await.map_err(failed)
    }

    async fn peers(&self, ext: &Extensions) -> RpcResult<Vec<peers::PeerView>> {
        check_if_safe(ext)?;
        let mut peers = self.overlay()?.peers.connected_peers().await.map_err(failed)?;
        for peer in &mut peers {
            peer.account = self.account_of(&peer.key);
        }
        Ok(peers)
    }

    async fn peer(&self, ext: &Extensions, peer: String) -> RpcResult<Peer> {
        check_if_safe(ext)?;
        let id = parse_peer(&peer).map_err(bad_argument)?;
        let key = parse_overlay_key(&peer).map_err(bad_argument)?;
        let Overlay { gossip, peers, .. } = self.overlay()?;
        let bans = peers.bans().await.map_err(failed)?;
        Ok(Peer {
            known: peers.known_peer(id).await.map_err(failed)?,
            ban: bans.into_iter().find(|ban| ban.target == BanTarget::Peer(id)),
            gossip: gossip.explain_score(id).await.map_err(failed)?,
            account: self.handle.accounts().address_of(&key),
        })
    }

    async fn breakers(&self, ext: &Extensions) -> RpcResult<Vec<peers::BreakerView>> {
        check_if_safe(ext)?;
        self.overlay()?.peers.breakers().await.map_err(failed)
    }

    async fn reputation(&self, peer: Option<String>) -> RpcResult<Reputation> {
        let key = peer.map(|peer| parse_overlay_key(&peer)).transpose().map_err(bad_argument)?;
        // The guard moves into the task, which continues if the caller disconnects. The snapshot is
        // taken after locking, so that waiting calls keep no snapshot in memory.
        let guard = self.digest_lock.clone().lock_owned().await;
        let snapshot = self.handle.accounts().view.snapshot();
        let account = key.and_then(|key| self.handle.accounts().address_of(&key));
        let answer = move || {
            let reputation = Reputation::of(&snapshot, key.as_ref(), account);
            drop(guard);
            reputation
        };
        self.threads.spawn_blocking(answer).await.map_err(failed)
    }

    async fn bind_proof(
        &self,
        ext: &Extensions,
        account: String,
        nonce: u32,
    ) -> RpcResult<BindProof> {
        check_if_safe(ext)?;
        let account = parse_account(&account).map_err(bad_argument)?;
        let identity = &self.identity;
        let payload =
            bind_payload(&self.handle.senders.genesis.0, &account, &identity.key(), nonce);
        let proof = identity.keypair().sign(&payload).map_err(failed)?;
        let hex = |bytes: &[u8]| format!("0x{}", hex::encode(bytes));
        Ok(BindProof { key: hex(&identity.key()), proof: hex(&proof), nonce })
    }

    async fn publish(
        &self,
        ext: &Extensions,
        topic: String,
        payload: Payload,
        options: Option<PublishOptions>,
    ) -> RpcResult<()> {
        check_if_safe(ext)?;
        let topic = topic.parse().map_err(bad_argument)?;
        self.answer(self.handle.publish(topic, payload.0.0, options.unwrap_or_default()).await)
    }

    async fn submit(&self, ext: &Extensions, topic: String, payload: Payload) -> RpcResult<String> {
        let topic = topic.parse().map_err(bad_argument)?;
        let address = ext.get().map(|ClientAddress(address)| *address);
        let submitted = self.users.submit(topic, payload.0.0, address).await;
        submitted.map(|id| format!("0x{}", hex::encode(id))).map_err(|it| refused_to_user(&it))
    }

    async fn messages(
        &self,
        ext: &Extensions,
        topic: String,
        options: Option<ReadOptions>,
    ) -> RpcResult<MessagePage> {
        let topic = topic.parse().map_err(bad_argument)?;
        let page = self.answer(self.handle.page(topic, &options.unwrap_or_default()))?;
        MessagePage::reserve(page, &self.handle.senders, ext.get())
    }

    async fn provide(&self, ext: &Extensions, key: String) -> RpcResult<bool> {
        check_if_safe(ext)?;
        self.answer(self.handle.provide(&key).await)
    }

    async fn stop_providing(&self, ext: &Extensions, key: String) -> RpcResult<bool> {
        check_if_safe(ext)?;
        self.answer(self.handle.stop_providing(&key).await)
    }

    async fn find_providers(&self, key: String) -> RpcResult<Vec<KeyProvider>> {
        self.answer(self.handle.find_providers(&key).await)
    }

    async fn connect(&self, ext: &Extensions, address: String) -> RpcResult<String> {
        check_if_safe(ext)?;
        self.answer(self.handle.connect(&address).await)
    }

    async fn ban(
        &self,
        ext: &Extensions,
        target: String,
        seconds: Option<u64>,
        reason: Option<String>,
    ) -> RpcResult<connections::Ban> {
        check_if_safe(ext)?;
        let duration = seconds.map(Duration::from_secs);
        self.answer(self.handle.ban(&target, duration, &reason.unwrap_or_default()).await)
    }

    async fn unban(&self, ext: &Extensions, target: String) -> RpcResult<connections::Ban> {
        check_if_safe(ext)?;
        let target = target.parse().map_err(bad_argument)?;
        self.overlay()?.peers.unban(target).await.map_err(failed)
    }

    async fn bans(&self, ext: &Extensions) -> RpcResult<Vec<connections::Ban>> {
        check_if_safe(ext)?;
        self.overlay()?.peers.bans().await.map_err(failed)
    }

    async fn subscribe(
        &self,
        pending: PendingSubscriptionSink,
        ext: &Extensions,
        topic: String,
        options: Option<ReadOptions>,
    ) -> SubscriptionResult {
        let quota = ext.get::<SendQuota>().cloned();
        let subscribed = topic.parse().map_err(bad_argument).and_then(|topic| {
            let messages =
                self.answer(self.handle.subscribe(topic, &options.unwrap_or_default()))?;
            let permit = self.subscriptions.reserve(pending.connection_id(), quota.is_some())?;
            Ok((messages, permit, self.forwarder.handle().map_err(failed)?))
        });
        match subscribed {
            Ok((Subscription { log, wants_gaps, .. }, permit, thread)) => {
                let encoder = Arc::clone(&self.encoder);
                // Fails only while the node is stopping.
                let _ = thread
                    .spawn(topics::forward_messages(
                        pending, log, wants_gaps, encoder, quota, permit,
                    ))
                    .await;
            }
            Err(error) => pending.reject(error).await,
        }
        Ok(())
    }
}
