//! The task of a storage node: follows the chain, and carries out what the plan decides.

use super::{
    Clock, Shared, UNIT_BYTES,
    fetch::Fetched,
    peers::Peers,
    tasks::{Checked, PROBLEM},
    timing,
};
use crate::{
    catalogue::{CatalogueView, MAX_NUMBERS, RegisteredContent},
    content::ContentId,
    placement::{
        Placement,
        plan::{Registration, Stored, Task},
    },
    store::Replica,
    sync::lock,
    upstream::{Connector, search::Search},
    wire::WHOLE,
};
use nsn_base::clock::sleep_until;
use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    sync::{mpsc, watch},
    task::{JoinSet, spawn_blocking},
    time::{MissedTickBehavior, interval},
};
use tokio_util::sync::CancellationToken;

/// Maximum number of questions to other nodes and deletions at a time.
const MAX_CHECKS: usize = 16;

/// Interval at which the next [`MAX_NUMBERS`] contents are compared with the disk and the deny list.
const REFRESH: Duration = Duration::from_millis(if cfg!(test) { 200 } else { 10_000 });

/// Contents whose assignment is computed in one step, of about 0.1 s.
const CHUNK: u32 = 100_000;

/// Runs the storage node.
pub(crate) struct Runner {
    shared: Arc<Shared>,
    view: watch::Receiver<Arc<CatalogueView>>,
    /// The view that the plan follows.
    followed: Arc<CatalogueView>,
    /// Whether the node has reached the chain's newest blocks since the start.
    has_caught_up: bool,
    /// Replicas from before the start that were not compared with the chain yet, by number.
    unchecked: BTreeMap<(u32, ContentId), Replica>,
    accepted: mpsc::Receiver<RegisteredContent>,
    checks: JoinSet<Checked>,
    fetches: JoinSet<(u32, Fetched)>,
    /// Fetches of offered contents, at most `keep.offers`.
    offered: JoinSet<(u32, Fetched)>,
    /// The last content that was compared with the disk.
    refreshed: Option<u32>,
    /// Before this time a new list of storage nodes is not followed.
    next_list: Instant,
    clock: Clock,
}

impl Runner {
    pub(super) fn new(shared: Arc<Shared>, accepted: mpsc::Receiver<RegisteredContent>) -> Self {
        Self {
            view: shared.view.clone(),
            shared,
            followed: Arc::default(),
            has_caught_up: false,
            unchecked: BTreeMap::new(),
            accepted,
            checks: JoinSet::new(),
            fetches: JoinSet::new(),
            offered: JoinSet::new(),
            refreshed: None,
            next_list: Instant::now(),
            clock: Clock(Instant::now()),
        }
    }

    /// Runs until `stop`. Fetches in progress continue at the next start.
    pub(crate) async fn run(
        mut self,
        connector: Connector,
        search: Search,
        stop: CancellationToken,
    ) {
        let catalogue = Arc::clone(&self.shared.catalogue);
        let rate = self.shared.config.bytes_per_second;
        let peers = Arc::new(Peers::new(connector, catalogue, search, rate));
        tokio::select! {
            () = stop.cancelled() => {}
            () = self.work(&peers) => {}
        }
        self.checks.shutdown().await;
        self.fetches.shutdown().await;
        self.offered.shutdown().await;
        self.shared.problems.clear(PROBLEM);
        peers.close().await;
    }

