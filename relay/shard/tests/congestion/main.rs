//! The default congestion controller on simulated lines.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "for tests")]

mod network;

use network::Network;
use nsn_shard::{
    testing::line::LinkProfile,
    transport::Congestion::{Cubic, LossTolerant},
};
use std::time::Duration;

/// A line without faults.
fn clean(mbit: u64, rtt_ms: u64, queue_ms: u64) -> LinkProfile {
    let rate = mbit * 125_000;
    let delay = Duration::from_millis(rtt_ms) / 2;
    LinkProfile { rate: Some(rate), queue: rate * queue_ms / 1000, ..LinkProfile::delay(delay) }
}

fn lossy() -> LinkProfile {
    LinkProfile { loss: 0.01, ..clean(20, 100, 100) }
}

#[test]
fn random_faults_leave_most_of_the_line() {
    let reordering = LinkProfile { reordering: 0.01, ..clean(20, 100, 100) };
    let jitter = LinkProfile { jitter: Duration::from_millis(5), ..lossy() };
    let far = LinkProfile { loss: 0.02, ..clean(20, 250, 250) };
    for (seed, link) in (1..).zip([lossy(), reordering, jitter, far]) {
        let mbit = Network::new(link, &[LossTolerant], seed).run(15.0)[0];
        assert!(mbit > 12.0, "{mbit} Mbit/s on {link:?}");
    }
    assert!(Network::new(lossy(), &[Cubic], 1).run(15.0)[0] < 4.0, "`cubic` is quinn's");
}

#[test]
fn cubic_keeps_its_share_of_a_clean_line() {
    for link in [clean(20, 40, 50), clean(20, 100, 100), clean(20, 100, 10)] {
        let beside_cubic = Network::new(link, &[Cubic, Cubic], 1).run(20.0)[1];
        let mut network = Network::new(link, &[LossTolerant, Cubic], 1);
        let mbit = network.run(20.0)[1];
        assert!(mbit > 0.6 * beside_cubic, "{mbit} instead of {beside_cubic} Mbit/s on {link:?}");
        assert!(network.dropped_percent() < 4.0, "{link:?}");
    }
}

#[test]
fn short_queues_are_not_flooded() {
    let short = clean(20, 100, 10);
    for (link, most) in
        [(short, 4.0), (LinkProfile { loss: 0.01, ..short }, 6.0), (clean(20, 100, 3), 6.0)]
    {
        let mut network = Network::new(link, &[LossTolerant], 1);
        assert!(network.run(20.0)[0] > 10.0, "{link:?}");
        assert!(network.dropped_percent() < most, "{} % on {link:?}", network.dropped_percent());
    }
}

#[test]
fn several_senders_share_a_lossy_line() {
    let mut network = Network::new(lossy(), &[LossTolerant; 4], 1);
    let rates = network.run(30.0);
    assert!(rates.iter().all(|mbit| *mbit > 1.2) && rates.iter().sum::<f64>() > 16.0, "{rates:?}");
    assert!(network.dropped_percent() < 4.0);
}

#[test]
fn rate_returns_after_the_path_has_changed() {
    let mut network =
        Network::new(LinkProfile { loss: 0.01, ..clean(20, 40, 100) }, &[LossTolerant], 1);
    network.run(5.0);
    network.link = lossy();
    network.run(22.0);
    assert!(network.run(5.0)[0] > 14.0, "a longer route");

    network.link.loss = 1.0;
    network.run(2.0);
    network.link = lossy();
    network.run(6.0);
    assert!(network.run(5.0)[0] > 14.0, "an outage");
}

#[test]
fn window_outlasts_a_pause_but_not_idleness() {
    let mut network = Network::new(lossy(), &[LossTolerant], 1);
    let mut window_after = |bytes, seconds| {
        network.flows[0].backlog = bytes;
        network.run(seconds);
        network.flows[0].window()
    };

    let busy = window_after(10_000_000, 8.0);
    assert!(busy > 150_000);
    for _ in 0..5 {
        assert!(window_after(5000, 1.0) > busy / 2);
    }

    window_after(0, 40.0);
    assert!(window_after(5000, 1.0) < busy / 4);
}
