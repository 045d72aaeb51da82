//! `content_v1_*`: publishes content on this node, lists the contents registered on the chain, and
//! finds the nodes that have a content.

mod links;
mod registrations;

use jsonrpsee::{
    Extensions,
    core::RpcResult,
    proc_macros::rpc,
    types::{ErrorObject, ErrorObjectOwned},
};
use nsn_base::input::parse_hex;
use nsn_overlay::extension::{Accounts, Document, ServiceSlot, documented, overlay_down};
use nsn_p2p::identity::key_of;
use nsn_primitives::{
    AccountId,
    api::{
        AnnouncedContent, FilmLink, PublishResult, PublisherPage, RegisteredContent,
        RemovedContent, StorageNode, StoredContent, code,
    },
    catalogue::State,
    inbox, parse_account,
};
use nsn_relay::{ContentId, Progress, content::publish::PublishError};
use sc_rpc_api::check_if_safe;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use tokio::sync::{Semaphore, SemaphorePermit};

use self::registrations::{publisher_page, storage_node};
use super::{bad_argument, failed, listed_origin, page_limit, service_down, upload::UploadCalls};
use crate::{
    catalogue::Catalogue,
    directory::{Directory, announcements::Announcements},
    publish,
};

/// Maximum number of providers in one answer.
const MAX_PROVIDERS: usize = 20;

/// Maximum number of concurrent provider lookups.
const MAX_LOOKUPS: usize = 16;

/// Default and maximum number of entries of `content_v1_list` and `content_v1_registered`.
const DEFAULT_PAGE: usize = 100;
const MAX_PAGE: usize = 1_000;

/// Maximum length of a picture, in bytes.
const MAX_PICTURE_LEN: usize = 1 << 20;

/// A provider of a content, according to the directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ContentProvider {
    /// The overlay PeerId, base58.
    pub peer_id: String,
    /// Account that it is bound to, in SS58; null if it is not bound.
    #[serde(default)]
    #[schemars(with = "Option<String>")]
    pub account: Option<AccountId>,
    /// Seeder component of the account's reputation, 0 to 1000; null if the peer is not bound.
    pub seeder_score: Option<u16>,
    /// Addresses of its shard service, from its signed service record; empty if the record has
    /// none.
    pub shard_addrs: Vec<String>,
    /// The same addresses with `/p2p/PEER_ID`, as clients need them.
    #[serde(default)]
    pub addresses: Vec<String>,
}

