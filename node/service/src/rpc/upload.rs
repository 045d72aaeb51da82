//! `upload_v1_*`: invitations to upload films to this super-node.

use std::sync::Arc;

use jsonrpsee::{Extensions, core::RpcResult, proc_macros::rpc, types::ErrorObjectOwned};
use nsn_primitives::api::UploadToken;
use nsn_relay::ContentId;
use nsn_upload::{Error, Invitation, Uploads};
use sc_rpc_api::check_if_safe;

use super::{bad_argument, failed, openrpc::documented, service_down};
use crate::handles::Handles;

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
    }
}

/// Implements the methods.
pub(super) struct UploadRpc(pub(super) Handles);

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
        self.0.uploads.as_ref().filter(|it| it.config().is_enabled()).ok_or_else(turned_off)?;
        super::origin(&self.0)?;
        let site = self
            .0
            .upload_site()
            .await
            .ok_or_else(|| failed("the HTTP front is not running yet: try again soon"))?;

        let token =
            run(&self.0, |uploads| async move { uploads.invite(&name, room, days).await }).await?;
        Ok(UploadToken { link: format!("{site}/upload#{token}"), token })
    }

    async fn list(&self, ext: &Extensions, after: Option<String>) -> RpcResult<Vec<Invitation>> {
        check_if_safe(ext)?;
        run(&self.0, |uploads| async move {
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
        run(&self.0, |uploads| async move { uploads.revoke(&name, remove.unwrap_or(false)).await })
            .await
    }
}

/// Takes a film from the invitations, since the operator has published or removed it.
pub(super) async fn release(services: &Handles, id: ContentId) -> RpcResult<()> {
    if services.uploads.is_none() {
        return Ok(());
    }
    run(services, |uploads| async move { uploads.release(id).await }).await
}

/// Runs an operation to its end on the services' threads.
async fn run<T: Send + 'static, F: Future<Output = Result<T, Error>> + Send + 'static>(
    services: &Handles,
    operation: impl FnOnce(Arc<Uploads>) -> F,
) -> RpcResult<T> {
    let uploads = services.uploads.clone().ok_or_else(turned_off)?;

    services.threads.spawn(operation(uploads)).await.map_err(failed)?.map_err(|error| match error {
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
