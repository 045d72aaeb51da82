//! Runs all peers on their schedule and prints the results.

use crate::{
    args::{Args, Misbehaviour, Target},
    misbehaviour::due,
    peer::{Peer, Script, Shared},
    tally::{Line, Period, Tally},
};
use nsn_p2p::{
    Protocols,
    gossip::{Channel, Topic},
};
use serde_json::json;
use std::{
    io::{self, Write},
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::Semaphore,
    time::{Instant, MissedTickBehavior, interval, sleep_until, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// Duration of each `--churn` connection.
const CHURN_HOLD: Duration = Duration::from_secs(1);
/// Maximum simultaneous `--churn` connections. Worst case: 4,096 * about 300 KB = 1.2 GB.
const MAX_CHURN: usize = 4096;
/// Timeout for disconnecting all peers.
const LEAVE: Duration = Duration::from_secs(3);
/// Maximum number of PeerIds in the first line of output.
const MAX_LISTED_PEERS: usize = 64;

struct Swarm {
    shared: Arc<Shared>,
    tasks: TaskTracker,
    started: Instant,
}

/// Runs all peers until the end of the run or until `interrupted`, and writes the output to `out`.
///
/// # Errors
/// If writing fails, or if the topics are on different channels.
pub(crate) async fn run(
    args: Args,
    target: Target,
    out: &mut impl Write,
    interrupted: CancellationToken,
) -> io::Result<()> {
    let chain = Protocols::new(&args.genesis.0);
    let protocol = match args.channel().map_err(io::Error::other)? {
        Channel::Control => chain.control(),
        Channel::Bulk => chain.bulk(),
    };
    let shared = Arc::new(Shared {
        protocol: format!("{protocol}/1.1.0").into(),
        chain,
        topics: args.topics().into_iter().map(Topic::name).collect(),
        size: usize::try_from(args.size).unwrap_or(usize::MAX),
        tally: Arc::new(Tally::default()),
        stop_sending: CancellationToken::new(),
        stop: CancellationToken::new(),
        target,
        args,
    });
    let swarm = Swarm { shared, tasks: TaskTracker::new(), started: Instant::now() };
    swarm.print_start(out)?;
    swarm.start_burst();
    swarm.start_honest_peers();
    swarm.start_misbehaving_peers();
    swarm.start_churn();
    swarm.report(out, &interrupted).await
}

impl Swarm {
    fn misbehaviours(&self) -> impl Iterator<Item = (u32, Misbehaviour)> + '_ {
        let each = |m: &crate::args::Misbehaving| std::iter::repeat_n(m.kind, m.peers.into());
        (0..).zip(self.shared.args.misbehave.iter().flat_map(each))
    }

    fn print_start(&self, out: &mut impl Write) -> io::Result<()> {
        let mut misbehaving = Vec::new();
        for (index, kind) in self.misbehaviours().take(MAX_LISTED_PEERS) {
            let Some(peer) = Peer::new(&self.shared, "bad", index) else { continue };
            let peer = peer.keypair.public().to_peer_id().to_string();
            misbehaving.push(json!({ "peer": peer, "kind": format!("{kind:?}") }));
        }
        let target = self.shared.target.addr.to_string();
        let line = json!({
            "event": "start",
            "target": target,
            "peers": self.shared.args.peers,
            "burst": self.shared.args.burst,
            "seed": self.shared.args.seed,
            "misbehaving": misbehaving,
        });
        writeln!(out, "{line}")
    }

    fn start_burst(&self) {
        for index in 0..self.shared.args.burst {
            let Some(peer) = Peer::new(&self.shared, "burst", index) else { continue };
            self.tasks.spawn(async move { peer.run_once(Script::Hold(Duration::MAX / 4)).await });
        }
    }

    fn start_honest_peers(&self) {
        let count = self.shared.args.peers;
        let rate = self.shared.args.rate.0 / f64::from(count.max(1));
        for index in 0..count {
            let Some(peer) = Peer::new(&self.shared, "honest", index) else { continue };
            let phase = f64::from(index) / f64::from(count);
            // A ramp of zero connects all peers at once.
            let at = due(index.into(), self.shared.args.ramp.0, 0.0).unwrap_or_default();
            let at = self.started + at;
            self.tasks.spawn(async move {
                sleep_until(at).await;
                peer.run(Script::Publish { rate, phase }).await;
            });
        }
    }

    fn start_misbehaving_peers(&self) {
        let rate = self.shared.args.bad_rate.0;
        for (index, kind) in self.misbehaviours() {
            let Some(peer) = Peer::new(&self.shared, "bad", index) else { continue };
            self.tasks.spawn(peer.run(Script::Misbehave { kind, rate }));
        }
    }

    fn start_churn(&self) {
        let rate = self.shared.args.churn.0;
        if rate <= 0.0 {
            return;
        }
        let permits = Arc::new(Semaphore::new(MAX_CHURN));
        let (shared, tasks, started) = (self.shared.clone(), self.tasks.clone(), self.started);
        self.tasks.spawn(async move {
            for n in 0..u32::MAX {
                let at = started + due(n.into(), rate, 0.0).unwrap_or_default();
                let next = async {
                    sleep_until(at).await;
                    permits.clone().acquire_owned().await.ok().zip(Peer::new(&shared, "churn", n))
                };
                let next = tokio::select! {
                    () = shared.stop_sending.cancelled() => None,
                    next = next => next,
                };
                let Some((permit, peer)) = next else { return };
                tasks.spawn(async move {
                    peer.run_once(Script::Hold(CHURN_HOLD)).await;
                    drop(permit);
                });
            }
        });
    }

    async fn report(self, out: &mut impl Write, interrupted: &CancellationToken) -> io::Result<()> {
        let Self { shared, tasks, started } = self;
        let stop_sending_at = started + Duration::from_secs_f64(shared.args.duration.0);
        let stop_at = stop_sending_at + Duration::from_secs_f64(shared.args.linger.0);
        let mut seconds = interval(Duration::from_secs(1));
        seconds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        seconds.tick().await;
        let mut print = |line: Line| {
            writeln!(out, "{}", serde_json::to_string(&line)?)?;
            out.flush()
        };
        loop {
            tokio::select! {
                _ = seconds.tick() => print(shared.tally.end(Period::Second, started.elapsed()))?,
                () = sleep_until(stop_sending_at), if !shared.stop_sending.is_cancelled() => {
                    shared.stop_sending.cancel();
                }
                () = sleep_until(stop_at) => break,
                () = interrupted.cancelled() => break,
            }
        }
        let summary = shared.tally.end(Period::Run, started.elapsed());
        shared.stop_sending.cancel();
        shared.stop.cancel();
        tasks.close();
        if timeout(LEAVE, tasks.wait()).await.is_err() {
            tracing::debug!(
                target: "nsn::overlay",
                left = tasks.len(),
                "timed out waiting for peers to disconnect",
            );
        }
        print(summary)
    }
}
