//! Publishes the messages that users submit to this node.
//!
//! The checks come in the order of their cost, so a refusal never costs more than a message that passes.

use std::{
    collections::HashMap,
    net::IpAddr,
    num::NonZeroUsize,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use lru::LruCache;
use nsn_base::{
    address::SourcePrefix, clock::unix_ms, metrics_builder::MetricsBuilder, sync::lock,
};
use nsn_p2p::{
    Overlay, OverlayKey,
    gossip::{Config, Excess, Logs, Mode, PublishError, Topic},
};
use prometheus_endpoint::{CounterVec, PrometheusError, Registry, U64};

use super::{
    MessageId, Refusal, Senders,
    message::UserMessage,
    shares::{Claim, Shares},
};
use crate::{chain::At, supervisor::ServiceSlot};

/// Maximum difference between the signed time and this node's clock, in milliseconds. With the 32 s for which a message
/// can wait, it stays within what readers accept.
const MAX_SKEW_MS: u64 = 25_000;

/// Number of remembered ids, of 100 bytes each. It exceeds what users can send while a time is accepted.
const MAX_IDS: NonZeroUsize = NonZeroUsize::new(65_536).unwrap();

/// The metric of users' messages.
pub(crate) struct Metrics {
    results: CounterVec<U64>,
}

impl Metrics {
    pub(crate) fn register(registry: &Registry) -> Result<Self, PrometheusError> {
        let help = "Messages that users have submitted to this node, by result";
        let results =
            MetricsBuilder(Some(registry)).counters("user_messages_total", help, &["result"])?;
        results.with_label_values(&[SENT]);
        Ok(Self { results })
    }
}

/// The label of a message that was not refused.
const SENT: &str = "sent";

#[derive(Clone, Copy)]
enum Progress {
    Pending,
    Sent,
}

/// What the users have sent lately.
pub(crate) struct State {
    shares: HashMap<Topic, Shares>,
    ids: LruCache<MessageId, Progress>,
}

impl Default for State {
    fn default() -> Self {
        Self { shares: HashMap::new(), ids: LruCache::sparse(MAX_IDS) }
    }
}

/// A message that has passed the checks that need neither a signature nor the chain.
struct Submission {
    topic: Topic,
    payload: Vec<u8>,
    claim: Claim,
}

/// Takes the messages of users.
pub(crate) struct Intake {
    pub(crate) config: Config,
    pub(crate) own_key: OverlayKey,
    pub(crate) senders: Senders,
    pub(crate) overlay: ServiceSlot<Overlay>,
    pub(crate) logs: Logs,
    pub(crate) threads: tokio::runtime::Handle,
    pub(crate) metrics: Metrics,
    pub(crate) state: Mutex<State>,
}

impl Intake {
    /// Publishes a message of the user at `address`, unless this node has done so already. Returns its id.
    pub(crate) async fn submit(
        self: &Arc<Self>,
        topic: Topic,
        payload: Vec<u8>,
        address: Option<IpAddr>,
    ) -> Result<MessageId, Refusal> {
        let result = async {
            let submission = self.screen(topic, payload, address)?;
            // A task of its own notes the result also if the caller has gone.
            let task = self.threads.spawn(Arc::clone(self).verify_and_publish(submission));
            task.await.map_err(|_| Refusal::Unavailable("it is stopping".to_owned()))?
        };
        let result = result.await;
        let label = result.as_ref().map_or_else(Refusal::label, |_| SENT);
        self.metrics.results.with_label_values(&[label]).inc();
        result
    }

    fn with_shares<T>(&self, topic: Topic, call: impl FnOnce(&mut Shares) -> T) -> T {
        let new = || Shares::new(self.config.unbound_saved);
        call(lock(&self.state).shares.entry(topic).or_insert_with(new))
    }

    fn screen(
        &self,
        topic: Topic,
        payload: Vec<u8>,
        address: Option<IpAddr>,
    ) -> Result<Submission, Refusal> {
        let UserMessage { body, proof } = UserMessage::parse(&payload)?;
        if !self.config.user_prefixes.iter().any(|prefix| prefix.allows(topic, body)) {
            return Err(Refusal::NotAllowed);
        }
        let now_ms = unix_ms();
        if proof.created_ms.abs_diff(now_ms) > MAX_SKEW_MS {
            return Err(Refusal::WrongTime { now_ms });
        }

        let is_bound = self.senders.accounts.view.scores(&self.own_key).is_some();
        let claim = Claim {
            account: proof.account,
            address: address.map(SourcePrefix::from_ip),
            cost: self.config.time_at_rate_limit(is_bound, payload.len()),
        };
        self.with_shares(topic, |shares| shares.begin(&claim, Instant::now()))?;
        Ok(Submission { topic, payload, claim })
    }

    async fn verify_and_publish(
        self: Arc<Self>,
        Submission { topic, payload, claim }: Submission,
    ) -> Result<MessageId, Refusal> {
        let id = UserMessage::parse(&payload)?.verify(self.senders.genesis, topic)?;
        if !self.senders.accounts.exists(&claim.account, At::Settled) {
            return Err(Refusal::UnknownAccount);
        }
        if self.senders.accounts.is_graylisted(&claim.account) {
            return Err(Refusal::Graylisted);
        }

        // Anybody can read a message and submit it again, which must not cost its account.
        let progress = self.begin(id);
        match progress {
            Some(Progress::Sent) => return Ok(id),
            Some(Progress::Pending) => return Err(Refusal::Pending),
            None => {}
        }
        let result = self.publish(topic, payload, &claim).await;
        let ids = &mut lock(&self.state).ids;
        match result {
            Ok(()) => ids.put(id, Progress::Sent),
            Err(_) => ids.pop(&id),
        };
        result.map(|()| id)
    }

    /// Marks a message as pending if it is new. Otherwise returns how far it has come.
    fn begin(&self, id: MessageId) -> Option<Progress> {
        let ids = &mut lock(&self.state).ids;
        ids.peek(&id).copied().or_else(|| ids.put(id, Progress::Pending))
    }

    /// Publishes a verified message within the shares.
    async fn publish(&self, topic: Topic, payload: Vec<u8>, claim: &Claim) -> Result<(), Refusal> {
        self.with_shares(topic, |shares| shares.take(claim, Instant::now()))?;
        let result = self.send(topic, payload).await;
        result.inspect_err(|_| self.with_shares(topic, |shares| shares.refund(claim)))
    }

    async fn send(&self, topic: Topic, payload: Vec<u8>) -> Result<(), Refusal> {
        let not_running = || Refusal::Unavailable("its overlay is not running".to_owned());
        let overlay = self.overlay.current().ok_or_else(not_running)?;

        // Peers catch up after a short cut, and the users of a lone node talk among themselves.
        let mode = Mode { excess: Excess::Yield, allows_no_peers: !self.logs.is_cut_off(topic) };
        overlay.gossip.publish_with(topic, payload, mode).await.map_err(|error| match error {
            PublishError::RateLimited { retry_after_ms, .. } => {
                Refusal::NodeLimit(Duration::from_millis(retry_after_ms))
            }
            error => Refusal::Unavailable(error.to_string()),
        })
    }
}