documented! {
    /// The `content_v1_*` methods.
    #[rpc(server)]
    pub trait ContentApi {
        /// Publishes the file `name` of the inbox: splits it into shards, stores them, provides
        /// them in the directory and announces the content. Returns when all of this is done.
        /// Unsafe.
        #[method(name = "content_v1_publish", with_extensions)]
        async fn publish(
            &self,
            name: String,
            media_type: Option<String>,
        ) -> RpcResult<PublishResult>;

        /// Sets the picture that this node's pages show for a stored film without a poster: a JPEG file of up
        /// to 1 MiB, in hexadecimal digits. It is no part of the content, so other nodes do not have it. Unsafe.
        #[method(name = "content_v1_setPicture", with_extensions)]
        async fn set_picture(&self, content_id: String, jpeg: String) -> RpcResult<()>;

        /// Progress of publishing `name`; null if it is not being published. Unsafe.
        #[method(name = "content_v1_publishProgress", with_extensions)]
        async fn publish_progress(&self, name: String) -> RpcResult<Option<Progress>>;

        /// Cancels the publication of `name`, running or waiting, and removes what it has stored.
        /// Returns true when the node no longer reads the file, and false if nothing of this name
        /// was being published or the publication was just complete. Unsafe.
        #[method(name = "content_v1_cancelPublish", with_extensions)]
        async fn cancel_publish(&self, name: String) -> RpcResult<bool>;

        /// Deletes the content `content_id` from this super-node, and withdraws its provider
        /// records. Null if it is not published here. Relays may serve copies of it from their
        /// caches. Unsafe.
        #[method(name = "content_v1_remove", with_extensions)]
        async fn remove(&self, content_id: String) -> RpcResult<Option<RemovedContent>>;

        /// The inbox: the absolute path of the directory that files are published from. Unsafe.
        #[method(name = "content_v1_inbox", with_extensions)]
        async fn inbox(&self) -> RpcResult<String>;

        /// Lists the contents of this super-node by id, starting after the id `after`. `limit` is
        /// the page size: 100 by default, at most 1,000. An empty page is the end of the list.
        /// Only a caller that may use unsafe methods also gets those that the node does not serve.
        #[method(name = "content_v1_list", with_extensions)]
        async fn list(
            &self,
            after: Option<String>,
            limit: Option<u32>,
        ) -> RpcResult<Vec<StoredContent>>;

        /// The newest content announcements, received from the overlay or sent by this node, newest
        /// first, at most 256.
        #[method(name = "content_v1_announced")]
        async fn announced(&self) -> RpcResult<Vec<AnnouncedContent>>;

        /// Looks up the providers of the content `content_id` in the directory. `limit` is 20 by
        /// default and at most. The list is empty if there is no provider.
        #[method(name = "content_v1_findProviders")]
        async fn find_providers(
            &self,
            content_id: String,
            limit: Option<u32>,
        ) -> RpcResult<Vec<ContentProvider>>;

        /// Lists the contents registered on the chain, newest first, also those that have ended or
        /// were taken back lately. `before` is the number of the last one of the previous page;
        /// `limit` is the page size: 100 by default, at most 1,000. An empty page is the end of the
        /// list. While the node has no block of the last ten minutes, it returns an error
        /// instead of an empty list. With `finalized`, it reads the finalised block even if that is
        /// over 100 blocks old.
        #[method(name = "content_v1_registered")]
        async fn registered(
            &self,
            before: Option<u32>,
            limit: Option<u32>,
            finalized: Option<bool>,
        ) -> RpcResult<Vec<RegisteredContent>>;

        /// Lists the contents that `account` has registered, in the order of their ends, with the copies
        /// that this node has counted. `after` is `next` of the previous page; `limit` is the page size:
        /// 100 by default, at most 1,000.
        #[method(name = "content_v1_byPublisher")]
        async fn by_publisher(
            &self,
            account: String,
            after: Option<String>,
            limit: Option<u32>,
        ) -> RpcResult<PublisherPage>;

        /// The oldest 100 active registrations of `total_len` bytes. They may be the same file under
        /// different ids, which one takedown would block together.
        #[method(name = "content_v1_byLength")]
        async fn by_length(&self, total_len: u64) -> RpcResult<Vec<RegisteredContent>>;

        /// The registration of the content `content_id` on the chain; null if it is not registered,
        /// or an error if the node cannot know, as with `content_v1_registered`.
        /// `finalized` is the same as there.
        #[method(name = "content_v1_registration")]
        async fn registration(
            &self,
            content_id: String,
            finalized: Option<bool>,
        ) -> RpcResult<Option<RegisteredContent>>;

        /// The link `link`, given as `ADDRESS/NAME` or as the id of the registered content that it leads
        /// to; null if there is none. `-/NAME` is that of an upload to this node.
        #[method(name = "content_v1_link")]
        async fn link(&self, link: String) -> RpcResult<Option<FilmLink>>;

        /// The storage nodes of the registered content `content_id`, in the order of responsibility:
        /// as many as it has copies, and the next two. Whether they have it already is not known.
        /// The list is empty if the content is not registered, has ended or was taken back.
        /// With `ended`, those of an ended content are listed too, which may still have it.
        /// With `leaving`, the retired nodes follow that had a copy when they were last asked.
        #[method(name = "content_v1_storageNodes")]
        async fn storage_nodes(&self, content_id: String, ended: Option<bool>, leaving: Option<bool>) -> RpcResult<Vec<StorageNode>>;
    }
}

/// What the methods use.
pub(crate) struct Deps {
    pub(crate) relay: ServiceSlot<nsn_relay::Relay>,
    pub(crate) overlay: ServiceSlot<nsn_p2p::Overlay>,
    pub(crate) accounts: Accounts,
    pub(crate) announcements: Announcements,
    pub(crate) catalogue: Catalogue,
    pub(crate) directory: Directory,
    pub(crate) publisher: publish::Publisher,
    pub(crate) uploads: UploadCalls,
    /// The links of uploads at partners.
    pub(crate) partner_links: nsn_http::PartnerLinks,
    pub(crate) threads: tokio::runtime::Handle,
}

impl Deps {
    /// Whether this node serves a film, by what it knows now. Without a shard service, it knows no reason against one.
    fn verdict(&self, id: ContentId) -> nsn_relay::Verdict {
        self.relay.current().map(|relay| relay.verdict(id.into())).unwrap_or_default()
    }
}

/// Implements the methods.
pub struct Content {
    services: Arc<Deps>,
    /// Limits the lookups of RPC callers, which share the directory with those of the relay.
    lookups: Semaphore,
}

impl Content {
    pub(crate) fn new(services: Deps) -> Self {
        Self { services: Arc::new(services), lookups: Semaphore::new(MAX_LOOKUPS) }
    }

    /// Reserves a lookup of other nodes, or returns the error if too many are running or there is no
    /// overlay.
    fn start_lookup(&self) -> RpcResult<SemaphorePermit<'_>> {
        let permit = self
            .lookups
            .try_acquire()
            .map_err(|_| failed("too many provider lookups in progress: try again in a second"))?;
        let overlay = &self.services.overlay;
        match overlay.current() {
            Some(_) => Ok(permit),
            None => Err(overlay_down(overlay)),
        }
    }
}

