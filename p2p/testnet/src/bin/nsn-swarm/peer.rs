//! A light peer: connects, runs its script, and reconnects.

use crate::{
    args::{Args, Misbehaviour, Target},
    dial::dial,
    link::{InboundConfig, Link, Outlet, OutletEnd, Reading, ended, write},
    misbehaviour::{Author, Frames, due},
    tally::{ErrorKind, Tally},
    wire::{Part, frame},
};
use libp2p::identity::Keypair;
use nsn_p2p::Protocols;
use nsn_testnet::stock::{light_peer_secret, unix_now};
use std::{net::IpAddr, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

/// First and maximum wait before reconnecting.
const RETRY_BASE: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(10);

/// Shared by all peers of a run.
pub(crate) struct Shared {
    pub(crate) args: Args,
    pub(crate) target: Target,
    /// Protocol names of the chain.
    pub(crate) chain: Protocols,
    /// The gossipsub protocol of the topics' channel.
    pub(crate) protocol: Arc<str>,
    /// Topics to subscribe to and to publish on.
    pub(crate) topics: Vec<&'static str>,
    /// Payload size of a message, in bytes.
    pub(crate) size: usize,
    pub(crate) tally: Arc<Tally>,
    /// Cancelled when peers must stop sending.
    pub(crate) stop_sending: CancellationToken,
    /// Cancelled when peers must disconnect.
    pub(crate) stop: CancellationToken,
}

#[derive(Clone)]
pub(crate) struct Peer {
    pub(crate) keypair: Keypair,
    pub(crate) source: Option<IpAddr>,
    pub(crate) shared: Arc<Shared>,
}

/// What a peer does once it is connected.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Script {
    /// Subscribes, and publishes `rate` messages per second; `phase` delays them by a fraction of
    /// the interval.
    Publish { rate: f64, phase: f64 },
    /// Misbehaves `rate` times per second.
    Misbehave { kind: Misbehaviour, rate: f64 },
    /// Stays connected for this time.
    Hold(Duration),
}

impl Peer {
    /// The `index`th peer with this role.
    pub(crate) fn new(shared: &Arc<Shared>, role: &str, index: u32) -> Option<Self> {
        let secret = light_peer_secret(shared.args.seed, role, index);
        let keypair = Keypair::ed25519_from_bytes(secret).ok()?;
        let source = shared.args.source(shared.target.ip, role == "honest", index);
        Some(Self { keypair, source, shared: shared.clone() })
    }

    /// Runs the script until the end of the run, and reconnects whenever the connection is lost.
    pub(crate) async fn run(self, script: Script) {
        let mut wait = RETRY_BASE;
        let stop = self.shared.stop.clone();
        while !stop.is_cancelled() {
            let started = Instant::now();
            // After a long connection, the next wait is short again.
            if !self.run_once(script).await && started.elapsed() > RETRY_MAX {
                wait = RETRY_BASE;
            }
            if matches!(script, Script::Misbehave { kind: Misbehaviour::ConnectDisconnect, rate } if rate > 0.0)
            {
                // This kind disconnects on purpose and controls its own rate.
                continue;
            }
            tokio::select! {
                () = stop.cancelled() => {}
                () = sleep(wait) => wait = RETRY_MAX.min(wait * 2),
            }
        }
    }

    /// Runs the script on a single connection. Returns whether that lasted until the end of the
    /// script or the run; otherwise it records the reason.
    pub(crate) async fn run_once(&self, script: Script) -> bool {
        self.try_once(script)
            .await
            .inspect_err(|error| self.shared.tally.record_error(*error))
            .is_ok()
    }

    async fn try_once(&self, script: Script) -> Result<(), ErrorKind> {
        let stop = self.shared.stop.clone();
        let connected = tokio::select! {
            () = stop.cancelled() => return Ok(()),
            connected = self.connect(script) => connected?,
        };
        let (mut link, outlet, end) = connected;
        self.shared.tally.record(|counts| counts.connects += 1);
        let work = async {
            tokio::select! {
                () = stop.cancelled() => Ok(()),
                result = self.run_script(script, outlet) => result,
                () = ended(end) => Err(ErrorKind::Stream),
            }
        };
        let result = link.drive(work).await.flatten();
        if result.is_ok() {
            link.close().await;
        }
        self.shared.tally.record(|counts| counts.ended += 1);
        result
    }

