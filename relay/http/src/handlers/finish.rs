//! The last step of each response. Both kinds of connection take it, so no path skips its client's share.

use super::Front;
use crate::{
    client::Client,
    response::{
        ResponseBody, common_headers, empty,
        failure::{Failure, failure_response},
        full,
    },
    route::upload_path,
};
use bytes::Bytes;
use http::{Method, Request, Response};
use http_body_util::{BodyExt, Collected};
use hyper::body::Body;
use nsn_relay::gateway::DocumentPermit;

impl Front {
    /// Compresses a response from memory, admits its bytes, and adds the common headers. Streamed bodies are admitted
    /// blob by blob. `client` is `None` for a connection that was not admitted.
    pub(crate) async fn finish(
        &self,
        client: Option<&Client>,
        request: &Request<()>,
        mut response: Response<ResponseBody>,
    ) -> Response<ResponseBody> {
        // Only answers about uploads and those of JSON-RPC can hold a secret.
        if request.method().is_safe() && upload_path(request.uri()).is_none() {
            self.encoder.encode(request.headers(), &mut response).await;
        }
        if request.method() == Method::HEAD {
            *response.body_mut() = empty();
        }

        if let Some(len) = response.body().size_hint().exact().and_then(|it| it.try_into().ok()) {
            match client {
                Some(client) => response = Box::pin(admit(client, response, len)).await,
                None => self.gateway.borrow().iter().for_each(|it| it.count_document(len)),
            }
        }

        common_headers(response.headers_mut());
        response
    }
}

async fn admit(
    client: &Client,
    response: Response<ResponseBody>,
    len: usize,
) -> Response<ResponseBody> {
    let permit = match client.gateway.admit_document(len).await {
        Ok(permit) => permit,
        Err(refused) => return failure_response(&Failure::Refused(refused)),
    };

    // The connection takes the bytes at once and drops the body, so they have to own the permit.
    let (head, body) = response.into_parts();
    let bytes = body.collect().await.map(Collected::to_bytes).unwrap_or_default();
    Response::from_parts(head, full(Bytes::from_owner(AdmittedBytes { bytes, _permit: permit })))
}

struct AdmittedBytes {
    bytes: Bytes,
    _permit: DocumentPermit,
}

impl AsRef<[u8]> for AdmittedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
