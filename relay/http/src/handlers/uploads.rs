//! The paths below `/v1/uploads`: tus 1.0, `PUT` of a whole file, manifests, and the films and links of an invitation.

mod tus;

use std::{
    net::IpAddr,
    sync::{Arc, Mutex},
    time::Instant,
};

use futures::{StreamExt as _, TryStreamExt as _};
use http::{
    HeaderValue, Request, Response, StatusCode,
    header::{AUTHORIZATION, LOCATION, RETRY_AFTER, WWW_AUTHENTICATE},
};
use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Incoming};
use nsn_base::{
    address::SourcePrefix, rate_limiter::RateLimiter, sync::lock, token_bucket::TokenRate,
};
use nsn_upload::{Body, Error, LinkChange, NewUpload, Outcome, Uploads};
use serde_json::json;

use super::Front;
use crate::{
    client::Client,
    response::{ResponseBody, document, empty, failure::Failure, text},
    route::{query, upload_path},
};

/// Changes of links, requests to a gateway and wrong tokens in a minute from one address, and the number of
/// addresses that are counted.
const ATTEMPTS_PER_MINUTE: u32 = 30;
const MAX_SOURCES: usize = 4096;

/// Seconds after which a client should try again.
const RETRY_SECONDS: u32 = 5;

/// The status of tus for a wrong checksum.
const CHECKSUM_MISMATCH: u16 = 460;

type Answer = Result<Response<ResponseBody>, Error>;

/// What the requests of uploads share.
pub(crate) struct Endpoint {
    uploads: Arc<Uploads>,
    attempts: Mutex<RateLimiter<SourcePrefix>>,
}

impl Endpoint {
    pub(crate) fn new(uploads: Arc<Uploads>) -> Arc<Self> {
        let rate = TokenRate::per_minute(ATTEMPTS_PER_MINUTE);
        Arc::new(Self {
            uploads,
            attempts: Mutex::new(RateLimiter::new(Some(rate), None, MAX_SOURCES)),
        })
    }
}

impl Front {
    pub(super) async fn upload(
        &self,
        client: &Client,
        request: &Request<()>,
        body: Incoming,
    ) -> Result<Response<ResponseBody>, Failure> {
        if request.method() == http::Method::OPTIONS {
            return Ok(self.upload_options());
        }
        let Some(endpoint) = self.uploads.clone() else {
            return Ok(text(StatusCode::NOT_FOUND, "this node takes no uploads"));
        };

        let len = body.size_hint().exact();
        let received = self.metrics.upload_bytes_total.clone();
        let chunks = body.into_data_stream().map_err(|_| Error::Interrupted);
        let chunks = chunks.inspect_ok(move |chunk| received.inc_by(chunk.len() as u64)).boxed();
        let body = Body { client: client.addr, len, chunks };

        // A task of its own saves what has arrived, also if the connection ends.
        let site = self.pages.url(Some(client), request);
        let exchange = Exchange { endpoint, request: request.clone(), client: client.addr, site };
        let answer = tokio::spawn(async move { exchange.answer(body).await }).await;

        let mut response = answer.map_err(|_| Failure::Internal)?.unwrap_or_else(refusal);
        tus::add_common_headers(response.headers_mut());
        Ok(response)
    }

    /// The answer to `OPTIONS`, of a browser or a tus client.
    pub(crate) fn upload_options(&self) -> Response<ResponseBody> {
        tus::options(self.uploads.as_ref().map_or(0, |it| it.uploads.config().max_len()))
    }
}

/// A request that is being answered.
struct Exchange {
    endpoint: Arc<Endpoint>,
    request: Request<()>,
    client: IpAddr,
    /// The absolute address of this node's pages.
    site: String,
}

impl Exchange {
    async fn answer(&self, body: Body) -> Answer {
        let path = upload_path(self.request.uri()).unwrap_or_default();
        let segments: Vec<&str> = path.split_terminator('/').skip(1).collect();

        match (self.method(), segments.as_slice()) {
            ("GET", []) => self.describe_invitation().await,
            ("GET", [key]) => self.describe_upload(key).await,
            ("PUT", []) => self.put("", body).await,
            ("PUT", [name]) => self.put(name, body).await,
            ("PUT", ["films", id]) => self.create_registered(id, body).await,
            ("PUT", ["links", name]) => self.change_link(name).await,
            ("PUT", ["links", link, name]) => self.attach_to_link(link, name, body).await,
            ("PUT", [key, name]) => {
                self.uploads().attach(key, name, body).await.map(|()| no_content())
            }
            ("DELETE", ["films", id]) => self.remove_film(id).await,
            ("DELETE", [key]) => self.uploads().delete(key).await.map(|()| no_content()),
            ("POST", []) | ("HEAD" | "PATCH", [_]) if !self.has_tus_version() => {
                Ok(tus::wrong_version())
            }
            ("POST", []) => self.create().await,
            ("HEAD", [key]) => self.head(key).await,
            ("PATCH", [key]) => self.patch(key, body).await,
            _ => Err(Error::NotFound("path for this method")),
        }
    }