/// Maps a publish error to an RPC error. `failure` is the last failure of the shard service.
fn publish_error(error: publish::Error, failure: Option<&'static str>) -> ErrorObjectOwned {
    use inbox::Error::{Missing, Name, NotAFile};
    match error {
        publish::Error::Inbox(Name(_) | Missing { .. } | NotAFile(_)) => bad_argument(error),
        publish::Error::NotRunning
        | publish::Error::Store { source: PublishError::NoOrigin, .. } => {
            service_down("origin", "with --super-node", failure)
        }
        // The data lets a program wait for its turn without reading the message.
        publish::Error::Store { source: PublishError::Busy, .. } => {
            ErrorObject::owned(code::FAILED, error.to_string(), Some("busy"))
        }
        _ => failed(error),
    }
}

#[jsonrpsee::core::async_trait]
impl ContentApiServer for Content {
    async fn publish(
        &self,
        ext: &Extensions,
        name: String,
        media_type: Option<String>,
    ) -> RpcResult<PublishResult> {
        check_if_safe(ext)?;
        let services = self.services.clone();
        // It goes on if the caller disconnects.
        let task = self.services.threads.spawn(async move {
            let published = services.publisher.publish(&name, media_type).await;
            let published =
                published.map_err(|error| publish_error(error, services.relay.failure()))?;
            super::upload::release(
                &services.uploads,
                published.content_id.parse().map_err(failed)?,
            )
            .await?;
            Ok(published)
        });
        task.await.map_err(|_| publish_error(publish::Error::Stopped, None))?
    }

    async fn set_picture(
        &self,
        ext: &Extensions,
        content_id: String,
        jpeg: String,
    ) -> RpcResult<()> {
        check_if_safe(ext)?;
        let id = content_id.parse::<ContentId>().map_err(bad_argument)?;
        let refusal = "the picture is no JPEG file of up to 1 MiB";
        let jpeg = parse_hex(&jpeg, MAX_PICTURE_LEN)
            .map_err(|error| bad_argument(format!("{refusal}: {error}")))?;
        if !jpeg.starts_with(&[0xff, 0xd8]) {
            return Err(bad_argument(refusal));
        }

        let origin = super::origin(&self.services.relay)?;
        origin.discover(id.into()).await.map_err(failed)?;
        let stored = origin.content_info(id);
        stored.ok_or_else(|| bad_argument("this node has not stored the content"))?;
        self.services.publisher.set_picture(id, &jpeg).await.map_err(failed)
    }

    async fn publish_progress(
        &self,
        ext: &Extensions,
        name: String,
    ) -> RpcResult<Option<Progress>> {
        check_if_safe(ext)?;
        Ok(self.services.publisher.progress(&name))
    }

    async fn cancel_publish(&self, ext: &Extensions, name: String) -> RpcResult<bool> {
        check_if_safe(ext)?;
        Ok(self.services.publisher.cancel(&name).await)
    }

    async fn remove(
        &self,
        ext: &Extensions,
        content_id: String,
    ) -> RpcResult<Option<RemovedContent>> {
        check_if_safe(ext)?;
        let id = content_id.parse::<ContentId>().map_err(bad_argument)?;
        let removed =
            super::origin(&self.services.relay)?.remove_content(id).await.map_err(failed)?;
        let uploaded = super::upload::remove(&self.services.uploads, id).await?;
        let removed = removed.map(|removed| {
            self.services.publisher.forget(id);
            RemovedContent {
                content_id: id.to_string(),
                name: removed.name,
                shards: removed.shards,
                bytes: removed.bytes,
            }
        });
        Ok(removed.or(uploaded))
    }

    async fn inbox(&self, ext: &Extensions) -> RpcResult<String> {
        check_if_safe(ext)?;
        let inbox = self.services.publisher.inbox();
        Ok(inbox.open().map_err(failed)?.display().to_string())
    }

    async fn list(
        &self,
        ext: &Extensions,
        after: Option<String>,
        limit: Option<u32>,
    ) -> RpcResult<Vec<StoredContent>> {
        let after = after.map(|id| id.parse::<ContentId>()).transpose().map_err(bad_argument)?;
        let limit = page_limit(limit, DEFAULT_PAGE, MAX_PAGE).map_err(bad_argument)?;
        let origin = listed_origin(&self.services.relay).await?;
        let is_operator = check_if_safe(ext).is_ok();

        let following = |after| origin.contents_after(after, 1).pop();
        Ok(std::iter::successors(following(after), |it| following(Some(it.content_id)))
            .filter(|it| is_operator || origin.verdict(it.content_id.into()).is_served())
            .take(limit)
            .map(|content| StoredContent {
                content_id: content.content_id.to_string(),
                media_type: content.media_type,
                total_len: content.total_len,
                shards: content.shards,
                name: content.name,
                damaged_shards: content.damaged_shards,
                published_ms: content.published_ms,
            })
            .collect())
    }

