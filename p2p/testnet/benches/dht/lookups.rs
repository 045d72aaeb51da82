//! `dht.lookup.n10`, `.n100`, `.n1000`, `.n10000`: cost of a lookup in growing networks, and
//! success while a quarter of the nodes vanishes.

use crate::{
    Failure, Outcome, Outcomes,
    net::{Work, announce, at_rest, block_on, key, quiet},
    stats::rounded,
};
use futures::{StreamExt, TryStreamExt, stream};
use nsn_p2p::Config;
use nsn_testnet::{
    Node, Testnet,
    sim::{Churn, LookupReport, Scenario, Spread, lookups},
};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    io::{Write as _, stderr},
    time::{Duration, Instant},
};
use tokio::time::{Instant as Clock, sleep_until};

/// Fraction of nodes that vanish, and the period in which they do.
const VANISHING: f64 = 0.25;
const WITHIN: Duration = Duration::from_secs(60);
/// Targets: fraction of successful lookups without churn, and with it.
const ALL: f64 = 1.0;
const MOST: f64 = 0.99;

/// Tolerated relative difference of hops and messages between simulation and real nodes.
const TOLERANCE: f64 = 0.25;
/// Smallest network for which they are compared.
const COMPARED_FROM: u32 = 100;

/// Target: additional messages per lookup when the network doubles; one more request, and one on a
/// parallel path.
const EACH_DOUBLING: f64 = 4.0;

/// Keys that are announced at the same time, each by another node.
const ANNOUNCED_AT_ONCE: usize = 20;

/// Settings for networks with at least `MANY` real nodes. Idle connections are closed after `IDLE`,
/// about the default, because all connections together would not fit into memory. Meshes must form
/// within that time, since mesh membership is what keeps a connection. Otherwise nodes would lose
/// their peers repeatedly and search for others all the time.
const MANY: u32 = 500;
const IDLE: Duration = Duration::from_secs(12);
const MESHES: Duration = Duration::from_secs(4);

/// Interval of table maintenance in such networks. The nodes start together and would refresh their
/// tables at the same time, which occupies the cores for minutes.
const UPKEEP: Duration = Duration::from_secs(3600);

/// A network size and its measurement.
struct Size {
    nodes: u32,
    /// Number of lookups, simulated and by real nodes.
    simulated: usize,
    asked: usize,
    /// Period in which real nodes vanish.
    within: Duration,
}

/// Measures a network of `nodes` nodes. `asked` is the number of lookups by real nodes, with
/// `--quick` and without.
pub(crate) fn run(nodes: u32, asked: [usize; 2], quick: bool) -> Outcomes {
    let [few, many] = asked;
    measure(&match quick {
        true => Size {
            nodes,
            simulated: if nodes > 1_000 { 200 } else { 500 },
            asked: few,
            within: WITHIN / 12,
        },
        false => Size { nodes, simulated: 2_000, asked: many, within: WITHIN },
    })
}

/// Simulation: additional messages per lookup for each doubling of the network, from 100 to 1,000
/// and from 1,000 to 10,000 nodes.
pub(crate) fn growth(quick: bool) -> Outcomes {
    let count = if quick { 200 } else { 2_000 };
    let mut reports = Vec::new();
    for nodes in [100, 1_000, 10_000] {
        writeln!(stderr(), "  {nodes} nodes simulated ...")?;
        reports.push(lookups(&Scenario { nodes, ..Scenario::default() }, count));
    }
    let doublings = 10_f64.log2();
    let more = |of: fn(&LookupReport) -> f64| -> Vec<f64> {
        let steps = reports.iter().zip(reports.iter().skip(1));
        steps.map(|(few, many)| rounded((of(many) - of(few)) / doublings)).collect()
    };
    let messages = more(|report| report.messages.mean);
    let most = messages.iter().copied().fold(f64::MIN, f64::max);
    Ok(vec![Outcome {
        bench: "dht.lookup.growth",
        value: most,
        unit: "messages more with twice the nodes",
        better: "lower",
        target: Some(EACH_DOUBLING),
        detail: json!({
            "how": "simulated, from 100 nodes to 1,000 and from there to 10,000",
            "messages": messages,
            "hops": more(|report| report.hops.mean),
            "announcing_messages": more(|report| report.nearest_messages.mean),
        }),
    }])
}

