//! Paces responses: limits the bandwidth per viewer and in total.
//!
//! Each piece of a response waits for its turn before it is sent ([`Pacer::wait_for_turn`]). Below
//! the total limit, turns are granted at once; at the limit, viewers get fair shares
//! (`fair_queue`). Without limits there is neither a lock nor a wait. The [`UplinkPacer`] finds its
//! limit by itself (`governor`).
//!
//! Each request has at most one waiting piece: 800 KiB at the default of `server.max_requests`,
//! with about 100 bytes each.

mod debt_bucket;
mod fair_queue;
mod governor;
mod saturation;
mod uplink;

pub use debt_bucket::DebtBucket;
pub use fair_queue::{DEFAULT_WEIGHT, Rates};
pub use uplink::{PathGuard, PathStats, UplinkPacer, uses_uplink};

use fair_queue::{FairQueue, Next};
use libp2p::PeerId;
use nsn_base::{address::SourcePrefix, sync::lock};
use nsn_shard::wire::Priority;
use std::{
    collections::HashMap,
    net::IpAddr,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Instant,
};
use tokio::sync::{Notify, oneshot};

/// The place of a response among all others. A viewer's prefetches are sent in this order.
#[derive(Debug)]
pub struct Ticket(u64);

impl Ticket {
    /// A ticket after all earlier ones.
    pub fn draw() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self(NEXT.fetch_add(1, Relaxed))
    }
}

/// Grants turns to pieces of responses.
pub struct Pacer {
    /// The limits in bytes per second, in total and per viewer; 0 for none. Read without the lock.
    total_rate: AtomicU64,
    viewer_rate: AtomicU64,
    /// Bytes of the turns since [`Self::take_granted`].
    granted: AtomicU64,
    state: Mutex<State>,
    /// Wakes the timer, because a turn is due earlier than planned.
    wake_timer: Notify,
}

struct State {
    queue: FairQueue,
    /// Waiting pieces by ticket.
    turns: HashMap<u64, oneshot::Sender<()>>,
    /// When the timer runs next; `None` while nothing is due.
    timer: Option<Instant>,
}

impl State {
    /// Grants all turns that are due, and returns when the next one is.
    fn grant_turns(&mut self, now: Instant) -> Option<Instant> {
        loop {
            match self.queue.next(now) {
                Next::Go(ticket) => {
                    // A cancelled piece has withdrawn its ticket, or is about to.
                    if let Some(turn) = self.turns.remove(&ticket) {
                        let _ = turn.send(());
                    }
                }
                Next::At(at) => return Some(at),
                Next::Nothing => return None,
            }
        }
    }
}

/// Guard of a waiting piece. Dropping it cancels the wait.
struct WaitGuard<'a> {
    pacer: &'a Pacer,
    viewer: PeerId,
    ticket: u64,
}

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        let mut state = lock(&self.pacer.state);
        if state.turns.remove(&self.ticket).is_some() {
            state.queue.withdraw(self.viewer, self.ticket, Instant::now());
        }
    }
}

impl Pacer {
    /// Limits responses by `rates`.
    pub fn new(rates: Rates) -> Self {
        let state = State {
            queue: FairQueue::new(rates, Instant::now()),
            turns: HashMap::new(),

            timer: None,
        };
        Self {
            total_rate: AtomicU64::new(rates.total),
            viewer_rate: AtomicU64::new(rates.viewer),
            granted: AtomicU64::new(0),
            state: Mutex::new(state),
            wake_timer: Notify::new(),
        }
    }

    /// Whether no limit is set.
    pub fn is_unlimited(&self) -> bool {
        self.total_rate() == 0 && self.viewer_rate.load(Relaxed) == 0
    }

    /// The limit for all viewers together, in bytes per second; 0 for none.
    pub fn total_rate(&self) -> u64 {
        self.total_rate.load(Relaxed)
    }

