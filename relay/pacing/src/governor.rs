//! Finds the rate of the uplink from the queueing delay of viewers' connections. Pure: no clock or I/O.
//!
//! A full uplink queues packets in the router, where the viewer with the most connections gets the most,
//! and blocks wait behind video. Sending a little less than the uplink carries moves that queue into
//! the fair queue of this node.
//!
//! Delay that most networks have in common counts as the uplink's. The governor then cuts the rate. If
//! the delay ends, the queue was this node's, and the rate stays near what was acknowledged. If it
//! does not, the cut is undone and that much delay is ignored. Without common delay there is no rate.

use nsn_base::address::{IpGroup, SourcePrefix};
use std::{
    collections::{BTreeSet, HashMap, VecDeque},
    net::IpAddr,
    time::Duration,
};

/// Time between two readings.
pub(crate) const INTERVAL: Duration = Duration::from_millis(500);

/// Delay from which on the uplink counts as full, and below which its queue counts as empty.
const HIGH_DELAY: Duration = Duration::from_millis(25);
const LOW_DELAY: Duration = Duration::from_millis(12);

/// Delay from which on a cut that has no effect is deepened.
const SEVERE_DELAY: Duration = Duration::from_millis(50);

/// Consecutive readings with a high delay that cause a cut. One is enough while the rate rises fast.
const HIGH_READINGS: usize = 3;

/// Consecutive readings of a cut without an effect, after which the delay is not this node's.
const FOREIGN_READINGS: u32 = 5;

/// Readings without a high delay after which the rate is dropped: five minutes.
const CALM_READINGS: u32 = 600;

/// Networks from which on their common delay is certainly that of the uplink. Fewer may each have a
/// slow line of their own.
const CERTAIN_NETWORKS: usize = 4;

/// Lowest rate, in bytes per second: 256 kbit/s.
const MIN_RATE: u64 = 32_000;

/// Share of the capacity before, in thousandths, below which a new one is taken for a dip.
const DIP_SHARE: u64 = 700;

/// Readings for which the end of a dip is looked for: one minute.
const DIP_READINGS: u32 = 120;

/// Growth of the rate per reading during a dip, in thousandths: after a cut, and at most.
const MIN_DIP_GROWTH: u64 = 100;
const MAX_DIP_GROWTH: u64 = 1000;

/// What a connection has done since the last reading.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sample {
    /// Address of the viewer.
    pub(crate) ip: IpAddr,
    /// Acknowledged bytes per second; 0 if it carried no data.
    pub(crate) acknowledged: u64,
    /// Smoothed round-trip time.
    pub(crate) rtt: Duration,
    /// Lowest round-trip time of the connection.
    pub(crate) min_rtt: Duration,
}

/// A rate that was found.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Estimate {
    /// Bytes per second that may be sent.
    rate: u64,
    /// Bytes per second that were acknowledged while the uplink was full.
    capacity: u64,
    /// The networks whose delay showed it; `None` if there were [`CERTAIN_NETWORKS`].
    witnesses: Option<BTreeSet<IpGroup>>,
    /// Whether another network has come since, which must not be held to the rate of slow lines. The rate
    /// is not dropped at once, since that would fill all send buffers.
    is_doubted: bool,
    /// Whether the capacity is much lower than the one before. The viewers may only have read less.
    has_dropped: bool,
}

/// A cut that waits for the queue to drain.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Cut {
    estimate: Estimate,
    /// Consecutive readings in which no backlog has left and the delay has not fallen.
    quiet: u32,
    /// Lowest delay since it began.
    lowest: Duration,
    /// Readings of which the capacity is the mean.
    readings: u64,
}

/// A sudden loss of capacity, which mostly ends within seconds: a disturbed radio link, or another
/// machine's upload.
#[derive(Clone, Copy, Debug)]
struct Dip {
    /// The capacity before, in bytes per second.
    capacity: u64,
    /// Growth of the rate at the next reading without delay, in thousandths. It doubles each time.
    growth: u64,
    readings_left: u32,
}

impl Dip {
    fn aged(self) -> Option<Self> {
        Some(Self { readings_left: self.readings_left.checked_sub(1)?, ..self })
    }

    /// Raises an estimate towards the capacity before. Returns the dip unless that is reached.
    fn recover(self, estimate: &mut Estimate) -> Option<Self> {
        let before = per_mille(self.capacity, 930);
        if estimate.rate >= before {
            estimate.capacity = estimate.capacity.max(self.capacity);
            estimate.has_dropped = false;
            return None;
        }

        estimate.rate = per_mille(estimate.rate, 1000 + self.growth).min(before);
        Some(Self { growth: (2 * self.growth).min(MAX_DIP_GROWTH), ..self })
    }
}

