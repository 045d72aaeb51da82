//! Polls the partners' lists of removals.

use super::{
    PartnerLinks,
    client::{Contact, PartnerClient},
    probe::Query,
};
use futures::future::join_all;
use http::{HeaderValue, StatusCode, header::ETAG};
use nsn_base::clock::tick;
use nsn_relay::{MAX_REMOVALS, RemovalKey, Removals, gateway::Gateway};
use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::watch;

/// Interval at which each partner is polled, and that at which new partners are noticed.
const POLL_INTERVAL: Duration = Duration::from_secs(30);
const TICK: Duration = Duration::from_secs(1);

/// Maximum length of a list in bytes. An entry takes 67.
const MAX_LIST_LEN: usize = MAX_REMOVALS * 80;

/// The last poll of a partner.
struct Poll {
    made_at: Instant,
    /// That of the last list that was applied.
    etag: Option<HeaderValue>,
}

/// Applies the removals of partners to the shard service and to the cached links.
pub(crate) struct RemovalPoller {
    pub(crate) client: Arc<PartnerClient>,
    pub(crate) links: PartnerLinks,
    pub(crate) gateway: watch::Receiver<Option<Gateway>>,
}

impl RemovalPoller {
    /// Never returns.
    pub(crate) async fn run(self) {
        let mut polls = HashMap::new();
        loop {
            tick(TICK).await;
            let removals = self.gateway.borrow().as_ref().map(Gateway::removals);
            let Some(removals) = &removals else { continue };

            let poller = &self;
            let next = self.client.contacts().into_iter().map(|contact| {
                let last = polls.remove(&contact.peer_id);
                async move {
                    let poll = poller.poll_if_due(&contact, last, removals).await;
                    (contact.peer_id, poll)
                }
            });
            polls = join_all(next).await.into_iter().collect();
        }
    }

    async fn poll_if_due(
        &self,
        contact: &Contact,
        last: Option<Poll>,
        removals: &Removals,
    ) -> Poll {
        let known = match last {
            Some(last) if last.made_at.elapsed() < POLL_INTERVAL => return last,
            last => last.and_then(|it| it.etag),
        };
        let etag = self.apply_list(contact, known.as_ref(), removals).await.or(known);
        Poll { made_at: Instant::now(), etag }
    }

    /// Applies a partner's list and returns its tag; `None` if it is unchanged or unavailable.
    async fn apply_list(
        &self,
        contact: &Contact,
        etag: Option<&HeaderValue>,
        removals: &Removals,
    ) -> Option<HeaderValue> {
        let query = Query { path: "v1/removals", etag, max_len: MAX_LIST_LEN };
        let response = self.client.get(contact, query).await;
        let response = response.filter(|it| it.status() == StatusCode::OK)?;
        let keys: Vec<RemovalKey> = serde_json::from_slice(response.body()).ok()?;

        self.links.drop_removed(&contact.peer_id, &keys);
        removals.add_of_partner(&contact.peer_id, &keys).await;
        response.headers().get(ETAG).cloned()
    }
}
