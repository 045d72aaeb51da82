//! The order in which the services stop.

use futures::future::BoxFuture;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// A group of services that stop together. Each stage stops before the one above it, which it uses.
#[derive(Clone, Copy, Debug)]
pub enum Stage {
    /// The services that follow the chain.
    Chain,
    /// The overlay.
    Overlay,
    /// The services that use the overlay.
    Applications,
}

#[derive(Default)]
struct Group {
    stop: CancellationToken,
    services: Vec<BoxFuture<'static, ()>>,
}

/// The services before their start.
#[derive(Default)]
pub(crate) struct Stages {
    /// Blocking reads that precede all services, so that the overlay knows the reputation of its first peers.
    pub(crate) first_reads: Vec<Box<dyn FnOnce() + Send>>,
    groups: [Group; 3],
}

impl Stages {
    /// Adds a service, which must end after its token is cancelled.
    pub(crate) fn add(
        &mut self,
        stage: Stage,
        service: impl FnOnce(CancellationToken) -> BoxFuture<'static, ()>,
    ) {
        let [chain, overlay, applications] = &mut self.groups;
        let group = match stage {
            Stage::Chain => chain,
            Stage::Overlay => overlay,
            Stage::Applications => applications,
        };
        group.services.push(service(group.stop.clone()));
    }

    /// Runs the services until `shutdown`, and stops them. All spawned tasks are joined here, or aborted when this
    /// future is dropped at the drain limit.
    pub(crate) async fn run(self, shutdown: CancellationToken) {
        let Self { first_reads, groups } = self;
        tokio::select! {
            // A panic is logged by the panic hook, and the supervised drivers try again.
            _ = tokio::task::spawn_blocking(|| first_reads.into_iter().for_each(|read| read())) => {}
            () = shutdown.cancelled() => return,
        }

        let running = groups.map(|group| (group.stop, JoinSet::from_iter(group.services)));
        shutdown.cancelled().await;
        tracing::info!(target: "nsn::services", "stopping the off-chain services: draining viewers, then leaving the overlay");
        for (stop, mut tasks) in running.into_iter().rev() {
            stop.cancel();
            // The panic hook has logged any panic.
            while tasks.join_next().await.is_some() {}
        }
        tracing::info!(target: "nsn::services", "off-chain services stopped");
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    #[tokio::test]
    async fn applications_stop_first_and_the_chain_last() {
        let shutdown = CancellationToken::new();
        let (ended, order) = channel();
        let mut stages = Stages::default();
        for stage in [Stage::Overlay, Stage::Chain, Stage::Applications] {
            let ended = ended.clone();
            let shutdown = shutdown.clone();
            stages.add(stage, |stop| {
                Box::pin(async move {
                    shutdown.cancel();
                    stop.cancelled().await;
                    ended.send(format!("{stage:?}")).unwrap();
                })
            });
        }

        stages.run(shutdown).await;
        assert_eq!(order.try_iter().collect::<Vec<_>>(), ["Applications", "Overlay", "Chain"]);
    }
}