/// Decides the rate at which viewers on the internet are served.
#[derive(Clone, Debug, Default)]
pub(crate) struct Governor {
    estimate: Option<Estimate>,
    cut: Option<Cut>,
    dip: Option<Dip>,
    /// Acknowledged rates of the last consecutive readings with a high delay.
    high: VecDeque<u64>,
    calm: u32,
    /// Delay that a cut did not end.
    foreign_delay: Duration,
    /// Highest acknowledged rate of any reading.
    peak: u64,
}

impl Governor {
    /// The rate in bytes per second, if the uplink limits it.
    pub(crate) fn rate(&self) -> Option<u64> {
        self.current().map(|estimate| estimate.rate)
    }

    /// What the uplink carries in bytes per second, if enough networks have shown that.
    pub(crate) fn capacity(&self) -> Option<u64> {
        self.estimate.as_ref().filter(|it| it.witnesses.is_none()).map(|it| it.capacity)
    }

    fn current(&self) -> Option<&Estimate> {
        self.cut.as_ref().map(|cut| &cut.estimate).or(self.estimate.as_ref())
    }

    /// Handles a reading of all connections. `granted` is the rate at which turns were granted since the
    /// last one, and `unwatched` what was sent beside the samples, both in bytes per second.
    pub(crate) fn on_reading(&mut self, samples: &[Sample], granted: u64, unwatched: u64) {
        let acknowledged =
            samples.iter().map(|sample| sample.acknowledged).sum::<u64>() + unwatched;
        self.dip = self.dip.and_then(Dip::aged);
        self.peak = self.peak.max(acknowledged);
        let delays = delays_by_network(samples);
        self.estimate.take_if(|_| self.calm >= CALM_READINGS);
        if let Some(Estimate { witnesses: Some(witnesses), is_doubted, .. }) = &mut self.estimate {
            *is_doubted |= delays.keys().any(|network| !witnesses.contains(network));
        }
        self.calm = self.calm.saturating_add(1);
        let Some(common) = lower_quartile(delays.values().copied().collect()) else {
            // Nothing was sent, so the reading says nothing about the queue.
            self.cut = None;
            return self.high.clear();
        };
        self.foreign_delay = self.foreign_delay.min(common);
        let delay = common.saturating_sub(self.foreign_delay);
        if let Some(cut) = self.cut.take() {
            return self.continue_cut(cut, delay, acknowledged);
        }
        if delay > HIGH_DELAY {
            self.high.push_back(acknowledged);
            let is_doubted = self.estimate.as_ref().is_some_and(|it| it.is_doubted);
            if self.high.len() >= HIGH_READINGS || is_doubted || self.dip.is_some() {
                self.begin_cut(delays.into_keys().collect(), delay);
            }
            return;
        }
        self.high.clear();
        if let Some(dip) = self.dip
            && let Some(estimate) = self.estimate.as_mut().filter(|it| !it.is_doubted)
        {
            if delay < LOW_DELAY && granted >= per_mille(estimate.rate, 500) {
                self.dip = dip.recover(estimate);
            }
            return;
        }
        if let Some(Estimate { rate, capacity, is_doubted, has_dropped, .. }) = &mut self.estimate
            && delay < LOW_DELAY
            && (if *is_doubted { acknowledged } else { granted }) >= per_mille(*rate, 850)
        {
            // Slowly near the known capacity, quickly once the uplink has become faster.
            let is_near = *rate < per_mille(*capacity, 1030) && !*has_dropped;
            let growth = if is_near { 1003 } else { 1025 };
            *rate = per_mille(*rate, if *is_doubted { 1500 } else { growth });
        }
        self.estimate.take_if(|it| it.is_doubted && it.rate / 3 > it.capacity);
    }

    fn begin_cut(&mut self, networks: BTreeSet<IpGroup>, delay: Duration) {
        let readings = u64::try_from(self.high.len()).unwrap_or(1);
        let capacity = self.high.drain(..).sum::<u64>() / readings;
        let was_certain = self.capacity().is_some_and(|known| capacity >= per_mille(known, 850));
        let witnesses = (networks.len() < CERTAIN_NETWORKS && !was_certain).then_some(networks);
        // The uplink has carried much more before, so these few viewers have slow lines.
        if witnesses.is_some() && capacity < self.peak / 2 && self.estimate.is_none() {
            return;
        }
        // A rate that was nearly right leaves a short queue. Otherwise send buffers are full too.
        let is_near = self.rate().is_some_and(|rate| capacity >= per_mille(rate, 850));
        let rate = per_mille(capacity, if is_near { 800 } else { 500 }).max(MIN_RATE);
        let estimate =
            Estimate { rate, capacity, witnesses, is_doubted: false, has_dropped: false };
        (self.cut, self.calm) = (Some(Cut { estimate, quiet: 0, lowest: delay, readings }), 0);
    }

