//! Runs the audits from block to block: gets the duty, carries out the plan, submits the report.

use std::{
    future::Future,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use nsn_base::{clock::sleep_until, sync::lock};
use nsn_chain_view::BlockRef;
use nsn_p2p::OverlayKey;
use nsn_primitives::Hash;
use nsn_relay::{ContentId, client::probe::ProbeFailure};
use pallet_audits_runtime_api::{Duty, Report};
use rand::RngExt as _;
use sp_core::sr25519;
use tokio::{sync::watch, task::JoinSet, time::Instant};
use tokio_util::sync::CancellationToken;

use super::{
    Config, Metrics,
    assigned::Assigned,
    cache::AuditCache,
    persistence,
    plan::{Blob, Limits, Plan, Probe, ProbeResult, Step},
    window::{Outcome, Window, WindowAction},
};
use nsn_overlay::extension::BoxError;

/// Access to the chain, for the auditor.
pub(super) trait AuditChain: Send + Sync + 'static {
    /// Session keys that this node can sign reports with. Reads from the disk.
    fn keys(&self) -> Vec<sr25519::Public>;

    /// The duty of `key` in the state of block `at`. A runtime call, which takes some milliseconds.
    ///
    /// # Errors
    /// If the state or the runtime API is missing.
    fn duty(&self, at: Hash, key: &sr25519::Public) -> Result<Option<Duty>, BoxError>;

    /// Contents that the storage nodes among the subjects of `duty` are asked for. Takes some
    /// milliseconds for each of them.
    ///
    /// # Errors
    /// If the state is missing.
    fn assigned(&self, duty: &Duty) -> Result<Assigned, BoxError>;

    /// Up to `count` active contents of the catalogue, the same for all auditors of the window.
    ///
    /// # Errors
    /// If the state is missing.
    fn registered(&self, duty: &Duty, count: usize) -> Result<Vec<ContentId>, BoxError>;

    /// Submits a report. A later duty shows whether it was included.
    fn report(
        &self,
        at: Hash,
        key: sr25519::Public,
        report: Report,
    ) -> impl Future<Output = ()> + Send;

    /// Whether the node is still syncing, so that it imports old blocks.
    fn is_catching_up(&self) -> bool;
}

/// Access to the network, for the auditor.
pub(super) trait AuditNetwork: Clone + Send + 'static {
    /// Begins the window with this first block, and sets the timeout of its probes.
    fn open_window(&mut self, begins: u32, deadline: Duration);

    /// Finds the providers of a blob in the directory; `None` if the lookup failed.
    fn lookup(&self, blob: Blob) -> impl Future<Output = Option<Vec<OverlayKey>>> + Send;

    /// Requests a part of a blob that the subject claims to hold.
    fn probe(&self, probe: Probe) -> impl Future<Output = ProbeReport> + Send;

    /// Whether another peer responds now, which shows that the fault is not on this node's line if
    /// `subject` is unreachable.
    fn is_online(&self, subject: OverlayKey) -> impl Future<Output = bool> + Send;
}

/// The result of a probe.
#[derive(Clone, Debug)]
pub(super) struct ProbeReport {
    pub(super) result: ProbeResult,
    /// Whether the subject is a super-node, by its service record.
    pub(super) super_node: bool,
    /// Time from the first packet to the last byte.
    pub(super) took: Duration,
    /// After [`ProbeResult::Unavailable`], the next contents that were delivered to any node.
    pub(super) upcoming: Option<Vec<ContentId>>,
}

/// A task that has finished.
enum Event {
    LookedUp(Blob, Option<Vec<OverlayKey>>),
    Probed(Probe, ProbeReport),
    LineChecked { is_online: bool },
}

/// What the chain demands of this node in a window.
struct Assignment {
    key: sr25519::Public,
    duty: Duty,
    assigned: Assigned,
    /// Contents whose relays are looked up.
    registered: Vec<ContentId>,
}

/// The current window and its progress.
struct OpenWindow {
    window: Window,
    key: sr25519::Public,
    plan: Plan,
    began: Instant,
    /// Whether probes are still sent.
    auditing: bool,
    /// Whether a check of this node's line is running.
    is_checking_line: bool,
}

/// Runs the audits.
pub(super) struct Driver<C, N> {
    pub(super) config: Config,
    /// Block time.
    pub(super) slot: Duration,
    pub(super) chain: Arc<C>,
    pub(super) net: N,
    pub(super) heads: watch::Receiver<BlockRef>,
    pub(super) cache: Arc<Mutex<AuditCache>>,
    /// Has the cache for a restart of the node.
    pub(super) file: PathBuf,
    /// This node's own overlay key, which is audited only as a storage node: with one or two validators, that
    /// would earn nothing otherwise.
    pub(super) own_key: OverlayKey,
    pub(super) metrics: Metrics,
    pub(super) state: State,
}

