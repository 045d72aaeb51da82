//! Reads small documents from the HTTPS fronts of partners.

use super::{
    MAX_PARTNERS, MAX_URLS, is_trusted,
    probe::{Prober, Query, resolve},
};
use crate::public_url::PublicUrl;
use bytes::Bytes;
use futures::{StreamExt, stream::FuturesUnordered};
use http::Response;
use nsn_base::AddressPolicy;
use nsn_overview::{Node, Overview};
use std::{io, sync::Arc, time::Duration};
use tokio::{sync::watch, time::sleep};

/// Head start of each address of a partner before the next one (RFC 8305).
const HEAD_START: Duration = Duration::from_millis(250);

/// A partner that has or had an HTTPS front. It may be drained, since it then still answers.
pub(super) struct Contact {
    pub(super) peer_id: String,
    /// Empty if it must not be asked at present.
    urls: Vec<PublicUrl>,
}

/// The HTTPS client for partners.
pub(crate) struct PartnerClient {
    prober: Prober,
    overview: watch::Receiver<Arc<Overview>>,
    policy: AddressPolicy,
}

impl PartnerClient {
    pub(crate) fn new(
        prober: Prober,
        overview: watch::Receiver<Arc<Overview>>,
        policy: AddressPolicy,
    ) -> Self {
        Self { prober, overview, policy }
    }

    /// At most [`MAX_PARTNERS`] partners, first those that may be asked.
    pub(super) fn contacts(&self) -> Vec<Contact> {
        let overview = Arc::clone(&self.overview.borrow());
        let partners = overview.nodes.iter().filter(|node| node.is_partner && !node.is_removed);
        let mut contacts: Vec<_> = partners.filter_map(|node| contact(&overview, node)).collect();

        contacts.sort_by_key(|contact| contact.urls.is_empty());
        contacts.truncate(MAX_PARTNERS);
        contacts
    }

    /// The first answer from any address of a partner.
    pub(super) async fn get(&self, contact: &Contact, query: Query<'_>) -> Option<Response<Bytes>> {
        let attempts = contact.urls.iter().map(|url| self.get_at(url, query)).collect();
        first_success(attempts).await.ok()
    }

    /// The first answer from an IP address of `url` that the policy allows.
    pub(super) async fn get_at(
        &self,
        url: &PublicUrl,
        query: Query<'_>,
    ) -> io::Result<Response<Bytes>> {
        let mut addrs = resolve(url).await?;
        addrs.retain(|addr| self.policy.allows_ip(addr.ip()));

        let attempts = addrs.into_iter().map(|addr| self.prober.get(url, addr, query)).collect();
        first_success(attempts).await.inspect_err(|error| {
            tracing::debug!(target: "nsn::http", %url, %error, "request to a partner failed");
        })
    }
}

/// `None` for a node that has never had an HTTPS front.
fn contact(overview: &Overview, node: &Node) -> Option<Contact> {
    // A drained node announces no address.
    let known = if node.urls.is_empty() { node.last_url.as_slice() } else { &node.urls };
    let allowed = known.iter().take(MAX_URLS).filter(|_| is_trusted(overview, node));
    let urls = allowed.filter_map(|url| url.clone().try_into().ok()).collect();
    (!known.is_empty()).then(|| Contact { peer_id: node.peer_id.clone(), urls })
}

/// Starts the attempts at intervals of [`HEAD_START`], until one succeeds.
async fn first_success<T>(attempts: Vec<impl Future<Output = io::Result<T>>>) -> io::Result<T> {
    let mut running = FuturesUnordered::new();
    for (position, attempt) in (0_u32..).zip(attempts) {
        running.push(async move {
            sleep(HEAD_START * position).await;
            attempt.await
        });
    }

    let mut failure = io::Error::other("it has no permitted address");
    while let Some(result) = running.next().await {
        match result {
            Ok(value) => return Ok(value),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}
