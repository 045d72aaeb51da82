//! A publication on the node: waits for its turn, shows its progress and can be cancelled.

use std::{convert::Infallible, time::Duration};

use jsonrpsee::{core::ClientError, rpc_params};
use nsn_relay::{Progress, Stage};

use super::stage;
use crate::{
    Error,
    api::PublishResult,
    progress::{Bar, REFRESH},
    rpc::{Rpc, answers::Shards},
};

/// Interval of attempts while the node's publication limit is reached.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Timeout of a cancellation, so that an interrupted command ends soon.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(5);

/// `data` of the node's error if its limit of publications is reached.
const BUSY: &str = "busy";

/// Publishes the file `name` of the inbox, and waits while the node's publication limit is reached.
pub(super) async fn publish(
    rpc: &Rpc,
    name: &str,
    media_type: Option<&str>,
) -> Result<PublishResult, Error> {
    loop {
        match rpc.request("content_v1_publish", rpc_params![name, media_type]).await {
            Err(error) if is_busy(&error) => tokio::time::sleep(RETRY_INTERVAL).await,
            result => return result.map_err(|error| rpc.explain(error)),
        }
    }
}

fn is_busy(error: &ClientError) -> bool {
    let ClientError::Call(refusal) = error else { return false };
    let data = refusal.data().and_then(|data| serde_json::from_str::<String>(data.get()).ok());
    data.as_deref() == Some(BUSY)
}

/// Shows the progress of the publication of `name`.
pub(super) async fn show_progress(rpc: &Rpc, name: &str, bar: &mut Bar) -> Infallible {
    loop {
        tokio::time::sleep(REFRESH).await;
        // A failed request is ignored: the publication returns the error.
        match rpc.request("content_v1_publishProgress", rpc_params![name]).await {
            Ok(Some(Progress { stage: Stage::Starting, .. }) | None) => {
                bar.wait(reason_to_wait(rpc).await);
            }
            Ok(Some(progress)) => bar.set(stage(progress.stage), progress.done, progress.total),
            Err(_) => {}
        }
    }
}

/// Why a publication has not begun.
async fn reason_to_wait(rpc: &Rpc) -> &'static str {
    match rpc.request("relay_v1_status", rpc_params![]).await {
        Ok(Shards { indexing: true, .. }) => "waiting for the node, which is loading its index",
        _ => "waiting for other publications",
    }
}

/// What has become of a publication whose client was interrupted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cancelled {
    /// The node has stopped it.
    Stopped,
    /// The node was not publishing the file: it had not begun, or it was done.
    NotRunning,
    /// The node is not running any more.
    Unreachable,
    /// The node did not answer in time, or its version cannot cancel.
    Unconfirmed,
}

/// Cancels the publication of the file `name`.
pub(super) async fn cancel(rpc: &Rpc, name: &str) -> Cancelled {
    let cancel = rpc.call("content_v1_cancelPublish", rpc_params![name]);
    match tokio::time::timeout(CANCEL_TIMEOUT, cancel).await {
        Ok(Ok(true)) => Cancelled::Stopped,
        Ok(Ok(false)) => Cancelled::NotRunning,
        Ok(Err(Error::Unreachable { .. })) => Cancelled::Unreachable,
        _ => Cancelled::Unconfirmed,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use jsonrpsee::{RpcModule, types::ErrorObject};

    use super::*;
    use crate::fake_node::FakeNode;

    #[tokio::test]
    async fn busy_node_is_asked_again() {
        let mut module = RpcModule::new(());
        let calls = AtomicU32::new(0);
        module
            .register_method("content_v1_publish", move |_, (), _| {
                if calls.fetch_add(1, Ordering::Relaxed) == 0 {
                    return Err(ErrorObject::owned(1, "too many publications", Some(BUSY)));
                }
                Err::<(), _>(ErrorObject::owned(1, "the file is empty", None::<()>))
            })
            .unwrap();
        let node = FakeNode::start(module).await;
        let error = publish(&node.rpc(), "film.mp4", None).await.unwrap_err().to_string();
        assert!(error.contains("is empty"), "{error}");
    }

    #[tokio::test]
    async fn cancellation_states_whether_the_node_goes_on() {
        let answering =
            |answer: bool| FakeNode::answering([("content_v1_cancelPublish", answer.into())]);
        for (node, expected) in [
            (answering(true).await, Cancelled::Stopped),
            (answering(false).await, Cancelled::NotRunning),
            (FakeNode::answering([]).await, Cancelled::Unconfirmed),
            (FakeNode::refusing(429).await, Cancelled::Unconfirmed),
            (FakeNode::stopped(), Cancelled::Unreachable),
        ] {
            assert_eq!(cancel(&node.rpc(), "film.mp4").await, expected);
        }
    }
}