    async fn announced(&self) -> RpcResult<Vec<AnnouncedContent>> {
        let is_served = |id| self.services.verdict(id).is_served();
        let mut announced = self.services.announcements.newest();
        announced.retain(|it| it.content_id.parse().is_ok_and(is_served));
        Ok(announced)
    }

    async fn find_providers(
        &self,
        content_id: String,
        limit: Option<u32>,
    ) -> RpcResult<Vec<ContentProvider>> {
        let id = content_id.parse::<ContentId>().map_err(bad_argument)?;
        let limit = page_limit(limit, MAX_PROVIDERS, MAX_PROVIDERS).map_err(bad_argument)?;
        let _permit = self.start_lookup()?;
        let found = self.services.directory.providers_of_content(id, limit).await;
        let providers = found.map_err(failed)?;
        Ok(providers
            .into_iter()
            .map(|provider| ContentProvider {
                peer_id: provider.peer.to_string(),
                account: key_of(&provider.peer)
                    .and_then(|key| self.services.accounts.account_of(&key)),
                seeder_score: provider.seeder_score,
                shard_addrs: provider.shard_addrs.iter().map(ToString::to_string).collect(),
                addresses: provider.full_shard_addrs().iter().map(ToString::to_string).collect(),
            })
            .collect())
    }

    async fn registered(
        &self,
        before: Option<u32>,
        limit: Option<u32>,
        finalized: Option<bool>,
    ) -> RpcResult<Vec<RegisteredContent>> {
        let limit = page_limit(limit, DEFAULT_PAGE, MAX_PAGE).map_err(bad_argument)?;
        let limit = u32::try_from(limit).unwrap_or(u32::MAX);
        let catalogue = self.services.catalogue.with_finality(finalized == Some(true));
        let newest = catalogue.newest(before, limit).await.map_err(failed)?;
        Ok(newest.into_iter().map(Into::into).collect())
    }

    async fn by_publisher(
        &self,
        account: String,
        after: Option<String>,
        limit: Option<u32>,
    ) -> RpcResult<PublisherPage> {
        let account = parse_account(&account).map_err(bad_argument)?;
        let after = after.map(|text| text.parse()).transpose();
        let after = after.map_err(|_| bad_argument("`after` must be `next` of an earlier page"))?;
        let limit = page_limit(limit, DEFAULT_PAGE, MAX_PAGE).map_err(bad_argument)?;
        publisher_page(&self.services.catalogue.index, account, after, limit).await
    }

    async fn by_length(&self, total_len: u64) -> RpcResult<Vec<RegisteredContent>> {
        let index = &self.services.catalogue.index;
        if !index.catch_up().await.is_complete {
            return Err(failed("this node is still reading the catalogue: try again later"));
        }
        let rows = index
            .read(move |view| view.by_length(total_len, DEFAULT_PAGE))
            .await
            .map_err(failed)?;
        Ok(rows.into_iter().map(|row| row.content.into()).collect())
    }

    async fn registration(
        &self,
        content_id: String,
        finalized: Option<bool>,
    ) -> RpcResult<Option<RegisteredContent>> {
        let id = content_id.parse::<ContentId>().map_err(bad_argument)?;
        let catalogue = self.services.catalogue.with_finality(finalized == Some(true));
        let registration = catalogue.registration(id).await.map_err(failed)?;
        Ok(registration.map(Into::into))
    }

    async fn link(&self, link: String) -> RpcResult<Option<FilmLink>> {
        links::find(&self.services, &link).await
    }

    async fn storage_nodes(
        &self,
        content_id: String,
        ended: Option<bool>,
        leaving: Option<bool>,
    ) -> RpcResult<Vec<StorageNode>> {
        let id = content_id.parse::<ContentId>().map_err(bad_argument)?;
        let _permit = self.start_lookup()?;
        let catalogue = &self.services.catalogue;
        let content = catalogue.registration(id).await.map_err(failed)?;
        let content = content.filter(|it| {
            it.state == State::Active || it.state == State::Ended && ended == Some(true)
        });
        let Some(content) = content else { return Ok(Vec::new()) };
        let mut nodes = catalogue.nodes_of(&content).await.map_err(failed)?;
        if leaving == Some(true) {
            nodes.extend(catalogue.leaving_holders(content.number).await.map_err(failed)?);
        }
        Ok(nodes.into_iter().map(storage_node).collect())
    }
}