    async fn describe_invitation(&self) -> Answer {
        let max_size = self.uploads().config().max_len();
        if let Some(account) = self.parameter("account") {
            let len = self.parameter("length").and_then(|it| it.parse().ok());
            let len =
                len.ok_or_else(|| Error::Invalid("length must be a number of bytes".into()))?;
            self.count_attempt()?;
            self.uploads().check_room(&account, len).await?;
        }
        if !self.request.headers().contains_key(AUTHORIZATION) {
            return Ok(private_json(&json!({ "max_size": max_size })));
        }

        let invitation = self.counting_failure(self.uploads().invitation(self.token()).await)?;
        let worker = self.uploads().worker().await?;
        let activity = worker.as_ref().and_then(|worker| worker.activity.as_ref());
        Ok(private_json(&json!({
            "max_size": max_size,
            "free": invitation.free(),
            "invitation": invitation,
            "worker": worker,
            "activity": activity.filter(|it| invitation.links.iter().any(|link| link.name == it.link)),
        })))
    }

    async fn describe_upload(&self, key: &str) -> Answer {
        let record = self.uploads().record(key).await?;
        let content_id = record.outcome.as_ref().and_then(|outcome| outcome.content_id);
        let state = match &record.outcome {
            Some(_) if content_id.is_some() => "done",
            Some(_) => "failed",
            None if record.copies > 0 => "done",
            None if record.is_complete() => "storing",
            None => "receiving",
        };

        Ok(private_json(&json!({
            "state": state,
            "offset": record.offset,
            "length": record.len,
            "content_id": content_id.or(record.registered),
            "copies": record.registered.map(|_| record.copies),
            "link": record.outcome.as_ref().and_then(|it| it.page.as_ref()).map(|page| self.link(page)),
            "message": record.outcome.map(|outcome| outcome.message).unwrap_or_default(),
        })))
    }

    /// Takes a whole file, and answers with its link once it is stored.
    async fn put(&self, name: &str, body: Body) -> Answer {
        let Some(len) = body.len else {
            return Ok(text(
                StatusCode::LENGTH_REQUIRED,
                "the request needs Content-Length: send a file, not a pipe",
            ));
        };
        let new = NewUpload {
            len,
            file_name: percent_encoding::percent_decode_str(name).decode_utf8_lossy().into(),
            file_type: self.header("content-type").to_owned(),
            ..parse_options(|name| self.parameter(name).unwrap_or_default())?
        };

        let key = self.begin(new).await?;
        let outcome = match self.uploads().append(&key, 0, body).await {
            Ok(record) if record.is_complete() => self.uploads().outcome(&key).await,
            Ok(_) => Err(Error::Interrupted),
            Err(error) => Err(error),
        };
        // Its client has no key to go on with. It is gone already if it was revoked.
        let _ = self.uploads().delete(&key).await;

        let Outcome { content_id, message, page } = outcome?;
        let (Some(id), Some(page)) = (content_id, page) else {
            return Ok(text(StatusCode::UNPROCESSABLE_ENTITY, &message));
        };
        let link = self.link(&page);
        let mut response =
            text(StatusCode::CREATED, format!("{message}\n{link}\n{id}").trim_start());
        response.headers_mut().extend(link.parse().ok().map(|link| (LOCATION, link)));
        Ok(response)
    }

    /// Takes the manifest of a registered content, and answers with the address of its upload.
    async fn create_registered(&self, id: &str, body: Body) -> Answer {
        self.count_attempt()?;
        let Some(key) = self.uploads().create_registered(parse_id(id)?, body).await? else {
            return Ok(text(StatusCode::OK, "a storage node has the film already"));
        };

        let mut response =
            text(StatusCode::CREATED, "send the film by tus to the address in Location");
        response.headers_mut().extend(format!("../{key}").parse().ok().map(|it| (LOCATION, it)));
        Ok(response)
    }

    async fn change_link(&self, name: &str) -> Answer {
        let change = LinkChange {
            title: self.parameter("title"),
            description: self.parameter("description"),
        };
        self.count_attempt()?;
        self.uploads().change_link(self.token(), name, change).await.map(|()| no_content())
    }