    async fn work(&mut self, peers: &Arc<Peers>) {
        self.shared.origin.listed().await;
        let replicas = self.shared.origin.replicas().into_iter();
        self.unchecked = replicas.map(|it| ((it.number, it.id), it)).collect();
        let mut changes = self.shared.catalogue.index().changes();
        let mut refresh = interval(REFRESH);
        refresh.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            self.follow_chain().await;
            // Before that, it only lets ended contents rest, and reports its status.
            let is_indexed = self.shared.origin.is_indexed();
            if is_indexed {
                self.start_checks(peers);
                self.start_fetches(peers);
            }

            let due = lock(&self.shared.state).plan.next_due().map(|due| self.clock.at(due));
            let due = due.filter(|_| is_indexed && self.checks.len() < MAX_CHECKS);
            let list = (!self.follows(&self.view.borrow())).then_some(self.next_list);
            tokio::select! {
                () = next_view(&mut self.view) => {}
                () = self.shared.origin.indexed(), if !is_indexed => {}
                Some(Ok(checked)) = self.checks.join_next() => self.record_check(checked),
                Some(Ok((number, fetched))) = self.fetches.join_next() => {
                    self.record_fetch(number, &fetched);
                }
                Some(Ok((number, fetched))) = self.offered.join_next() => {
                    self.record_fetch(number, &fetched);
                }
                Some(content) = self.accepted.recv() => self.fetch_offered(&content, peers),
                // `refresh` finds the changes that this misses.
                Ok(changed) = changes.recv() => self.follow_changes(&changed).await,
                _ = refresh.tick() => self.refresh().await,
                () = sleep_until(due) => {}
                () = sleep_until(list) => {}
            }
        }
    }

    /// Whether the plan follows this list of storage nodes.
    fn follows(&self, view: &CatalogueView) -> bool {
        (self.followed.revision, self.followed.local) == (view.revision, view.local)
    }

    /// Computes the assignment after a change of the storage nodes, or that of new contents, and
    /// reads the registrations of those that are new here.
    async fn follow_chain(&mut self) {
        // The first view comes when the node has caught up.
        self.has_caught_up |= self.view.has_changed().unwrap_or(false);
        let view = Arc::clone(&self.view.borrow_and_update());
        let local = view.local.map(|local| local.index);
        let began = Instant::now();
        if self.follows(&view) {
            let new = self.followed.next_number..view.next_number;
            self.assign(local, &view.placement, new).await;
        } else if began >= self.next_list {
            self.assign(local, &view.placement, 0..view.next_number).await;
            // With millions of contents this takes seconds, and anybody may change the list.
            self.next_list = Instant::now() + 10 * began.elapsed();
        } else {
            return;
        }
        self.followed = Arc::clone(&view);
        if self.check_replicas(view.next_number).await {
            // The old state of a halted or unreachable chain may lack contents that this node has.
            let is_current = self.has_caught_up && self.shared.catalogue.is_final();
            lock(&self.shared.state).knows_others |= is_current;
        }
        loop {
            let unread = lock(&self.shared.state).plan.unread(MAX_NUMBERS);
            // Higher ones were offered at a later state of the chain.
            let numbers: Vec<_> =
                unread.into_iter().filter(|number| *number < view.next_number).collect();
            if numbers.is_empty() || !self.read(numbers).await {
                return;
            }
        }
    }

    /// Compares the replicas that were stored before the start with the chain, once it has reached their
    /// numbers. The plan learns only of those that are kept for this chain, and so never deletes
    /// another one. Returns false if the chain cannot be read now.
    async fn check_replicas(&mut self, next_number: u32) -> bool {
        loop {
            let mut batch = Vec::new();
            while let Some(next) = self.unchecked.first_entry()
                && next.key().0 < next_number
                && batch.len() < MAX_NUMBERS
            {
                batch.push(next.remove());
            }
            if batch.is_empty() {
                return true;
            }
            let numbers: BTreeSet<u32> = batch.iter().map(|replica| replica.number).collect();
            let found = self.shared.catalogue.contents(numbers.into_iter().collect()).await;
            let Ok(found) = found else {
                self.unchecked.extend(batch.into_iter().map(|it| ((it.number, it.id), it)));
                return false;
            };
            let found: BTreeMap<_, _> = found.into_iter().map(|it| (it.number, it)).collect();
            for replica in batch {
                self.check_replica(replica, found.get(&replica.number)).await;
            }
        }
    }

    async fn check_replica(&self, replica: Replica, registered: Option<&RegisteredContent>) {
        let Replica { id, number, names_chain } = replica;
        let is_of_chain = replica.is_of_chain(registered.map(|content| content.id));
        if is_of_chain != names_chain
            && let Err(error) = self.shared.origin.assign_replica(id, is_of_chain).await
        {
            tracing::warn!(
                target: "nsn::shards", content = %id, %error,
                "cannot write to which chain a content belongs: the next start tries again"
            );
        }
        if !is_of_chain {
            return;
        }
        let registration = registered.map(|content| self.shared.registration(content));
        let (stored, now) = (self.shared.stored(id), self.clock.now());
        let mut state = lock(&self.shared.state);
        state.plan.set_stored(number, stored, now);
        state.plan.register(number, registration.unwrap_or(Registration::GONE), now);
    }

    async fn assign(&self, local: Option<u32>, placement: &Arc<Placement>, numbers: Range<u32>) {
        let mut first = numbers.start;
        while first < numbers.end {
            let chunk = first..numbers.end.min(first.saturating_add(CHUNK));
            first = chunk.end;
            let (placement, range) = (Arc::clone(placement), chunk.clone());
            let assigned = spawn_blocking(move || match local {
                Some(local) => placement.assigned(local, range).collect(),
                None => Vec::new(),
            });
            // Fails only while the node is shutting down.
            let Ok(assigned) = assigned.await else { return };
            lock(&self.shared.state).plan.assign_all(chunk, assigned, self.clock.now());
        }
    }

    /// Reads registrations; returns false if the chain cannot be read now.
    async fn read(&self, numbers: Vec<u32>) -> bool {
        let found = match self.shared.catalogue.contents(numbers.clone()).await {
            Ok(found) => found,
            Err(error) => {
                tracing::debug!(target: "nsn::shards", %error, "cannot look up assigned contents");
                return false;
            }
        };
        let found: BTreeMap<_, _> = found.into_iter().map(|it| (it.number, it)).collect();
        for number in numbers {
            let (mut registration, mut stored) = (Registration::GONE, None);
            if let Some(content) = found.get(&number) {
                let followed = self.shared.follow_state(content).await;
                (registration, stored) = (followed.0, Some(followed.1));
            }
            let now = self.clock.now();
            let mut state = lock(&self.shared.state);
            // The operator may have published or removed it, or another content has taken its room.
            if let Some(stored) = stored {
                state.plan.set_stored(number, stored, now);
            }
            state.plan.register(number, registration, now);
        }
        true
    }

    /// Reads those of the changed registrations again that concern this node.
    async fn follow_changes(&self, changed: &[RegisteredContent]) {
        // A content that is registered again has its replica under the old number.
        let replicas = changed.iter().filter_map(|it| self.shared.origin.replica_number(it.id));
        let mut numbers: BTreeSet<u32> =
            changed.iter().map(|it| it.number).chain(replicas).collect();
        numbers.retain(|number| {
            *number < self.followed.next_number && lock(&self.shared.state).plan.contains(*number)
        });

        for page in Vec::from_iter(numbers).chunks(MAX_NUMBERS) {
            self.read(page.to_vec()).await;
        }
    }

    /// Compares the next contents of the plan with the index, the disk and the deny list. The chain decides about
    /// those that differ.
    async fn compare_next(&mut self) {
        let mut numbers = lock(&self.shared.state).plan.known_after(self.refreshed, MAX_NUMBERS);
        self.refreshed = numbers.last().copied().filter(|_| numbers.len() == MAX_NUMBERS);

        let rows = self.shared.catalogue.index().rows(numbers.clone()).await.unwrap_or_default();
        let is_unchanged = |row: &&RegisteredContent| {
            let registration = self.shared.registration(row);
            let stored = self.shared.stored(row.id);
            // The plan does not know whether an ended replica has been put to rest.
            (row.is_active() || stored == Stored::Nothing)
                && lock(&self.shared.state).plan.agrees(row.number, registration, stored)
        };
        let unchanged: BTreeSet<u32> =
            rows.iter().filter(is_unchanged).map(|row| row.number).collect();

        numbers.retain(|number| *number < self.followed.next_number && !unchanged.contains(number));
        if !numbers.is_empty() {
            self.read(numbers).await;
        }
    }

    /// Looks at the next contents, releases copies whose room is needed, and updates the metrics.
    async fn refresh(&mut self) {
        self.compare_next().await;

        let summary = lock(&self.shared.state).plan.summary();
        let metrics = &self.shared.metrics;
        let missing = summary.contents.saturating_sub(summary.whole);
        let counts = [("whole", summary.whole), ("missing", missing), ("leaving", summary.leaving)];
        for (state, count) in counts {
            metrics.storage_contents.with_label_values(&[state]).set(count.into());
        }
        metrics.storage_bytes.set(summary.bytes);
        metrics.storage_missing_bytes.set(summary.missing_bytes);
        let mut state = lock(&self.shared.state);
        // A node that has retired has no room.
        let mut room =
            self.followed.local.map_or(0, |local| UNIT_BYTES.saturating_mul(local.units.into()));
        if let lacking @ 1.. = std::mem::take(&mut state.lacking_bytes) {
            room = room.min(state.plan.stored_bytes().saturating_sub(lacking));
        }
        state.plan.trim(room, self.clock.now());
        // While room is lacking, a further attempt fails within this time.
        if state.full_at.is_some_and(|at| missing == 0 || at.elapsed() > 2 * timing().retry_max) {
            state.full_at = None;
            self.shared.problems.clear(PROBLEM);
        }
    }

    fn start_checks(&mut self, peers: &Arc<Peers>) {
        while self.checks.len() < MAX_CHECKS {
            let task = lock(&self.shared.state).plan.next_task(self.clock.now());
            let Some(task) = task else { return };
            let (shared, peers) = (Arc::clone(&self.shared), Arc::clone(peers));
            let view = Arc::clone(&self.followed);
            self.checks.spawn(async move {
                match task {
                    Task::Locate(number) => {
                        Checked::Located(number, shared.locate(&peers, number).await)
                    }
                    Task::Count(number) => {
                        Checked::Counted(number, shared.count(&peers, &view, number).await)
                    }
                    Task::Release(number, proofs) => Checked::Deleted(
                        number,
                        shared.release(&peers, &view, number, proofs).await,
                    ),
                    Task::Delete(number) => shared.delete_unwanted(number).await,
                }
            });
        }
    }

    fn start_fetches(&mut self, peers: &Arc<Peers>) {
        while self.fetches.len() < self.shared.config.parallel {
            let Some(number) = lock(&self.shared.state).plan.next_fetch() else { return };
            self.fetches.spawn(self.fetch(number, peers));
        }
    }

    fn fetch_offered(&mut self, content: &RegisteredContent, peers: &Arc<Peers>) {
        // It may have been renewed a moment ago.
        self.shared.origin.wake_replica(content.id);
        let registration = self.shared.registration(content);
        let (number, now) = (content.number, self.clock.now());
        let is_listed_whole = self.shared.origin.holds_content(content.id);
        // The plan leaves damage to the repairer, which asks only other nodes. They may all have lost the same shard.
        let is_damaged = is_listed_whole && self.shared.origin.stored_share(content.id) < WHOLE;
        let needs_repair = is_damaged && !lock(&self.shared.state).fetching.contains(&content.id);

        if lock(&self.shared.state).plan.offer(number, registration, now) || needs_repair {
            self.offered.spawn(self.fetch(number, peers));
        } else if is_listed_whole && !is_damaged {
            self.shared.offers.end(content.id, |_| true);
        }
    }

    fn fetch(
        &self,
        number: u32,
        peers: &Arc<Peers>,
    ) -> impl Future<Output = (u32, Fetched)> + Send + use<> {
        let (shared, peers) = (Arc::clone(&self.shared), Arc::clone(peers));
        let view = Arc::clone(&self.followed);
        async move { (number, shared.fetch_assigned(&peers, &view, number).await) }
    }

    fn record_check(&self, checked: Checked) {
        let (now, mut state) = (self.clock.now(), lock(&self.shared.state));
        match checked {
            Checked::Located(number, copies) => state.plan.located(number, copies, now),
            Checked::Counted(number, copies) => state.plan.counted(number, copies, now),
            Checked::Deleted(number, is_deleted) => state.plan.deleted(number, is_deleted, now),
            Checked::Renumbered { old, new, stored } => {
                state.plan.deleted(old, true, now);
                state.plan.set_stored(new, stored, now);
            }
        }
    }

    fn record_fetch(&self, number: u32, fetched: &Fetched) {
        let Fetched { stored, has_grown, .. } = *fetched;
        lock(&self.shared.state).plan.fetched(number, stored, has_grown, self.clock.now());
    }
}

/// Completes at the next change of the view; never if the chain has ended.
async fn next_view(view: &mut watch::Receiver<Arc<CatalogueView>>) {
    if view.changed().await.is_err() {
        pending().await
    }
}
