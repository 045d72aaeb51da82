//! The worker's requests to its node.

use std::path::Path;

use jsonrpsee::rpc_params;
use nsn_relay::{
    ContentId, Manifest, Progress,
    client::{Config, PartFile, Viewer},
};
use nsn_upload::{Link, Report, Tasks, Worker};
use tokio::sync::watch;

use super::Work;
use crate::{
    Error,
    content::addresses_of,
    print_remark,
    rpc::{Rpc, answers::Shards},
    text::escape,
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

        let worker = Worker {
            account,
            converts: args.convert,
            takes_all: args.all_uploads,
            weeks: Some(args.weeks),
        };
        let node = Self { rpc, worker };
        for other in node.tasks().await?.other_accounts {
            print_remark(escape(&format!(
                "warning: earlier uploads belong to the account {other}, and only a worker with its key can change, retire or renew them"
            )));
        }
        Ok(node)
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
        let digits: Option<String> =
            self.rpc.call("upload_v1_attachment", rpc_params![&link.name, name]).await?;
        let bytes = digits.and_then(|digits| hex::decode(digits).ok());
        bytes.ok_or_else(|| Error::Argument(format!("the node no longer has {name}")))
    }

    pub(super) async fn manifest(&self, id: ContentId) -> Result<Manifest, Error> {
        let viewer = self.viewer().await?;
        let fetched = Box::pin(viewer.manifest(id)).await;
        viewer.close().await;
        Ok(fetched?.0)
    }

    /// Saves a content as a file.
    pub(super) async fn download(&self, id: ContentId, path: &Path) -> Result<(), Error> {
        let file = PartFile::open(path, id)?;
        let viewer = self.viewer().await?;
        let downloaded =
            Box::pin(viewer.download(&file, &watch::Sender::new(Progress::START))).await;
        viewer.close().await;
        Ok(downloaded.map(drop)?)
    }

    async fn viewer(&self) -> Result<Viewer, Error> {
        let address = addresses_of(&self.rpc).await?.first().copied();
        let address = address.ok_or_else(|| Error::Argument("the node serves no shards".into()))?;
        Ok(Viewer::connect(address, None, Config::default()).await?)
    }
}

/// The revision of a link among the tasks.
pub(super) fn revision(link: &Link) -> u64 {
    link.publication.as_ref().map_or(0, |publication| publication.revision)
}