    async fn connect(&self, script: Script) -> Result<(Link, Outlet, OutletEnd), ErrorKind> {
        let Shared { target, protocol, topics, tally, .. } = &*self.shared;
        tally.record(|counts| counts.attempts += 1);
        let dialled = dial(target, self.source, &self.keypair).await.map_err(|error| {
            tracing::debug!(target: "nsn::overlay", peer = %target.peer, %error, "dial failed");
            ErrorKind::Dial
        })?;
        let reading = match script {
            Script::Misbehave { kind: Misbehaviour::NeverRead, .. } => Reading::Never,
            Script::Misbehave { kind: Misbehaviour::Trickle, .. } => Reading::Trickle,
            _ => Reading::All,
        };
        let inbound = InboundConfig { protocol: protocol.clone(), reading, tally: tally.clone() };
        let mut link = Link::new(dialled, inbound);
        let (mut outlet, end) = link.open().await?;
        let subscriptions: Vec<Part<'_>> = topics.iter().map(|t| Part::Subscribe(t)).collect();
        let subscribe = frame(&subscriptions);
        match link.drive(write(&mut outlet, &subscribe)).await {
            Ok(Ok(())) => Ok((link, outlet, end)),
            _ => Err(ErrorKind::Refused),
        }
    }

    async fn run_script(&self, script: Script, mut outlet: Outlet) -> Result<(), ErrorKind> {
        match script {
            Script::Publish { rate, phase } => self.publish(&mut outlet, rate, phase).await,
            Script::Misbehave { kind, rate } => self.misbehave(&mut outlet, kind, rate).await,
            Script::Hold(time) => {
                sleep(time).await;
                Ok(())
            }
        }
    }

    fn author(&self) -> Author {
        Author { keypair: self.keypair.clone(), chain: self.shared.chain.clone() }
    }

    async fn publish(&self, outlet: &mut Outlet, rate: f64, phase: f64) -> Result<(), ErrorKind> {
        let Shared { topics, size, tally, .. } = &*self.shared;
        let (started, first) = (Instant::now(), first_sequence());
        let author = self.author();
        for (n, topic) in (0..).zip(topics.iter().cycle()) {
            self.wait(started, due(n, rate, phase)).await;
            let message = author
                .honest(topic, first.wrapping_add(n), *size, unix_now())
                .map_err(|_| ErrorKind::Malformed)?;
            write(outlet, &frame(&[Part::Publish(&message)])).await?;
            tally.record(|counts| counts.published += 1);
        }
        Ok(())
    }

    async fn misbehave(
        &self,
        outlet: &mut Outlet,
        kind: Misbehaviour,
        rate: f64,
    ) -> Result<(), ErrorKind> {
        let Shared { topics, size, tally, .. } = &*self.shared;
        let frames = Frames {
            kind,
            author: self.author(),
            topics: topics.clone(),
            size: *size,
            sequence: first_sequence(),
            began: unix_now(),
        };
        let started = Instant::now();
        for n in 0.. {
            match kind {
                Misbehaviour::NeverRead => self.wait(started, None).await,
                Misbehaviour::ConnectDisconnect => {
                    tally.record(|counts| counts.abuse += 1);
                    self.wait(started, due(1, rate, 0.0)).await;
                    return Ok(());
                }
                Misbehaviour::Flood if !self.shared.stop_sending.is_cancelled() => {
                    tokio::task::yield_now().await;
                }
                _ => self.wait(started, due(n, rate, 0.0)).await,
            }
            let bytes = frames.frame(n, unix_now()).map_err(|_| ErrorKind::Malformed)?;
            if kind == Misbehaviour::Trickle {
                for byte in bytes {
                    write(outlet, &[byte]).await?;
                    sleep(Duration::from_secs(1)).await;
                }
            } else {
                write(outlet, &bytes).await?;
            }
            tally.record(|counts| counts.abuse += 1);
        }
        Ok(())
    }

    /// Waits until an action is due. Waits forever if there is none or if peers must stop sending.
    async fn wait(&self, started: Instant, due: Option<Duration>) {
        let stop_sending = &self.shared.stop_sending;
        match due.and_then(|due| started.checked_add(due)) {
            Some(at) if !stop_sending.is_cancelled() => tokio::select! {
                () = stop_sending.cancelled() => std::future::pending().await,
                () = sleep_until(at) => {}
            },
            _ => std::future::pending().await,
        }
    }
}

/// Starts at the current time, so that a reconnected peer does not repeat sequence numbers.
fn first_sequence() -> u64 {
    u64::try_from(unix_now().as_nanos()).unwrap_or_default()
}