    /// Changes the limits in bytes per second; 0 disables one. Waiting pieces follow the new ones.
    pub fn set_rates(&self, total: u64, viewer: u64) {
        if (self.total_rate(), self.viewer_rate.load(Relaxed)) == (total, viewer) {
            // Otherwise each call would permit new bursts.
            return;
        }
        let mut state = lock(&self.state);
        state.queue.set_rates(total, viewer, Instant::now());
        self.total_rate.store(total, Relaxed);
        self.viewer_rate.store(viewer, Relaxed);
        self.wake_timer.notify_one();
    }

    /// Changes the total limit, as often as needed: it permits no new burst.
    fn adjust_total_rate(&self, total: u64) {
        if self.total_rate.swap(total, Relaxed) != total {
            lock(&self.state).queue.adjust_total(total, Instant::now());
            self.wake_timer.notify_one();
        }
    }

    fn take_granted(&self) -> u64 {
        self.granted.swap(0, Relaxed)
    }

    /// Number of viewers that wait for a turn.
    pub fn busy(&self) -> usize {
        if self.is_unlimited() { 0 } else { lock(&self.state).queue.busy() }
    }

    /// Waits until `bytes` more may be sent to `viewer`.
    pub async fn wait_for_turn(
        &self,
        ticket: &mut Ticket,
        viewer: PeerId,
        weight: u32,
        priority: Priority,
        bytes: u32,
    ) {
        if self.is_unlimited() {
            return;
        }
        let (turn, granted) = oneshot::channel();
        let ticket = ticket.0;
        {
            let now = Instant::now();
            let mut state = lock(&self.state);
            state.turns.insert(ticket, turn);
            state.queue.enqueue(viewer, weight, priority, (ticket, bytes), now);
            let next = state.grant_turns(now);
            if next.is_some_and(|next| state.timer.is_none_or(|timer| next < timer)) {
                self.wake_timer.notify_one();
            }
        }
        let _waiting = WaitGuard { pacer: self, viewer, ticket };
        // The sender is dropped only after it was used.
        let _ = granted.await;
        self.granted.fetch_add(bytes.into(), Relaxed);
    }

    /// Grants turns as they become due. Never returns.
    pub async fn run(&self) {
        loop {
            let next = {
                let mut state = lock(&self.state);
                state.timer = state.grant_turns(Instant::now());
                state.timer
            };
            match next {
                None => self.wake_timer.notified().await,
                Some(at) => {
                    tokio::select! {
                        () = tokio::time::sleep_until(at.into()) => {}
                        () = self.wake_timer.notified() => {}
                    }
                }
            }
        }
    }
}

/// Weight of a viewer by the reputation of its account. Unbound viewers and scores up to 500 get
/// [`DEFAULT_WEIGHT`]; above that it rises to `max_weight` percent of it at a score of 1,000.
pub fn weight(score: Option<u16>, max_weight: u32) -> u32 {
    let above = u32::from(score.unwrap_or(0).min(1000)).saturating_sub(500);
    let extra = max_weight.saturating_sub(DEFAULT_WEIGHT);
    DEFAULT_WEIGHT.saturating_add(extra.saturating_mul(above) / 500)
}

