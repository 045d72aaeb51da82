//! Shares the uplink among the viewers on the internet: reads their connections, and paces them at the
//! rate of the [`Governor`].

use crate::{
    Pacer, Rates,
    governor::{Governor, INTERVAL, Sample},
    lock,
    saturation::{Losses, Saturation},
};
use nsn_base::{
    AddressPolicy,
    address::IpGroup,
    clock::tick,
    uplink::{Reading, Uplink, UplinkTracker},
};
use std::{
    collections::HashMap,
    net::IpAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

/// Bytes between two readings from which on a connection counts as carrying data. Its round-trip time is
/// out of date otherwise.
const MIN_BYTES: u64 = 2400;

/// Pieces per second of the rate. A piece is queued at once, so it must not cause a delay that counts.
const PIECES_PER_SECOND: u64 = 200;

/// Smallest piece in bytes: two packets, which TCP acknowledges at once.
const MIN_PIECE: u64 = 3000;

/// What the transport knows of a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PathStats {
    /// Bytes acknowledged since the connection began.
    pub acknowledged: u64,
    /// Packets lost since then.
    pub lost: u64,
    /// Smoothed round-trip time.
    pub rtt: Duration,
    /// Lowest round-trip time.
    pub min_rtt: Duration,
}

struct Path {
    ip: IpAddr,
    read: Box<dyn Fn() -> Option<PathStats> + Send + Sync>,
    acknowledged: AtomicU64,
    lost: AtomicU64,
}

/// Paces the viewers on the internet. Takes 150 bytes for each of their connections.
pub struct UplinkPacer {
    /// Has a rate while the uplink limits it.
    pub pacer: Pacer,
    paths: Mutex<HashMap<u64, Arc<Path>>>,
    next_id: AtomicU64,
    capacity: AtomicU64,
    saturation: AtomicU64,
    /// Bytes since the last reading that were sent without a watched connection.
    unwatched: AtomicU64,
}

/// Has a connection read until it is dropped.
pub struct PathGuard(Arc<UplinkPacer>, u64);

impl Drop for PathGuard {
    fn drop(&mut self) {
        lock(&self.0.paths).remove(&self.1);
    }
}

/// Whether a viewer at this address is served through the uplink. Those without one, which come through
/// the overlay, mostly are.
pub fn uses_uplink(ip: Option<IpAddr>) -> bool {
    ip.is_none_or(|ip| AddressPolicy::Global.allows_ip(ip))
}

impl UplinkPacer {
    /// A pacer without a rate, for at most `lanes` idle viewers.
    pub fn new(lanes: usize) -> Arc<Self> {
        let pacer = Pacer::new(Rates { total: 0, viewer: 0, burst: Duration::ZERO, lanes });
        let (paths, next_id, capacity) = Default::default();
        Arc::new(Self {
            pacer,
            paths,
            next_id,
            capacity,
            saturation: AtomicU64::new(0),
            unwatched: AtomicU64::new(0),
        })
    }

    /// Has the connection of a viewer read by `read`, unless the viewer is in a private network.
    pub fn watch(
        self: &Arc<Self>,
        ip: IpAddr,
        read: impl Fn() -> Option<PathStats> + Send + Sync + 'static,
    ) -> Option<PathGuard> {
        uses_uplink(Some(ip)).then(|| {
            let id = self.next_id.fetch_add(1, Relaxed);
            let path = Path {
                ip,
                read: Box::new(read),
                acknowledged: AtomicU64::new(0),
                lost: AtomicU64::new(0),
            };
            lock(&self.paths).insert(id, Arc::new(path));
            PathGuard(Arc::clone(self), id)
        })
    }

    /// Counts bytes that are sent over the overlay, whose connections cannot be read.
    pub fn count_unwatched(&self, bytes: u64) {
        self.unwatched.fetch_add(bytes, Relaxed);
    }

    /// What the uplink carries, in bytes per second; 0 unless that is certain.
    pub fn capacity(&self) -> u64 {
        self.capacity.load(Relaxed)
    }

    /// The rate at which the uplink has dropped packets lately, in bytes per second; 0 if it has not.
    pub fn saturation(&self) -> u64 {
        self.saturation.load(Relaxed)
    }

    /// Maximum length of a piece in bytes.
    pub fn piece_len(&self) -> usize {
        let len = Some(self.pacer.total_rate()).filter(|rate| *rate > 0);
        let len =
            len.and_then(|rate| usize::try_from((rate / PIECES_PER_SECOND).max(MIN_PIECE)).ok());
        len.unwrap_or(usize::MAX)
    }

    /// Follows the uplink. Never returns. `report` gets the rate after each reading, 0 for none.
    /// Readings are skipped while `is_late`: without CPU time, round trips seem long too.
    ///
    /// [`Self::pacer`] has to run in another task, since a reading of 20,000 sockets takes 40 ms.
    pub async fn govern(&self, is_late: impl Fn() -> bool, report: impl Fn(u64)) {
        let mut uplink = UplinkTracker::new(Reading::now(Uplink::read()));
        let mut governor = Governor::default();
        let mut last = Instant::now();
        let mut saturation = Saturation::default();
        loop {
            tick(INTERVAL).await;
            if uplink.on_reading(Reading::now(Uplink::read())).is_some() {
                governor = Governor::default();
            }
            let elapsed = std::mem::replace(&mut last, Instant::now()).elapsed();
            let millis = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX).max(1);
            let per_second = |bytes: u64| bytes.saturating_mul(1000) / millis;
            let mut losses = Losses::default();
            let samples = self.read(per_second, &mut losses);
            self.saturation.store(saturation.on_reading(&losses), Relaxed);
            let granted = self.pacer.take_granted();
            let unwatched = per_second(self.unwatched.swap(0, Relaxed));
            if !is_late() {
                governor.on_reading(&samples, per_second(granted), unwatched);
            }
            let rate = governor.rate().unwrap_or(0);
            self.pacer.adjust_total_rate(rate);
            self.capacity.store(governor.capacity().unwrap_or(0), Relaxed);
            report(rate);
        }
    }

    fn read(&self, per_second: impl Fn(u64) -> u64, losses: &mut Losses) -> Vec<Sample> {
        // Copied, so that new connections do not wait for the system calls.
        let paths: Vec<_> = lock(&self.paths).values().cloned().collect();
        let sample = |path: Arc<Path>| {
            let PathStats { acknowledged, lost, rtt, min_rtt } = (path.read)()?;
            let bytes = acknowledged.saturating_sub(path.acknowledged.swap(acknowledged, Relaxed));
            let acknowledged = if bytes < MIN_BYTES { 0 } else { per_second(bytes) };

            let network = (acknowledged > 0).then(|| IpGroup::from_ip(path.ip));
            let has_lost = lost > path.lost.swap(lost, Relaxed);
            losses.acknowledged += acknowledged;
            losses.active.extend(network);
            losses.losing.extend(network.filter(|_| has_lost));
            Some(Sample { ip: path.ip, acknowledged, rtt, min_rtt })
        };
        paths.into_iter().filter_map(sample).collect()
    }
}