    /// Begins or continues a dip if a cut has ended with much less capacity than there was.
    fn note_dip(&mut self, capacity: u64) {
        let before = self.estimate.as_ref().map_or(self.peak, |estimate| estimate.capacity);
        let new = Dip { capacity: before, growth: MIN_DIP_GROWTH, readings_left: DIP_READINGS };
        let dip = self.dip.map_or(new, |dip| Dip { growth: MIN_DIP_GROWTH, ..dip });
        self.dip = (capacity < per_mille(dip.capacity, DIP_SHARE)).then_some(dip);
    }

    fn continue_cut(&mut self, cut: Cut, delay: Duration, acknowledged: u64) {
        let Cut { mut estimate, quiet, lowest, mut readings } = cut;
        // Smoothed round-trip times follow an empty queue only after some readings.
        let is_falling = delay < lowest * 4 / 5;
        if delay > SEVERE_DELAY && !is_falling && acknowledged > per_mille(estimate.rate, 1050) {
            // Send buffers keep the uplink full, so the reading corrects the capacity: QUIC counts lost
            // bytes as acknowledged until it notices the loss. New viewers would starve during a mild cut.
            estimate.capacity = (estimate.capacity * readings + acknowledged) / (readings + 1);
            readings += 1;
            estimate.rate = (estimate.capacity / 2).max(MIN_RATE);
        }
        let has_backlog = acknowledged > per_mille(estimate.rate, 1150);
        let quiet = if has_backlog || is_falling { 0 } else { quiet + 1 };
        if delay < LOW_DELAY {
            let rate = per_mille(estimate.capacity, 930).max(MIN_RATE);
            let has_dropped = self.capacity().is_some_and(|known| rate < per_mille(known, 850));
            self.note_dip(estimate.capacity);
            self.estimate = Some(Estimate { rate, has_dropped, ..estimate });
        } else if quiet >= FOREIGN_READINGS {
            self.foreign_delay += delay;
        } else {
            self.cut = Some(Cut { estimate, quiet, lowest: lowest.min(delay), readings });
        }
    }
}

/// The least queueing delay in each network that carries data. A connection that began behind a queue
/// has never seen the lowest round-trip time, so those of one address share it.
fn delays_by_network(samples: &[Sample]) -> HashMap<IpGroup, Duration> {
    let mut lowest = HashMap::new();
    for sample in samples {
        let known = lowest.entry(SourcePrefix::from_ip(sample.ip)).or_insert(sample.min_rtt);
        *known = sample.min_rtt.min(*known);
    }
    let mut delays = HashMap::new();
    for sample in samples.iter().filter(|sample| sample.acknowledged > 0) {
        let min_rtt = lowest.get(&SourcePrefix::from_ip(sample.ip)).unwrap_or(&sample.min_rtt);
        let delay = sample.rtt.saturating_sub(*min_rtt);
        let known = delays.entry(IpGroup::from_ip(sample.ip)).or_insert(delay);
        *known = delay.min(*known);
    }
    delays
}

fn lower_quartile(mut delays: Vec<Duration>) -> Option<Duration> {
    delays.sort_unstable();
    delays.get(delays.len() / 4).copied()
}

fn per_mille(rate: u64, share: u64) -> u64 {
    rate.saturating_mul(share) / 1000
}

#[cfg(test)]
mod tests {
    use super::*;

    const MBIT: u64 = 125_000;

    fn sample(network: u8, acknowledged: u64, delay_ms: u64) -> Sample {
        let (ip, min_rtt) = ([11, network, 0, 1].into(), Duration::from_millis(20));
        Sample { ip, acknowledged, rtt: min_rtt + Duration::from_millis(delay_ms), min_rtt }
    }

    /// A line with a buffer, and viewers that take all that they get.
    struct Line {
        governor: Governor,
        capacity: u64,
        /// Bytes in the router's buffer, which holds those of 400 ms.
        queue: u64,
        networks: u8,
        foreign_ms: u64,
    }

    impl Line {
        fn new(capacity: u64, networks: u8) -> Self {
            Self { governor: Governor::default(), capacity, queue: 0, networks, foreign_ms: 0 }
        }

        /// Runs for some seconds. Returns the use of the line in percent, and the median delay in ms.
        fn run(&mut self, seconds: u64) -> (u64, u64) {
            let (mut sent, mut delays) = (0, Vec::new());
            for _ in 0..2 * seconds {
                let offered = self.governor.rate().unwrap_or(2 * self.capacity);
                let left = (self.queue + offered / 2).min(self.capacity / 2);
                self.queue = (self.queue + offered / 2 - left).min(self.capacity * 2 / 5);
                let delay = self.queue * 1000 / self.capacity;
                let acknowledged = 2 * left / u64::from(self.networks);
                let sample = |n| sample(n, acknowledged, delay + self.foreign_ms);
                let samples: Vec<_> = (0..self.networks).map(sample).collect();
                self.governor.on_reading(&samples, offered, 0);
                sent += left;
                delays.push(delay);
            }
            delays.sort_unstable();
            (sent * 100 / seconds / self.capacity, delays[delays.len() / 2])
        }

