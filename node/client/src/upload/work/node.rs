//! The worker's requests to its node.

use std::{io, path::Path};

use jsonrpsee::rpc_params;
use nsn_relay::{
    ContentId, Progress,
    client::{Config, PartFile, Viewer},
};
use nsn_upload::{Link, Report, Tasks, Worker};
use tokio::sync::watch;

use super::{Work, folder::require_space};
use crate::{
    Error,
    content::addresses_of,
    rpc::{Rpc, answers::Shards},
};

/// The node that takes the uploads.
pub(super) struct Node {
    pub(super) rpc: Rpc,
    worker: Worker,
}

impl Node {
    /// Fails unless the node can work with an upload worker.
    pub(super) async fn connect(args: &Work, account: String) -> Result<Self, Error> {
        let rpc = args.node.rpc()?;
        let status: Shards = rpc.call("relay_v1_status", rpc_params![]).await?;
        if status.relay.is_none() {
            return Err(Error::Argument(
                "the node is no relay, so it could not play the finished films, which storage nodes keep: set relay = true, and restart it".into(),
            ));
        }

        let worker = Worker { account, converts: args.convert, takes_all: args.all_uploads };
        let node = Self { rpc, worker };
        node.tasks().await.map(|_| node)
    }

    pub(super) async fn tasks(&self) -> Result<Tasks, Error> {
        self.rpc.call_recent("upload_v1_tasks", rpc_params![&self.worker]).await
    }

    /// Returns the link as it is now; `None` if it is gone, or has another revision.
    pub(super) async fn report(&self, link: &Link, report: Report) -> Result<Option<Link>, Error> {
        self.rpc.call("upload_v1_report", rpc_params![&link.name, revision(link), report]).await
    }

    pub(super) async fn confirm_retirements(&self, ids: &[ContentId]) -> Result<(), Error> {
        self.rpc.call("upload_v1_retired", rpc_params![ids]).await
    }

    pub(super) async fn attachment(&self, link: &Link, name: &str) -> Result<Vec<u8>, Error> {
        let digits: String =
            self.rpc.call("upload_v1_attachment", rpc_params![&link.name, name]).await?;
        Ok(hex::decode(digits).map_err(io::Error::other)?)
    }

    /// Saves a content as a file in an existing folder, and returns its media type.
    pub(super) async fn download(&self, id: ContentId, path: &Path) -> Result<String, Error> {
        let address = addresses_of(&self.rpc).await?.first().copied();
        let address = address.ok_or_else(|| Error::Argument("the node serves no shards".into()))?;
        let viewer = Viewer::connect(address, None, Config::default()).await?;

        let downloading = async {
            let (manifest, _) = viewer.manifest(id).await?;
            require_space(&path.with_file_name(""), manifest.total_len())?;

            let progress = watch::Sender::new(Progress::START);
            Ok(viewer.download(&PartFile::open(path, id)?, &progress).await?.media_type)
        };
        let downloaded = Box::pin(downloading).await;
        viewer.close().await;
        downloaded
    }
}

/// The revision of a link among the tasks.
pub(super) fn revision(link: &Link) -> u64 {
    link.publication.as_ref().map_or(0, |publication| publication.revision)
}
