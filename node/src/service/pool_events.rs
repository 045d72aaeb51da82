//! Passes new and finalised blocks to the transaction pool, in place of the SDK's `notification_future`.
//!
//! The SDK's pool builds no view for the first block after a sync, and the next finalised block drops its only older
//! view. A transaction that is submitted at that moment makes the pool panic, which ends the node. The pool does build
//! the view if it gets that block a second time.

use std::sync::Arc;

use futures::{StreamExt as _, future::ready, stream};
use sc_client_api::BlockchainEvents as _;
use sc_transaction_pool_api::{ChainEvent, MaintainedTransactionPool as _};

use crate::client::{Client, Pool};

/// Subscribes to the client's blocks, and returns the task. Without `includes_forks`, only best blocks count.
pub(super) fn forward(
    client: &Client,
    pool: Arc<Pool>,
    includes_forks: bool,
) -> impl Future<Output = ()> + use<> {
    let mut previous = 0;
    let imported = client
        .import_notification_stream()
        .filter(move |block| ready(includes_forks || block.is_new_best))
        .map(move |block| {
            let follows_gap = block.header.number.saturating_sub(previous) > 1;
            previous = block.header.number;
            match follows_gap {
                true => vec![ChainEvent::from(block.clone()), block.into()],
                false => vec![block.into()],
            }
        });
    let finalised = client.finality_notification_stream().map(|block| vec![block.into()]);

    // Flattened after the merge, so that no finalised block comes between a block and its repetition.
    let mut events = stream::select(imported, finalised).flat_map(stream::iter);
    async move {
        while let Some(event) = events.next().await {
            pool.maintain(event).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::{FutureExt as _, future::BoxFuture, poll};
    use sc_transaction_pool_api::TransactionPool as _;
    use tokio::time::timeout;

    use super::*;
    use crate::test_client::{TestClient, test_client};

    /// More blocks than the pool catches up with.
    const SYNCED_BLOCKS: u64 = 22;

    /// Whether the pool gets a view of the first block after a sync within `wait`.
    async fn has_view_after_sync(
        start: impl FnOnce(&TestClient) -> BoxFuture<'static, ()>,
        wait: Duration,
    ) -> bool {
        let chain = test_client();
        let mut best = chain.genesis();
        for slot in 1..=SYNCED_BLOCKS {
            best = chain.author(best, slot, vec![], true).await;
        }

        // The SDK's task subscribes when it is first polled.
        let mut task = start(&chain);
        assert!(poll!(&mut task).is_pending());
        let best = chain.author(best, SYNCED_BLOCKS + 1, vec![], true).await;

        tokio::select! {
            () = task => panic!("the task has ended"),
            view = timeout(wait, chain.pool.ready_at(best)) => view.is_ok(),
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn pool_has_a_view_after_a_sync() {
        let start = |chain: &TestClient| forward(&chain.client, chain.pool.clone(), true).boxed();
        assert!(has_view_after_sync(start, Duration::from_secs(60)).await);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn sdk_alone_leaves_the_pool_without_a_view() {
        let start = |chain: &TestClient| {
            sc_transaction_pool::notification_future(chain.client.clone(), chain.pool.clone(), true)
                .boxed()
        };
        let has_view = has_view_after_sync(start, Duration::from_secs(2)).await;
        assert!(!has_view, "the SDK builds the view now, so this module can go");
    }
}
