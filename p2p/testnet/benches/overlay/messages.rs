//! `overlay.node1000` and `overlay.cpu_vs_bare_gossipsub`: one node that receives a thousand
//! messages per second.

use crate::{
    Failure, Outcome, Outcomes,
    node::{Report, Setup},
    process::{Load, NodeProcess},
    stats::{median, quantile, real, rounded},
};
use serde_json::json;
use std::{thread::sleep, time::Duration};

/// Number of publishing peers, and their messages per second in total.
const PEERS: u32 = 100;
const RATE: u32 = 1000;
/// Payload of a message, in bytes; about 500 bytes on the wire with envelope, author and both signatures.
const SIZE: u32 = 256;
/// Time before the measurement. Peers connect within 2.5 s, 40 per second, and meshes form in the
/// next heartbeats.
const WARM: Duration = Duration::from_secs(4);
/// Time for which the load continues after the measurement.
const AFTER: Duration = Duration::from_secs(1);

/// Results of a node: of the measured period and of the whole run.
struct Run {
    /// CPU time per message that local subscribers received, in microseconds.
    cpu_us: f64,
    /// Messages that local subscribers received in the measured period.
    messages: u64,
    /// The report at the end of the measured period.
    report: Report,
    /// Of the whole run, from the first message to the last.
    published: u64,
    lost: u64,
    /// Messages forwarded to light peers in the node's meshes, and the 99th percentile of their
    /// latency in milliseconds.
    forwarded: u64,
    closed: u64,
}

fn run(bare: bool, time: Duration) -> Result<Run, Failure> {
    let setup = Setup { bare, bound: PEERS, ..Setup::tcp()? };
    let mut node = NodeProcess::start(&setup)?;
    let load = Load::start(
        &node.address,
        &format!(
            "--peers {PEERS} --ramp 40 --rate {RATE} --size {SIZE} --linger 1 --duration {}",
            (WARM + time + AFTER).as_secs()
        ),
    )?;
    sleep(WARM);
    node.reset()?;
    let before = node.report()?;
    sleep(time);
    let report = node.report()?;
    let summary = load.finish()?;
    let published = summary.count("published");
    let end = node.wait_for(Duration::from_secs(5), |r| r.delivered >= published)?;
    let messages = report.delivered - before.delivered;
    Ok(Run {
        cpu_us: real(report.cpu_us - before.cpu_us) / real(messages.max(1)),
        messages,
        report,
        published,
        lost: published.saturating_sub(end.delivered),
        forwarded: summary.count("delivered"),
        closed: summary.errors("closed") + summary.errors("stream") + summary.errors("refused"),
    })
}

/// One real node, 100 publishing peers, 1,000 messages per second.
pub(crate) fn node1000(quick: bool) -> Outcomes {
    let time = Duration::from_secs(if quick { 4 } else { 60 });
    let run = run(false, time)?;
    let detail = json!({
        "peers": PEERS,
        "published": run.published,
        "lost": run.lost,
        "missed_by_a_slow_subscriber": run.report.missed,
        "messages_per_second": rounded(real(run.messages) / time.as_secs_f64()),
        "forwarded_to_the_mesh": run.forwarded,
        "connections_closed": run.closed,
        "handling_p50_ms": rounded(run.report.p50_ms),
        "handling_p95_ms": rounded(run.report.p95_ms),
        "handling_max_ms": rounded(run.report.max_ms),
        "cpu_us_per_message": rounded(run.cpu_us),
        "seconds": time.as_secs(),
    });
    Ok(vec![
        Outcome {
            bench: "overlay.node1000",
            value: rounded(run.report.p99_ms),
            unit: "ms",
            better: "lower",
            target: Some(50.0),
            detail,
        },
        Outcome {
            bench: "overlay.node1000.lost",
            value: real(run.lost),
            unit: "messages",
            better: "lower",
            target: Some(0.0),
            detail: json!({ "published": run.published }),
        },
    ])
}

/// Alternates between the overlay and gossipsub alone, with the same load.
pub(crate) fn cpu_vs_bare(quick: bool) -> Outcomes {
    // Single short rounds differ by more than the tolerance of `scripts/bench.sh --check`.
    let rounds = if quick { 3 } else { 5 };
    let time = Duration::from_secs(if quick { 3 } else { 20 });
    let (mut ours, mut bare, mut ratios) = (Vec::new(), Vec::new(), Vec::new());
    let mut lost = [0, 0];
    for _ in 0..rounds {
        let (our, base) = (run(false, time)?, run(true, time)?);
        ours.push(our.cpu_us);
        bare.push(base.cpu_us);
        ratios.push(our.cpu_us / base.cpu_us);
        lost = [lost[0] + our.lost, lost[1] + base.lost];
    }
    let (our, base) = (median(&mut ours), median(&mut bare));
    Ok(vec![Outcome {
        bench: "overlay.cpu_vs_bare_gossipsub",
        value: rounded(our / base),
        unit: "x bare gossipsub",
        better: "lower",
        target: Some(1.2),
        detail: json!({
            "rounds": rounds,
            "seconds": time.as_secs(),
            "overlay_us_per_message": rounded(our),
            "bare_us_per_message": rounded(base),
            "least_ratio": rounded(quantile(&mut ratios, 0.0)),
            "largest_ratio": rounded(quantile(&mut ratios, 1.0)),
            "overlay_lost": lost[0],
            "bare_lost": lost[1],
        }),
    }])
}
