//! Finds the links of uploads at partners. A partner answers only from its own uploads, so a lookup takes one hop.

mod cache;

use self::cache::{Answer, LinkCache};
use super::{
    client::{Contact, PartnerClient},
    probe::Query,
};
use futures::{StreamExt, stream::FuturesUnordered};
use http::StatusCode;
use nsn_base::sync::lock;
use nsn_relay::{ContentId, RemovalKey};
use nsn_site::{Link, LinkName};
use serde::{Deserialize, Serialize};
use std::{
    collections::HashMap,
    net::IpAddr,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::{sync::watch, time::timeout};

/// Maximum time for a partner's answer.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum length of an answer in bytes.
const MAX_ANSWER_LEN: usize = 8 * 1024;

/// The answer of `/v1/link/OWNER/NAME`.
#[derive(Serialize, Deserialize)]
pub(crate) struct LinkDocument {
    link: String,
    content_id: ContentId,
    title: String,
    description: String,
    replaced_ms: Option<u64>,
    /// Whether the node has a picture at `/poster/ID`. Only answers to partners have it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_picture: bool,
}

impl LinkDocument {
    pub(crate) fn new(link: Link, has_picture: bool) -> Self {
        let Link { name, content_id, title, description, replaced_ms } = link;
        Self { link: name.to_string(), content_id, title, description, replaced_ms, has_picture }
    }
}

/// Why it is unknown whether a partner has a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PartnerLinkError {
    /// A partner gave no valid answer, and the others do not have the link.
    #[error("cannot look up the link: a partner of this node does not answer; try again later")]
    Unreachable,
    /// The rate limit of lookups is reached.
    #[error("cannot look up the link: this node is busy; try again soon")]
    Busy,
}

/// The links of uploads at partners. Clones share them.
#[derive(Clone, Default)]
pub struct PartnerLinks(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// `None` until a front with partners has started.
    client: Option<Arc<PartnerClient>>,
    cache: LinkCache,
    /// The running lookups, whose channels close at their end. Rate limit and timeout bound their number.
    lookups: HashMap<LinkName, watch::Receiver<()>>,
}

impl PartnerLinks {
    pub(crate) fn set_client(&self, client: Arc<PartnerClient>) {
        lock(&self.0).client = Some(client);
    }

    /// The link of an upload at a partner; `None` if no partner has it. A lookup counts for the address `viewer`, and
    /// for one common client without it.
    ///
    /// # Errors
    /// See [`PartnerLinkError`].
    pub async fn find(
        &self,
        viewer: Option<IpAddr>,
        name: &LinkName,
    ) -> Result<Option<Link>, PartnerLinkError> {
        let client = lock(&self.0).client.clone();
        let Some(client) = client.filter(|_| name.may_be_upload()) else { return Ok(None) };

        if let Some(mut lookup) = self.join_lookup(client, viewer, name) {
            let _ = lookup.changed().await;
        }
        lock(&self.0).cache.get(name, Instant::now())
    }

    /// PeerId of the partner that has a picture for the content of one of its links.
    pub(crate) fn picture_source(&self, id: ContentId) -> Option<String> {
        lock(&self.0).cache.picture_source(id)
    }

    pub(super) fn drop_removed(&self, peer_id: &str, keys: &[RemovalKey]) {
        lock(&self.0).cache.drop_removed(peer_id, &keys.iter().collect());
    }

    /// The running lookup of a link, or a new one; `None` if the cache has to answer.
    fn join_lookup(
        &self,
        client: Arc<PartnerClient>,
        viewer: Option<IpAddr>,
        name: &LinkName,
    ) -> Option<watch::Receiver<()>> {
        let mut state = lock(&self.0);
        state.lookups.retain(|_, lookup| lookup.has_changed().is_ok());
        if let Some(lookup) = state.lookups.get(name) {
            return Some(lookup.clone());
        }
        if !state.cache.admit_lookup(viewer, name, Instant::now()) {
            return None;
        }

        let running = watch::Sender::new(());
        let lookup = running.subscribe();
        state.lookups.insert(name.clone(), lookup.clone());

        // A task of its own, so that the lookup does not end with the request that began it.
        let source = state.cache.source(name);
        let links = self.clone();
        let name = name.clone();
        tokio::spawn(async move {
            let answer = look_up(&client, &name, source).await;
            lock(&links.0).cache.record(name, answer, Instant::now());
            drop(running);
        });
        Some(lookup)
    }
}

/// Asks the partner that had the link last, or else all at once until one has it.
async fn look_up(client: &PartnerClient, name: &LinkName, source: Option<String>) -> Answer {
    let mut contacts = client.contacts();
    let is_source = |contact: &Contact| Some(&contact.peer_id) == source.as_ref();
    if contacts.iter().any(is_source) {
        contacts.retain(is_source);
    }

    let mut answers: FuturesUnordered<_> =
        contacts.iter().map(|it| ask(client, it, name)).collect();
    let mut combined = Answer::Absent;
    while let Some(answer) = answers.next().await {
        match answer {
            Answer::Found { .. } => return answer,
            Answer::Unknown => combined = answer,
            Answer::Absent => {}
        }
    }
    combined
}

async fn ask(client: &PartnerClient, contact: &Contact, name: &LinkName) -> Answer {
    let path = &format!("v1/link/{name}?own=1");
    let query = Query { path, etag: None, max_len: MAX_ANSWER_LEN };
    let Ok(Some(response)) = timeout(TIMEOUT, client.get(contact, query)).await else {
        return Answer::Unknown;
    };

    match response.status() {
        StatusCode::OK => parse(response.body(), name, &contact.peer_id).unwrap_or(Answer::Unknown),
        StatusCode::NOT_FOUND | StatusCode::UNAVAILABLE_FOR_LEGAL_REASONS => Answer::Absent,
        _ => Answer::Unknown,
    }
}

/// Reads a partner's answer; `None` if it is malformed or about another link.
fn parse(body: &[u8], name: &LinkName, source: &str) -> Option<Answer> {
    let LinkDocument { link, content_id, title, description, replaced_ms, has_picture } =
        serde_json::from_slice(body).ok()?;
    let is_valid = LinkName::parse(&link)?.name == name.name && !title.contains(char::is_control);

    let link = Link { name: name.clone(), content_id, title, description, replaced_ms };
    is_valid.then(|| Answer::Found { link, source: source.to_owned(), has_picture })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answer_needs_the_name_an_id_and_a_title_of_one_line() {
        let is_valid = |link: &str, id: &str, title: &str| {
            let json = serde_json::json!({ "link": link, "content_id": id, "title": title, "description": "" });
            parse(json.to_string().as_bytes(), &LinkName::parse("-/a").unwrap(), "").is_some()
        };
        let id = &"0".repeat(64);

        assert!(is_valid("-/a", id, "Lake"));
        assert!(!is_valid("-/b", id, "Lake"));
        assert!(!is_valid("-/a", "../health", "Lake"));
        assert!(!is_valid("-/a", id, "Lake\nfilm.mp4"));
    }
}