        #[track_caller]
        fn assert_settles_within(&mut self, seconds: u64) {
            self.run(seconds);
            let (used, delay) = self.run(120);
            assert!(used >= 90 && delay < 12, "{used} %, {delay} ms at {}", self.capacity);
        }
    }

    #[test]
    fn line_is_used_without_a_queue_as_its_capacity_changes() {
        for networks in [1, 3, 11] {
            let mut line = Line::new(20 * MBIT, networks);
            line.assert_settles_within(5);
            line.capacity = 8 * MBIT;
            line.assert_settles_within(5);
            line.capacity = 40 * MBIT;
            line.assert_settles_within(60);
            assert_eq!(line.governor.capacity().is_some(), networks == 11);
        }
    }

    #[test]
    fn capacity_that_was_too_low_is_corrected_soon() {
        let mut line = Line::new(20 * MBIT, 11);
        line.run(10);
        for delay in [40, 40, 40, 5] {
            line.governor.on_reading(&[0, 1, 2, 3].map(|n| sample(n, 3 * MBIT, delay)), 0, 0);
        }
        assert_eq!(line.governor.capacity(), Some(12 * MBIT));
        assert!(line.run(30).0 >= 85);
    }

    #[test]
    fn cut_is_undone_if_the_delay_stays() {
        let mut line = Line::new(20 * MBIT, 11);
        line.run(30);
        line.foreign_ms = 80;
        line.assert_settles_within(10);
    }

    #[test]
    fn cut_lasts_until_the_send_buffers_are_empty() {
        let mut line = Line::new(20 * MBIT, 11);
        line.run(10);
        let mut kbit_after = |mbit: u64, delays: &[u64]| {
            for delay in delays {
                line.governor.on_reading(&[sample(0, mbit * MBIT, *delay)], 0, 0);
            }
            line.governor.rate().unwrap() * 1000 / MBIT
        };
        assert_eq!(kbit_after(22, &[40, 70, 85]), 17_600);
        assert_eq!(kbit_after(19, &[90; 3]), 10_250);
        assert_eq!(kbit_after(10, &[80, 60, 45, 33, 24, 18]), 10_250);
        assert_eq!(kbit_after(10, &[5]), 19_065);
    }

    #[test]
    fn new_networks_overfill_the_line_for_one_reading() {
        let mut line = Line::new(20 * MBIT, 1);
        line.run(10);
        line.networks = 11;
        line.run(1);
        assert_eq!(line.governor.rate().map(|rate| rate.div_ceil(MBIT)), Some(10));
        line.assert_settles_within(1);
    }

    #[test]
    fn slow_viewers_do_not_limit_a_fast_line() {
        let mut governor = Governor::default();
        let (slow, fast) = (sample(1, MBIT, 300), sample(2, 100 * MBIT, 1));
        (0..3).for_each(|_| governor.on_reading(&[slow], 0, 0));
        governor.on_reading(&[sample(1, MBIT / 2, 1)], 0, 0);
        assert!(governor.rate().is_some() && governor.capacity().is_none(), "it may be the uplink");
        (0..4).for_each(|_| governor.on_reading(&[slow, fast], u64::MAX, 0));
        assert_eq!(governor.rate(), None, "another network has come");
        (0..100).for_each(|_| governor.on_reading(&[slow], 0, 0));
        assert_eq!(governor.rate(), None, "the line has carried more");
    }

    #[test]
    fn rate_ends_when_the_uplink_is_never_full() {
        let mut line = Line::new(20 * MBIT, 11);
        line.run(10);
        (0..=CALM_READINGS).for_each(|_| line.governor.on_reading(&[], 0, 0));
        assert_eq!(line.governor.rate(), None);
    }

    #[test]
    fn rate_returns_within_seconds_after_a_dip() {
        for networks in [1, 11] {
            for seconds in [2, 5, 8, 30] {
                let mut line = Line::new(20 * MBIT, networks);
                line.run(10);
                line.capacity = 2 * MBIT;
                line.run(seconds);
                line.capacity = 20 * MBIT;
                line.run(4);
                assert!(line.run(5).0 >= 85, "{networks} networks, {seconds} s");
            }
        }
    }

    #[test]
    fn bytes_over_the_overlay_count_as_capacity() {
        let mut governor = Governor::default();
        for delay in [40, 40, 40, 5] {
            governor.on_reading(&[sample(0, MBIT, delay)], 0, 9 * MBIT);
        }
        assert_eq!(governor.rate(), Some(per_mille(10 * MBIT, 930)));
    }
}
