//! The answer of `/v1/removals`, which partners poll. It reads no shard, so a full or drained node gives it too.

use super::{Front, links::failure};
use crate::response::{
    REVALIDATE, ResponseBody, document,
    encoding::{etag_of, names_etag},
    failure::Failure,
};
use http::{Request, Response, header::IF_NONE_MATCH};
use nsn_base::{
    address::SourcePrefix, rate_limiter::RateLimiter, sync::lock, token_bucket::TokenRate,
};
use nsn_relay::{BlobId, Refusal, gateway::Gateway};
use std::{net::IpAddr, sync::Mutex, time::Instant};

/// Long lists that one address gets in a minute. A partner polls twice, and gets a list only after a change.
const LISTS_PER_MINUTE: u32 = 32;

/// Length up to which a list costs no more than a refusal, in bytes.
const MAX_FREE_LEN: usize = 4096;

/// Maximum number of addresses that are counted, of about 100 bytes each.
const MAX_SOURCES: usize = 4096;

/// Limits the lists for each address, also for one whose connection no other limit has admitted.
pub(crate) struct RemovalBudget(Mutex<RateLimiter<SourcePrefix>>);

impl Default for RemovalBudget {
    fn default() -> Self {
        Self(Mutex::new(RateLimiter::new(
            Some(TokenRate::per_minute(LISTS_PER_MINUTE)),
            None,
            MAX_SOURCES,
        )))
    }
}

impl Front {
    /// The keys of the contents that were removed at this node.
    pub(crate) fn removals(
        &self,
        viewer: IpAddr,
        request: &Request<()>,
    ) -> Result<Response<ResponseBody>, Failure> {
        let removals = self.gateway.borrow().as_ref().map(Gateway::removals);
        let list = removals.ok_or_else(|| failure(Refusal::Requests))?.own_json();

        let known = request.headers().get(IF_NONE_MATCH);
        let is_admitted = list.len() <= MAX_FREE_LEN
            || etag_of(BlobId::of(&list)).is_some_and(|etag| names_etag(known, &etag))
            || lock(&self.removal_budget.0).take(SourcePrefix::from_ip(viewer), Instant::now());
        if !is_admitted {
            return Err(failure(Refusal::SourceRequests));
        }
        Ok(document("application/json", REVALIDATE, list))
    }
}
