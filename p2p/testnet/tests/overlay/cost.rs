//! CPU time of a refused connection, by transport. `overlay.burst` measures it more exactly.

use crate::{
    bare::Bare,
    nodes::{QUIC, TCP, start_at},
};
use futures::StreamExt;
use nix::sys::resource::{UsageWho, getrusage};
use std::time::Duration;
use tokio::runtime::Builder;

const ATTEMPTS: usize = 1000;

/// Maximum CPU time of a refusal. It takes 55 to 95 us in a dev build. A node that starts a TLS
/// handshake before refusing, as libp2p's QUIC does, takes 560 us.
const MAX_CPU: Duration = Duration::from_micros(400);

/// CPU time used by the calling thread.
fn thread_cpu() -> Duration {
    let usage = getrusage(UsageWho::RUSAGE_THREAD).unwrap();
    [usage.user_time(), usage.system_time()]
        .into_iter()
        .map(|t| Duration::from_micros((t.tv_sec() * 1_000_000 + t.tv_usec()).try_into().unwrap()))
        .sum()
}

/// CPU time of the node's thread per refusal.
fn cost(listen: &str) -> Duration {
    let serving = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let node = serving.block_on(async {
        start_at(1, &[listen], vec![], |config| {
            config.tick = Duration::from_secs(1);
            config.admission.source_burst = 1;
            config.admission.source_rate = 1;
        })
    });
    let address = serving.block_on(node.address()).unwrap();
    let dialling = Builder::new_current_thread().enable_all().build().unwrap();
    let after_attempts = || {
        dialling.block_on(async {
            let mut client = Bare::new([9; 32]);
            let dials: Vec<_> = (0..ATTEMPTS).map(|_| client.dial(&address)).collect();
            let mut dials = futures::stream::iter(dials).buffer_unordered(16);
            while dials.next().await.is_some() {}
        });
        let cpu = serving.block_on(serving.spawn(async { thread_cpu() })).unwrap();
        (cpu, node.metric("nsn_p2p_connections_refused_total{reason=\"source_rate\"}"))
    };
    // The first round is not measured: it has one-time allocations.
    let (before, after) = (after_attempts(), after_attempts());
    serving.block_on(node.stop()).unwrap().unwrap();
    let refused = after.1 - before.1;
    assert!(refused >= 0.9 * ATTEMPTS as f64, "{refused}");
    (after.0 - before.0).div_f64(refused)
}

#[test]
fn refusal_costs_less_than_a_handshake() {
    for listen in [TCP, QUIC] {
        let cpu = cost(listen);
        assert!(cpu < MAX_CPU, "{listen}: {cpu:?}");
    }
}