fn measure(size: &Size) -> Outcomes {
    let name = |suffix: &str| &*format!("dht.lookup.n{}{suffix}", size.nodes).leak();
    let scenario = Scenario { nodes: size.nodes.try_into()?, ..Scenario::default() };
    writeln!(stderr(), "  {} nodes simulated ...", size.nodes)?;
    let without_churn = lookups(&scenario, size.simulated);
    let churn = Some(Churn { share: VANISHING, within: WITHIN });
    let churned = lookups(&Scenario { churn, ..scenario }, size.simulated);
    let (mut before, mut after, mut failed) = (None, None, None);
    if size.asked > 0 {
        // If the run with real nodes fails, the simulated results are still reported.
        match block_on(real(size)) {
            Ok((without_churn, churned)) => (before, after) = (Some(without_churn), Some(churned)),
            Err(error) => failed = Some(error.to_string()),
        }
    }
    let detail = |report: &LookupReport, real: Option<&LookupResults>| {
        json!({
            "nodes": size.nodes,
            "real": real.map(LookupResults::to_json),
            "real_failed": failed,
            "simulated": report,
            "simulated_hops_a_bit": rounded(report.hops.mean / f64::from(size.nodes).log2()),
            "real_vs_simulated": real.map(|real| json!({
                "hops": rounded(real.hops() / report.hops.mean),
                "messages": rounded(real.messages() / report.messages.mean),
            })),
        })
    };
    let found = |real: Option<&LookupResults>, report: &LookupReport| {
        rounded(real.map_or_else(|| report.success(), LookupResults::success))
    };
    let mut outcomes = vec![
        Outcome {
            bench: name(""),
            value: found(before.as_ref(), &without_churn),
            unit: "share found",
            better: "higher",
            target: Some(ALL),
            detail: detail(&without_churn, before.as_ref()),
        },
        Outcome {
            bench: name(".churn"),
            value: found(after.as_ref(), &churned),
            unit: "share found",
            better: "higher",
            target: Some(MOST),
            detail: detail(&churned, after.as_ref()),
        },
    ];
    if let Some(real) = before.as_ref().filter(|_| size.nodes >= COMPARED_FROM) {
        let difference = |real: f64, simulated: f64| rounded((real / simulated - 1.0).abs());
        let hops = difference(real.hops(), without_churn.hops.mean);
        let messages = difference(real.messages(), without_churn.messages.mean);
        outcomes.push(Outcome {
            bench: name(".simulation_off"),
            value: hops.max(messages),
            unit: "x what real nodes take",
            better: "lower",
            target: Some(TOLERANCE),
            detail: json!({ "nodes": size.nodes, "hops": hops, "messages": messages }),
        });
    }
    Ok(outcomes)
}

/// Results of lookups by real nodes.
#[derive(Default)]
struct LookupResults {
    asked: usize,
    found: usize,
    /// Number of failed lookups, by reason.
    missed: BTreeMap<String, usize>,
    hops: Vec<f64>,
    messages: Vec<f64>,
    ms: Vec<f64>,
}

impl LookupResults {
    fn success(&self) -> f64 {
        self.found as f64 / self.asked.max(1) as f64
    }

    fn hops(&self) -> f64 {
        Spread::of(self.hops.clone()).mean
    }

    fn messages(&self) -> f64 {
        Spread::of(self.messages.clone()).mean
    }

    fn to_json(&self) -> Value {
        json!({
            "found": rounded(self.success()),
            "lookups": self.asked,
            "missed": self.missed,
            "hops": Spread::of(self.hops.clone()),
            "messages": Spread::of(self.messages.clone()),
            "ms": Spread::of(self.ms.clone()),
        })
    }

