//! `upload_v1_*`: invitations to upload films to this super-node, and the requests of the upload worker.

use std::sync::Arc;

use jsonrpsee::{Extensions, core::RpcResult, proc_macros::rpc, types::ErrorObjectOwned};
use nsn_overlay::extension::{Document, ServiceSlot, documented};
use nsn_primitives::api::{RemovedContent, UploadToken};
use nsn_relay::ContentId;
use nsn_upload::{Error, Invitation, Link, Report, Tasks, Uploads, Worker};
use sc_rpc_api::check_if_safe;

use super::{bad_argument, failed, service_down, sites::SiteFinder};

/// Number of invitations in an answer, which then has at most 7 MB.
const PAGE: usize = 10;

documented! {
    /// The `upload_v1_*` methods.
    #[rpc(server)]
    pub trait UploadApi {
        /// Creates an invitation for films of `room` bytes in all, whose token works for `days`. `name` has 1
        /// to 32 characters of a-z, 0-9 and -. An invitation of this name keeps its films, and its earlier
        /// token stops working. Unsafe.
        #[method(name = "upload_v1_invite", with_extensions)]
        async fn invite(&self, name: String, room: u64, days: u32) -> RpcResult<UploadToken>;

        /// The next ten invitations whose names follow `after`, with their films. An empty answer is the end.
        /// Unsafe.
        #[method(name = "upload_v1_list", with_extensions)]
        async fn list(&self, after: Option<String>) -> RpcResult<Vec<Invitation>>;

        /// Ends an invitation and its running uploads, and with `remove` deletes its films too. Returns it
        /// with the films that it had. Unsafe.
        #[method(name = "upload_v1_revoke", with_extensions)]
        async fn revoke(&self, name: String, remove: Option<bool>) -> RpcResult<Invitation>;

        /// What the upload worker has to do. For a week after this call, the upload page offers to have films
        /// registered with the worker's account. Unsafe.
        #[method(name = "upload_v1_tasks", with_extensions)]
        async fn tasks(&self, worker: Worker) -> RpcResult<Tasks>;

        /// The poster or subtitles of a link, in hexadecimal, for the upload worker; null if it has none of
        /// this name. Unsafe.
        #[method(name = "upload_v1_attachment", with_extensions)]
        async fn attachment(&self, link: String, name: String) -> RpcResult<Option<String>>;

        /// Saves what the upload worker has done for a revision of a link, and returns the link. Saves nothing
        /// and returns null if the link is gone, or has another revision. Unsafe.
        #[method(name = "upload_v1_report", with_extensions)]
        async fn report(&self, link: String, revision: u64, report: Report) -> RpcResult<Option<Link>>;

        /// Confirms that the upload worker has retired these films, at most 100. Unsafe.
        #[method(name = "upload_v1_retired", with_extensions)]
        async fn retired(&self, content_ids: Vec<String>) -> RpcResult<()>;

        /// What the upload worker has last said about itself; null if none has run for a week. Unsafe.
        #[method(name = "upload_v1_worker", with_extensions)]
        async fn worker(&self) -> RpcResult<Option<Worker>>;

        /// Gives the upload worker the films again that it could not convert or register, and returns their
        /// number. With `name` these are the films of one invitation, whose count of changes begins anew.
        /// Unsafe.
        #[method(name = "upload_v1_retry", with_extensions)]
        async fn retry(&self, name: Option<String>) -> RpcResult<u64>;
    }
}

/// Implements the methods.
pub(crate) struct UploadRpc {
    pub(crate) calls: UploadCalls,
    pub(crate) sites: SiteFinder,
}

/// Calls the uploads from JSON-RPC. Cheap to clone.
#[derive(Clone)]
pub(crate) struct UploadCalls {
    /// `None` if this node has never taken any.
    pub(crate) uploads: Option<Arc<Uploads>>,
    pub(crate) relay: ServiceSlot<nsn_relay::Relay>,
    pub(crate) threads: tokio::runtime::Handle,
}

#[jsonrpsee::core::async_trait]
impl UploadApiServer for UploadRpc {
    async fn invite(
        &self,
        ext: &Extensions,
        name: String,
        room: u64,
        days: u32,
    ) -> RpcResult<UploadToken> {
        check_if_safe(ext)?;
        self.calls.uploads.as_ref().filter(|it| it.config().is_enabled()).ok_or_else(turned_off)?;
        super::origin(&self.calls.relay)?;
        let site = self
            .sites
            .upload_site()
            .await
            .ok_or_else(|| failed("the HTTP front is not running yet: try again soon"))?;

        let token =
            run(&self.calls, |uploads| async move { uploads.invite(&name, room, days).await })
                .await?;
        Ok(UploadToken { link: format!("{site}/upload#{token}"), token })
    }