    async fn attach_to_link(&self, link: &str, name: &str, body: Body) -> Answer {
        self.count_attempt()?;
        self.uploads().attach_to_link(self.token(), link, name, body).await.map(|()| no_content())
    }

    async fn remove_film(&self, id: &str) -> Answer {
        let removed = self.uploads().remove_film(self.token(), parse_id(id)?).await;

        let mut response = no_content();
        if let Some(notice) = self.counting_failure(removed)? {
            response.headers_mut().insert("nsn-notice", HeaderValue::from_static(notice));
        }
        Ok(response)
    }

    /// Creates an upload, and returns its key.
    async fn begin(&self, new: NewUpload) -> Result<String, Error> {
        self.counting_failure(self.uploads().create(self.token(), new).await)
    }

    /// Counts an attempt if `result` says that the token is wrong.
    fn counting_failure<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        if matches!(result, Err(Error::Unauthorized)) {
            self.count_attempt()?;
        }
        result
    }

    fn count_attempt(&self) -> Result<(), Error> {
        let source = SourcePrefix::from_ip(self.client);
        let is_allowed = lock(&self.endpoint.attempts).take(source, Instant::now());
        is_allowed
            .then_some(())
            .ok_or(Error::Busy("too many new uploads or wrong tokens came from this address"))
    }

    fn uploads(&self) -> &Uploads {
        &self.endpoint.uploads
    }

    /// A header; empty if there is none.
    fn header(&self, name: &str) -> &str {
        self.request.headers().get(name).and_then(|it| it.to_str().ok()).unwrap_or_default()
    }

    fn token(&self) -> &str {
        let parts = self.header("authorization").split_once(' ');
        parts
            .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"))
            .map_or("", |(_, token)| token.trim())
    }

    fn parameter(&self, name: &str) -> Option<String> {
        query(self.request.uri(), name)
    }

    fn link(&self, page: &str) -> String {
        format!("{}/{page}", self.site)
    }
}

fn parse_id(text: &str) -> Result<nsn_relay::ContentId, Error> {
    text.parse()
        .map_err(|_| Error::Invalid("the id is invalid: use all 64 hexadecimal digits".into()))
}

/// Reads what tus has in its metadata, and `PUT` in its query. `value` is empty for a missing name.
fn parse_options(value: impl Fn(&str) -> String) -> Result<NewUpload, Error> {
    Ok(NewUpload {
        title: value("title"),
        description: value("description"),
        link: value("link"),
        removes_location: removes_location(&value("location"))?,
        detects_type: value("detect") == "yes",
        allows_registration: value("register") == "yes",
        ..NewUpload::default()
    })
}

/// Parses the parameter `location`. A misspelt value must not publish one.
fn removes_location(value: &str) -> Result<bool, Error> {
    match value {
        "" | "keep" => Ok(false),
        "remove" => Ok(true),
        _ => Err(Error::Invalid("location is keep or remove".into())),
    }
}

fn no_content() -> Response<ResponseBody> {
    let mut response = Response::new(empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

fn private_json(value: &serde_json::Value) -> Response<ResponseBody> {
    document("application/json", "no-store", value.to_string())
}

fn refusal(error: Error) -> Response<ResponseBody> {
    let status = match error {
        Error::Unauthorized => StatusCode::UNAUTHORIZED,
        Error::NotRegistered => StatusCode::PAYMENT_REQUIRED,
        Error::Forbidden | Error::TooManyChanges | Error::Leaving => StatusCode::FORBIDDEN,
        Error::Denied => StatusCode::UNAVAILABLE_FOR_LEGAL_REASONS,
        Error::WrongShard(_) => {
            StatusCode::from_u16(CHECKSUM_MISMATCH).unwrap_or(StatusCode::BAD_REQUEST)
        }
        Error::NotFound(_) => StatusCode::NOT_FOUND,
        Error::Invalid(_) => StatusCode::BAD_REQUEST,
        Error::TooLarge(_) | Error::InvitationFull(_) => StatusCode::PAYLOAD_TOO_LARGE,
        Error::Offset(_) | Error::Superseded => StatusCode::CONFLICT,
        // tus-js-client tries again after 503, but not after 408 or 429.
        Error::Busy(_) | Error::Interrupted => StatusCode::SERVICE_UNAVAILABLE,
        Error::DiskFull => StatusCode::INSUFFICIENT_STORAGE,
        Error::Disk => StatusCode::INTERNAL_SERVER_ERROR,
    };

    let mut response = text(status, &error.to_string());
    response.headers_mut().extend(match error {
        Error::Unauthorized => Some((WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"))),
        Error::Busy(_) => Some((RETRY_AFTER, RETRY_SECONDS.into())),
        _ => None,
    });
    response
}
