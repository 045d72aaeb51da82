//! Runs the runtime's off-chain workers after each new best block.
//!
//! Today's runtime has no worker, but an upgrade can bring one. The SDK runs them. This module keeps
//! them from delaying the chain: their threads have a low priority, and their queue has a limit.

use std::{io, sync::Arc, thread};

use futures::{StreamExt as _, future::BoxFuture};
use nsn_runtime::{Hash, opaque::Block};
use sc_client_api::{
    Backend as _, BlockImportNotification, BlockchainEvents, FinalityNotifications,
    ImportNotifications, StorageEventStream, StorageKey,
};
use sc_offchain::{OffchainWorkerOptions, OffchainWorkers};
use sc_service::{Configuration, SpawnTaskHandle};
use sc_transaction_pool_api::OffchainTransactionPoolFactory;
use sc_utils::mpsc::{TracingUnboundedSender, tracing_unbounded};
use sp_core::traits::SpawnNamed;
use tokio::sync::Semaphore;

use super::Options;
use crate::client::{ChainHandles, Client};

/// Maximum number of blocks whose workers run or wait. Each running one occupies an instance of the
/// runtime, of which the SDK keeps 8 by default.
const MAX_PENDING: usize = 6;

/// Nice value of the workers' threads above that of the chain. On a shared core, a thread of the
/// chain gets nine times their CPU time. A larger value would make it wait for database locks.
const NICE: i32 = 10;

/// Group of the tasks in the SDK's metrics.
const GROUP: &str = "offchain-worker";

/// Starts the workers if `--offchain-worker` enables them for this node.
pub(super) fn spawn(
    config: &Configuration,
    chain: &ChainHandles,
    options: &Options,
    tasks: &SpawnTaskHandle,
) {
    if !config.offchain_worker.enabled {
        return;
    }

    let worker_options = OffchainWorkerOptions {
        runtime_api_provider: chain.client.clone(),
        keystore: Some(chain.keystore.clone()),
        offchain_db: chain.backend.offchain_storage(),
        transaction_pool: Some(OffchainTransactionPoolFactory::new(chain.pool.clone())),
        network_provider: Arc::new(chain.network.clone()),
        is_validator: config.role.is_authority(),
        enable_http_requests: options.has_offchain_http,
        custom_extensions: |_: Hash| Vec::new(),
    };
    let queue = Queue {
        client: chain.client.clone(),
        places: Arc::new(Semaphore::new(MAX_PENDING)),
        tasks: tasks.clone(),
    };

    // At the chain's priority, since `run` may compile a new runtime, for which block import waits.
    tasks.spawn_blocking("offchain-workers-runner", GROUP, async move {
        match at_low_priority(|| OffchainWorkers::new(worker_options)) {
            Ok(workers) => workers.run(Arc::new(queue.clone()), queue).await,
            // sc-offchain loads the certificates even if HTTP is disabled.
            Err(error) => tracing::warn!(
                target: "nsn::services", %error,
                "off-chain workers do not run: install the system's CA certificates and restart, or pass --offchain-worker never"
            ),
        }
    });
}

/// Calls `create` on a thread with a low priority, which the threads that it starts inherit.
fn at_low_priority<T: Send>(create: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    thread::scope(|scope| {
        let creator = thread::Builder::new().spawn_scoped(scope, || {
            // Other systems would lower the priority of the whole process.
            if cfg!(target_os = "linux")
                && let Err(error) = rustix::process::nice(NICE)
            {
                tracing::debug!(target: "nsn::services", %error, "cannot lower a thread's priority");
            }
            create()
        })?;
        creator.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Limits the SDK's queue of workers, which would grow for ever behind a slow one.
///
/// As the SDK's source of blocks, it takes a place for each block. As the SDK's spawner, it gets one
/// task for each block, which ends with that block's workers, and then frees the place.
#[derive(Clone)]
struct Queue {
    client: Arc<Client>,
    places: Arc<Semaphore>,
    tasks: SpawnTaskHandle,
}

impl Queue {
    /// Passes on each new best block for which there is a place.
    async fn admit(self, admitted: TracingUnboundedSender<BlockImportNotification<Block>>) {
        let mut imports = self.client.import_notification_stream();
        let mut skipped = 0_u64;

        while let Some(block) = imports.next().await {
            if !block.is_new_best {
                continue;
            }
            let Ok(place) = self.places.try_acquire() else {
                skipped += 1;
                // Ever more rarely, since a worker may be slow for good.
                if skipped.is_power_of_two() {
                    tracing::info!(target: "nsn::services", skipped, "off-chain workers are busy and skip a block");
                }
                continue;
            };

            place.forget();
            if admitted.unbounded_send(block).is_err() {
                return;
            }
        }
    }

    async fn free_place_after(self, task: BoxFuture<'static, ()>) {
        task.await;
        self.places.add_permits(1);
    }
}

impl BlockchainEvents<Block> for Queue {
    fn import_notification_stream(&self) -> ImportNotifications<Block> {
        let warning_len = MAX_PENDING + 1;
        let (sender, receiver) = tracing_unbounded("mpsc_offchain_worker_blocks", warning_len);
        self.tasks.spawn("offchain-workers-queue", GROUP, self.clone().admit(sender));
        receiver
    }

    fn every_import_notification_stream(&self) -> ImportNotifications<Block> {
        self.client.every_import_notification_stream()
    }

    fn finality_notification_stream(&self) -> FinalityNotifications<Block> {
        self.client.finality_notification_stream()
    }

    fn storage_changes_notification_stream(
        &self,
        keys: Option<&[StorageKey]>,
        child_keys: Option<&[(StorageKey, Option<Vec<StorageKey>>)]>,
    ) -> sp_blockchain::Result<StorageEventStream<Hash>> {
        self.client.storage_changes_notification_stream(keys, child_keys)
    }
}

impl SpawnNamed for Queue {
    fn spawn(&self, name: &'static str, group: Option<&'static str>, task: BoxFuture<'static, ()>) {
        self.tasks.spawn(name, group, self.clone().free_place_after(task));
    }

    fn spawn_blocking(
        &self,
        name: &'static str,
        group: Option<&'static str>,
        task: BoxFuture<'static, ()>,
    ) {
        self.tasks.spawn_blocking(name, group, self.clone().free_place_after(task));
    }
}