/// What the driver keeps from block to block.
#[derive(Default)]
pub(super) struct State {
    open: Option<OpenWindow>,
    /// The key that had the last duty.
    last_key: Option<sr25519::Public>,
    /// Lookups and probes; at most `config.parallel`, so that is also the limit for connections.
    tasks: JoinSet<Event>,
    /// The task that saves the cache; at most one.
    saving: JoinSet<()>,
}

impl<C: AuditChain, N: AuditNetwork> Driver<C, N> {
    /// Runs until `shutdown`, or until the chain view is gone.
    ///
    /// # Errors
    /// If a probe or lookup panicked.
    pub(super) async fn run(mut self, shutdown: CancellationToken) -> Result<(), BoxError> {
        // Starts with the window that is already open.
        self.heads.mark_changed();
        loop {
            let wake = self.start_due_tasks();
            // `biased`: results that arrived before a new block still count in its window.
            tokio::select! {
                biased;
                () = shutdown.cancelled() => break,
                Some(done) = self.state.tasks.join_next() => self.on_done(done?),
                changed = self.heads.changed() => match changed {
                    Ok(()) => self.on_head().await,
                    Err(_) => break,
                },
                () = sleep_until(wake) => {}
            }
        }
        self.state.saving.join_next().await;
        Ok(())
    }

    /// Starts all lookups and probes that are due. Returns when the next one is due.
    fn start_due_tasks(&mut self) -> Option<Instant> {
        let open = self.state.open.as_mut().filter(|open| open.auditing)?;
        let tasks = &mut self.state.tasks;
        loop {
            match open.plan.next(open.began.elapsed()) {
                Step::Lookup(blob) => {
                    let net = self.net.clone();
                    tasks.spawn(async move { Event::LookedUp(blob, net.lookup(blob).await) });
                }
                Step::Probe(probe) => {
                    let net = self.net.clone();
                    tasks.spawn(async move { Event::Probed(probe, net.probe(probe).await) });
                }
                Step::Wait(until) => return Some(open.began + until),
                Step::Idle | Step::Done => return None,
            }
        }
    }

    fn on_done(&mut self, event: Event) {
        let Some(open) = &mut self.state.open else { return };
        match event {
            Event::LookedUp(blob, found) => {
                if found.is_none() {
                    self.metrics.lookup_failed();
                }
                open.plan.looked_up(blob, found.unwrap_or_default());
            }
            Event::Probed(probe, ProbeReport { result, super_node, took, upcoming }) => {
                self.metrics.probed(result, took);
                tracing::debug!(
                    target: "nsn::audit",
                    binding = probe.subject.binding,
                    result = result.label(),
                    "probe finished"
                );
                open.plan.probed(&probe.subject, result, super_node, open.began.elapsed());
                if let Some(upcoming) = upcoming {
                    open.plan.skip_to(&probe.subject, upcoming);
                }

                if let Blob::Registered(content) = probe.claim.blob
                    && matches!(result, ProbeResult::Served | ProbeResult::Missed(_))
                {
                    lock(&self.cache).record_relayed(probe.subject.key, content);
                }

                let is_unreached = matches!(
                    result,
                    ProbeResult::NoAddress | ProbeResult::Missed(ProbeFailure::Unreachable)
                );
                if is_unreached && !open.plan.is_online() && !open.is_checking_line {
                    open.is_checking_line = true;
                    let net = self.net.clone();
                    self.state.tasks.spawn(async move {
                        Event::LineChecked { is_online: net.is_online(probe.subject.key).await }
                    });
                }
            }
            Event::LineChecked { is_online } => {
                open.is_checking_line = false;
                if is_online {
                    open.plan.confirm_online();
                }
            }
        }
    }

    async fn on_head(&mut self) {
        let head = *self.heads.borrow_and_update();
        if self.chain.is_catching_up() {
            return;
        }
        let action = self.state.open.as_ref().map(|open| open.window.at(head.number));
        match action {
            Some(WindowAction::Nothing) => {}
            Some(WindowAction::Report) => self.report(head).await,
            Some(WindowAction::Over(outcome)) => {
                self.close(outcome);
                self.save_cache().await;
                self.begin(head).await;
            }
            None => self.begin(head).await,
        }
    }