    async fn list(&self, ext: &Extensions, after: Option<String>) -> RpcResult<Vec<Invitation>> {
        check_if_safe(ext)?;
        run(&self.calls, |uploads| async move {
            uploads.invitations(&after.unwrap_or_default(), PAGE).await
        })
        .await
    }

    async fn revoke(
        &self,
        ext: &Extensions,
        name: String,
        remove: Option<bool>,
    ) -> RpcResult<Invitation> {
        check_if_safe(ext)?;
        run(
            &self.calls,
            |uploads| async move { uploads.revoke(&name, remove.unwrap_or(false)).await },
        )
        .await
    }

    async fn tasks(&self, ext: &Extensions, worker: Worker) -> RpcResult<Tasks> {
        check_if_safe(ext)?;
        run(&self.calls, |uploads| async move { uploads.tasks(worker).await }).await
    }

    async fn attachment(
        &self,
        ext: &Extensions,
        link: String,
        name: String,
    ) -> RpcResult<Option<String>> {
        check_if_safe(ext)?;
        run(&self.calls, |uploads| async move {
            Ok(uploads.attachment(&link, &name).await?.map(hex::encode))
        })
        .await
    }

    async fn report(
        &self,
        ext: &Extensions,
        link: String,
        revision: u64,
        report: Report,
    ) -> RpcResult<Option<Link>> {
        check_if_safe(ext)?;
        run(&self.calls, |uploads| async move { uploads.report(&link, revision, report).await })
            .await
    }

    async fn retired(&self, ext: &Extensions, content_ids: Vec<String>) -> RpcResult<()> {
        check_if_safe(ext)?;
        let ids: Result<Vec<ContentId>, _> = content_ids.iter().map(|id| id.parse()).collect();
        let ids = ids.map_err(bad_argument)?;
        run(&self.calls, |uploads| async move { uploads.confirm_retirements(&ids).await }).await
    }

    async fn worker(&self, ext: &Extensions) -> RpcResult<Option<Worker>> {
        check_if_safe(ext)?;
        run(&self.calls, |uploads| async move { uploads.worker_settings().await }).await
    }

    async fn retry(&self, ext: &Extensions, name: Option<String>) -> RpcResult<u64> {
        check_if_safe(ext)?;
        run(&self.calls, |uploads| async move { uploads.retry(name.as_deref()).await }).await
    }
}

/// Removes the uploads of a film with their links, since the operator has removed it. Describes their original.
pub(super) async fn remove(
    calls: &UploadCalls,
    id: ContentId,
) -> RpcResult<Option<RemovedContent>> {
    if calls.uploads.is_none() {
        return Ok(None);
    }

    let origin = super::origin(&calls.relay)?;
    run(calls, |uploads| async move {
        let Some(original_id) = uploads.original_of(id).await? else { return Ok(None) };
        origin.discover(original_id.into()).await?;
        let stored = origin.content_info(original_id);
        uploads.remove_everywhere(id).await?;

        // Another invitation may have the same file.
        let is_freed = origin.is_origin_indexed() && origin.content_info(original_id).is_none();
        let freed = stored.as_ref().filter(|_| is_freed);
        Ok(Some(RemovedContent {
            content_id: id.to_string(),
            shards: freed.map_or(0, |it| it.shards),
            bytes: freed.map_or(0, |it| it.total_len),
            name: stored.map_or_else(|| id.to_string(), |it| it.name),
        }))
    })
    .await
}

/// Takes a film from the invitations, since the operator has published it too.
pub(super) async fn release(calls: &UploadCalls, id: ContentId) -> RpcResult<()> {
    if calls.uploads.is_none() {
        return Ok(());
    }
    run(calls, |uploads| async move { uploads.release(id).await }).await
}

/// Runs an operation to its end on the services' threads.
async fn run<T: Send + 'static, F: Future<Output = Result<T, Error>> + Send + 'static>(
    calls: &UploadCalls,
    operation: impl FnOnce(Arc<Uploads>) -> F,
) -> RpcResult<T> {
    let uploads = calls.uploads.clone().ok_or_else(turned_off)?;

    calls.threads.spawn(operation(uploads)).await.map_err(failed)?.map_err(|error| match error {
        Error::Invalid(_) | Error::NotFound(_) => bad_argument(error),
        _ => failed(error),
    })
}

fn turned_off() -> ErrorObjectOwned {
    service_down(
        "upload service",
        "as a super-node with the setting http.upload.room, which enables uploads (see docs/uploads.md)",
        None,
    )
}