    /// A node looks for a key that another node provides.
    async fn ask(&mut self, net: &Testnet, key_number: usize, by: usize) -> Result<(), Failure> {
        let node = net.nodes.get(by % net.nodes.len().max(1)).ok_or("no node is left")?;
        let (before, began) = (Work::of(node, "find"), Instant::now());
        let found = node.overlay.dht.find_providers(key(key_number), 1).await;
        self.ms.push(began.elapsed().as_secs_f64() * 1e3);
        // The caller gets its result just before the lookup ends. This request is answered after
        // that.
        node.overlay.dht.status().await?;
        let work = Work::of(node, "find").since(before);
        self.asked += 1;
        match found {
            Ok(found) if !found.is_empty() => self.found += 1,
            Ok(_) => *self.missed.entry("nobody provides it".to_owned()).or_default() += 1,
            Err(error) => *self.missed.entry(error.to_string()).or_default() += 1,
        }
        // If the provider itself was asked, or the node knew the provider, there was no lookup.
        if work.lookups > 0.0 {
            self.hops.push(work.hops);
            self.messages.push(work.messages());
        }
        Ok(())
    }
}

/// Lookups by real nodes: first without churn, then during and after the loss of a quarter of the
/// nodes.
async fn real(size: &Size) -> Result<(LookupResults, LookupResults), Failure> {
    writeln!(stderr(), "  {} real nodes ...", size.nodes)?;
    let many = size.nodes >= MANY;
    let configure = |config: &mut Config| {
        quiet(config);
        if many {
            config.peers.idle_timeout = IDLE;
            config.gossip.heartbeat = MESHES;
            config.bootstrap.ask_every = Config::default().bootstrap.ask_every;
            config.dht.refresh = UPKEEP;
            config.dht.table.stale_after = UPKEEP;
        }
    };
    let joined = |nodes: &[Node]| {
        // Progress output is optional.
        let _ = writeln!(stderr(), "  {} of {} have joined ...", nodes.len(), size.nodes);
    };
    let mut net = Testnet::join_with_progress(size.nodes, configure, joined).await?;
    let keys = size.asked;
    writeln!(stderr(), "  {keys} keys are announced ...")?;
    // Each key is announced by one node, and searched by the one half a network away.
    let announced = net.nodes.iter().cycle().zip(0..keys).map(|(node, n)| announce(node, key(n)));
    stream::iter(announced).buffer_unordered(ANNOUNCED_AT_ONCE).try_collect::<()>().await?;
    if many {
        writeln!(stderr(), "  until the network is at rest ...")?;
        let (waited, cores) = at_rest().await?;
        writeln!(stderr(), "  ... which took {:.0} s; {cores:.1} cores", waited.as_secs_f64())?;
    }
    writeln!(stderr(), "  {keys} lookups ...")?;
    let mut without_churn = LookupResults::default();
    let half = net.nodes.len() / 2;
    for n in 0..keys {
        without_churn.ask(&net, n, n + half).await?;
    }
    let mut churned = LookupResults::default();
    let leaving = net.nodes.len() / 4;
    writeln!(stderr(), "  {keys} lookups while {leaving} nodes vanish ...")?;
    let (began, mut vanished) = (Clock::now(), 0);
    for n in 0..keys {
        // Evenly distributed over twice the period in which nodes vanish.
        let part = n as f64 / keys as f64 * 2.0;
        sleep_until(began + size.within.mul_f64(part)).await;
        while vanished < leaving && vanished as f64 / leaving as f64 <= part {
            vanished += 1;
            // About every fourth node; the last one in the list replaces it.
            let at = (vanished * 3) % net.nodes.len();
            net.nodes.swap_remove(at).vanish();
        }
        churned.ask(&net, n, n + half + 1).await?;
    }
    net.stop().await?;
    Ok((without_churn, churned))
}