    /// Opens the window at block `head`, if this node has a duty in it.
    async fn begin(&mut self, head: BlockRef) {
        // Before the runtime calls, whose duration would move probes behind the report.
        let began = Instant::now();
        let (chain, last_key) = (self.chain.clone(), self.state.last_key);
        let draws = self.config.lookups.div_ceil(2);
        let lookup = blocking(move || {
            let mut keys = chain.keys();
            keys.sort_by_key(|key| Some(*key) != last_key);
            for key in keys.into_iter().take(MAX_KEYS) {
                if let Some(duty) = chain.duty(head.hash, &key)? {
                    let assigned = chain.assigned(&duty)?;
                    let registered = chain.registered(&duty, draws)?;
                    return Ok(Some(Assignment { key, duty, assigned, registered }));
                }
            }
            Ok(None)
        });
        let Assignment { key, duty, assigned, registered } = match lookup.await {
            Ok(Some(found)) => found,
            Ok(None) => return,
            Err(error) => {
                tracing::debug!(target: "nsn::audit", %error, "cannot read the audit duty");
                return;
            }
        };
        self.state.last_key = Some(key);
        let mut rng = rand::rng();
        let window = Window::new(duty, head.number, &mut rng);
        let deadline = self.config.deadline.min(window.max_deadline(self.slot));
        self.net.open_window(window.duty().begins, deadline);
        let span = window.span(head.number, self.slot, deadline);
        let audited = window.duty().subjects.iter().filter(|subject| {
            subject.key != self.own_key
                || assigned.get(&subject.binding).is_some_and(|it| !it.is_empty())
        });

        let mut cache = lock(&self.cache);
        let subjects: Vec<_> =
            audited.map(|subject| (*subject, cache.claims(&subject.key))).collect();
        let mut relayed = cache.take_relayed(self.config.lookups / 2);
        relayed.extend(registered);
        let mut lookups = cache.pick(self.config.lookups, &mut rng);
        lookups.extend(relayed.into_iter().map(Blob::Registered));
        drop(cache);

        self.metrics.subjects(subjects.len());
        tracing::debug!(
            target: "nsn::audit",
            session = window.duty().session,
            window = window.duty().window,
            subjects = subjects.len(),
            ?span,
            "audit window opened"
        );
        let limits = Limits {
            probes: self.config.probes,
            tries: self.config.tries,
            parallel: self.config.parallel,
        };
        let plan = Plan::new(limits, subjects, lookups, span, rng.random());
        let plan = plan.with_storage_nodes(assigned, self.own_key);
        self.state.open =
            Some(OpenWindow { window, key, plan, began, auditing: true, is_checking_line: false });
    }

    /// Submits the report, or checks whether it is on the chain.
    async fn report(&mut self, head: BlockRef) {
        let Some(open) = &mut self.state.open else { return };
        // Probes that are still running are too late for the report.
        open.auditing = false;
        self.state.tasks = JoinSet::new();
        let (chain, key) = (self.chain.clone(), open.key);
        let duty = match blocking(move || chain.duty(head.hash, &key)).await {
            Ok(duty) => duty,
            Err(error) => {
                // The next block triggers another attempt.
                tracing::debug!(target: "nsn::audit", %error, "cannot read the audit duty");
                return;
            }
        };
        if let Some(report) = open.window.report(head.number, duty, open.plan.entries()) {
            self.chain.report(head.hash, key, report).await;
        }
    }

    /// Saves the cache for a restart of the node, in the background: a busy disk takes seconds.
    async fn save_cache(&mut self) {
        self.state.saving.join_next().await;
        let (records, file) = (lock(&self.cache).to_records(), self.file.clone());
        self.state.saving.spawn_blocking(move || {
            if let Err(error) = persistence::save(&file, records) {
                tracing::warn!(target: "nsn::audit", %error, "cannot save the audit state");
            }
        });
    }

    fn close(&mut self, outcome: Outcome) {
        self.state.open = None;
        self.state.tasks = JoinSet::new();
        self.metrics.subjects(0);
        self.metrics.window_over(outcome);
    }
}

/// Maximum number of keys whose duty is read, starting with the last one that had a duty. A
/// validator has one session key, and a second one for a session or two after a rotation; but the
/// keystore keeps all former ones.
const MAX_KEYS: usize = 64;

async fn blocking<T: Send + 'static>(
    call: impl FnOnce() -> Result<T, BoxError> + Send + 'static,
) -> Result<T, BoxError> {
    tokio::task::spawn_blocking(call).await?
}

#[cfg(test)]
mod tests;