/// A PeerId that stands for all clients at an address (IPv6: one /64) which share a lane. It
/// is the hash of the address, so it is the same for each connection and no real peer's.
pub fn peer_at(addr: IpAddr) -> PeerId {
    let mut hasher = blake3::Hasher::new_derive_key("nsn shard clients without a key 1");
    hasher.update(SourcePrefix::from_ip(addr).as_bytes());
    // A PeerId of a long key is a SHA-256 multihash: code 0x12, length 32, and the hash.
    let mut bytes = vec![0x12, 32];
    bytes.extend_from_slice(hasher.finalize().as_bytes());
    // Every hash of this length is valid.
    PeerId::from_bytes(&bytes).unwrap_or_else(|_| PeerId::random())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{sync::Arc, time::Duration};

    fn pacer(total: u64) -> Arc<Pacer> {
        let rates = Rates { total, viewer: 0, burst: Duration::from_secs(1), lanes: 100 };
        let pacer = Arc::new(Pacer::new(rates));
        let timer = Arc::clone(&pacer);
        tokio::spawn(async move { timer.run().await });
        pacer
    }

    #[test]
    fn clients_at_one_address_share_a_peer_id() {
        let peer_at = |addr: &str| peer_at(addr.parse().unwrap());
        assert_eq!(peer_at("10.0.0.1"), peer_at("::ffff:10.0.0.1"));
        assert_eq!(peer_at("2001:db8::1"), peer_at("2001:db8::2"));
        assert_ne!(peer_at("2001:db8::1"), peer_at("2001:db8:0:1::1"));
        assert_ne!(peer_at("10.0.0.1"), peer_at("10.0.0.2"));
    }

    #[test]
    fn score_above_500_raises_the_weight() {
        let weights = [None, Some(0), Some(500), Some(750), Some(1000), Some(5000)];
        assert_eq!(weights.map(|score| weight(score, 300)), [100, 100, 100, 200, 300, 300]);
        assert_eq!(weight(Some(1000), 50), 100);
    }

    #[tokio::test]
    async fn unlimited_pacer_never_waits() {
        let mut ticket = Ticket::draw();
        let pacer = pacer(0);
        for _ in 0..1000 {
            pacer
                .wait_for_turn(
                    &mut ticket,
                    PeerId::random(),
                    DEFAULT_WEIGHT,
                    Priority::Play,
                    u32::MAX,
                )
                .await;
        }
        assert_eq!(pacer.busy(), 0);
        assert!(lock(&pacer.state).turns.is_empty());
    }

    #[tokio::test]
    async fn turns_follow_the_rate() {
        let mut ticket = Ticket::draw();
        let pacer = pacer(1_000_000);
        let (viewer, began) = (PeerId::random(), Instant::now());
        // The third piece waits for the debt that the first two have left: 66 ms.
        for _ in 0..3 {
            pacer.wait_for_turn(&mut ticket, viewer, DEFAULT_WEIGHT, Priority::Play, 65_536).await;
        }
        assert!(began.elapsed() >= Duration::from_millis(60), "{:?}", began.elapsed());
    }

    #[tokio::test]
    async fn waiting_piece_follows_a_new_rate() {
        let mut ticket = Ticket::draw();
        let pacer = pacer(1);
        let viewer = PeerId::random();
        pacer.wait_for_turn(&mut ticket, viewer, DEFAULT_WEIGHT, Priority::Play, u32::MAX).await;
        // This piece would wait for 136 years.
        let mut waiting =
            Box::pin(pacer.wait_for_turn(&mut ticket, viewer, DEFAULT_WEIGHT, Priority::Play, 1));
        assert!(futures::poll!(&mut waiting).is_pending());
        pacer.set_rates(1_000_000, 0);
        assert_eq!(pacer.total_rate(), 1_000_000);
        waiting.await;
        pacer.set_rates(0, 0);
        assert!(pacer.is_unlimited());
    }

    #[tokio::test]
    async fn cancelled_wait_is_removed_from_the_queue() {
        let mut ticket = Ticket::draw();
        let pacer = pacer(1);
        let viewer = PeerId::random();
        pacer.wait_for_turn(&mut ticket, viewer, DEFAULT_WEIGHT, Priority::Play, u32::MAX).await;
        let mut waiting =
            Box::pin(pacer.wait_for_turn(&mut ticket, viewer, DEFAULT_WEIGHT, Priority::Play, 1));
        assert!(futures::poll!(&mut waiting).is_pending());
        assert_eq!(pacer.busy(), 1);
        drop(waiting);
        assert_eq!(pacer.busy(), 0);
        assert!(lock(&pacer.state).turns.is_empty());
    }
}
