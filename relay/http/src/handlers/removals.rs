//! The answer of `/v1/removals`, which partners poll. It reads no shard, so a full or drained node gives it too.

use super::{Front, content::names_etag, links::failure};
use crate::response::{ResponseBody, empty, failure::Failure, header, json};
use http::{
    Request, Response, StatusCode,
    header::{ETAG, IF_NONE_MATCH},
};
use nsn_relay::{Refusal, gateway::Gateway};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

impl Front {
    /// The keys of the contents that were removed at this node, or 304 if the client has this list.
    pub(crate) fn removals(
        &self,
        request: &Request<()>,
    ) -> Result<Response<ResponseBody>, Failure> {
        let removals = self.gateway.borrow().as_ref().map(Gateway::removals);
        let keys = removals.ok_or_else(|| failure(Refusal::Requests))?.own();
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(&keys);
        let etag = header(&format!("\"{hash:016x}\""))?;

        let mut response = Response::new(empty());
        if names_etag(request.headers().get(IF_NONE_MATCH), &etag) {
            *response.status_mut() = StatusCode::NOT_MODIFIED;
        } else {
            response = json(&keys);
        }
        response.headers_mut().insert(ETAG, etag);
        Ok(response)
    }
}
