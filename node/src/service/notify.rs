//! Notifications to the service manager, as systemd's `sd_notify(3)`: that the node is ready, that it is
//! alive, and that it stops. Nothing is sent if the node was started otherwise.

use std::{sync::Arc, time::Duration};

use nsn_runtime::opaque::Block;
use sc_network_sync::SyncingService;
use sd_notify::NotifyState;
use tokio::{
    runtime::Handle,
    time::{MissedTickBehavior, interval, timeout},
};

/// Maximum time of the shutdown after the off-chain services have drained. The SDK waits 60 s for the
/// chain's tasks.
const CHAIN_STOP_LIMIT: Duration = Duration::from_secs(70);

/// Notifications within the watchdog's time.
const PINGS: u32 = 4;

/// Reports that the node is ready, and then that it is alive while `chain`, and the threads of `services`
/// if given, answer.
///
/// Peers and finality have no influence, since a restart would not bring them back.
pub(super) async fn run(chain: Arc<SyncingService<Block>>, services: Option<Handle>) {
    send(&[NotifyState::Ready]);
    let limit = match sd_notify::watchdog_enabled() {
        Some(limit) if !limit.is_zero() => limit,
        _ => return,
    };
    let mut pings = interval(limit / PINGS);
    pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        pings.tick().await;
        // Without an answer, this waits for ever. An error means that the node is stopping.
        _ = expect("the chain's synchronisation", limit, chain.status()).await;
        if let Some(services) = &services {
            _ = expect("the off-chain services", limit, services.spawn(async {})).await;
        }
        send(&[NotifyState::Watchdog]);
    }
}

/// Waits for an answer. Logs an error if there is none after half of the watchdog's time.
async fn expect<T>(name: &str, limit: Duration, answer: impl Future<Output = T>) -> T {
    let mut answer = std::pin::pin!(answer);
    if let Ok(answer) = timeout(limit / 2, &mut answer).await {
        return answer;
    }
    tracing::error!(
        target: "nsn::services",
        "no answer from {name} for {:?}; the service manager will restart this node soon",
        limit / 2
    );
    answer.await
}

/// Reports the end of the node when dropped, and how long that may take, so that the service manager
/// does not kill the node while viewers are served.
pub(super) struct StopNotice {
    /// Maximum time that the off-chain services may take.
    pub(super) drain_limit: Duration,
}

impl Drop for StopNotice {
    fn drop(&mut self) {
        let limit = self.drain_limit.saturating_add(CHAIN_STOP_LIMIT).as_micros();
        let limit = u32::try_from(limit).unwrap_or(u32::MAX);
        send(&[NotifyState::Stopping, NotifyState::ExtendTimeoutUsec(limit)]);
    }
}

fn send(state: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(state) {
        tracing::warn!(target: "nsn::services", %error, "cannot notify the service manager");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn late_answer_is_still_returned() {
        let answer = async {
            tokio::time::sleep(Duration::from_millis(20)).await;
            7
        };
        assert_eq!(expect("a test", Duration::from_millis(2), answer).await, 7);
    }
}
