//! `relay.quic`: the throughput of alternative QUIC settings, relative to the defaults.
//!
//! The server is the baseline of `relay.hit`, so that only QUIC is measured. Loopback shows the CPU
//! cost of a setting; a path with delay, limited rate and a short queue shows its effect on a
//! distant viewer.

use crate::{
    Failure, Outcome, Outcomes,
    hit::{BodyKind, SHARD_LEN, measure},
    node::{config, noise, threads},
    stats::{median, rounded},
};
use bytes::Bytes;
use nsn_load::{Baseline, DelayProxy, LinkProfile};
use nsn_relay::{BlobId, Cipher, Congestion, client::Address, server::Config};
use serde_json::{Map, Value, json};
use std::{collections::HashMap, sync::Arc, time::Duration};

const SHARDS: usize = 32;
/// 100 Mbit/s, 20 ms in each direction, and a queue of half the bandwidth-delay product.
const DISTANT_LINK: LinkProfile = LinkProfile {
    rate: Some(12_500_000),
    queue: 256 * 1024,
    ..LinkProfile::delay(Duration::from_millis(20))
};

/// A setting: its name, and a function that applies it.
type Setting = (&'static str, fn(&mut Config));

/// Settings to compare with the first entry.
const SETTINGS: [Setting; 11] = [
    ("defaults", |_| {}),
    ("sockets = 1", |config| config.sockets = 1),
    ("send_window = 1 MiB", |config| config.send_window = 1024 * 1024),
    ("quic.congestion = cubic", |config| config.quic.congestion = Congestion::Cubic),
    ("quic.congestion = bbr", |config| config.quic.congestion = Congestion::Bbr),
    ("quic.congestion = new_reno", |config| config.quic.congestion = Congestion::NewReno),
    ("quic.segmentation_offload = false", |config| config.quic.segmentation_offload = false),
    ("quic.packets_per_ack = 2", |config| config.quic.packets_per_ack = 2),
    ("quic.packets_per_ack = 10", |config| config.quic.packets_per_ack = 10),
    ("quic.initial_mtu = 1452", |config| config.quic.initial_mtu = 1452),
    ("quic.cipher = chacha20", |config| config.quic.cipher = Cipher::Chacha20),
];

/// Scenarios: name, number of connections, and whether to use the distant path.
const SCENARIOS: [(&str, usize, bool); 3] =
    [("c1", 1, false), ("c16", 16, false), ("far", 1, true)];

pub(crate) fn run(quick: bool) -> Outcomes {
    let (rounds, round_time) = match quick {
        true => (1, Duration::from_millis(400)),
        false => (3, Duration::from_secs(1)),
    };
    let serving = threads("service")?;
    let viewing = threads("viewers")?;
    let bytes = Bytes::from(noise(SHARDS * SHARD_LEN, 16));
    let blobs: HashMap<_, _> = (0..SHARDS)
        .map(|n| bytes.slice(n * SHARD_LEN..(n + 1) * SHARD_LEN))
        .map(|blob| (BlobId::of(&blob), blob))
        .collect();
    let ids = Arc::new(bytes.chunks(SHARD_LEN).map(BlobId::of).collect::<Vec<_>>());
    let mut baselines = Vec::new();
    let mut servers = Vec::new();
    for (name, change) in SETTINGS {
        let mut settings = config().server;
        change(&mut settings);
        let server = serving.block_on(async {
            let baseline = Baseline::start(&settings, blobs.clone())?;
            let server_address = baseline.address;
            let proxy = DelayProxy::start(server_address.socket, DISTANT_LINK)?;
            baselines.push(baseline);
            Ok::<_, Failure>((name, server_address, proxy))
        })?;
        servers.push((server, [const { Vec::new() }; SCENARIOS.len()]));
    }
    // The settings take turns, so that other load on the machine affects all of them.
    for _ in 0..rounds {
        for ((_, server_address, proxy), rates) in &mut servers {
            for ((_, connections, is_distant), rates) in SCENARIOS.iter().zip(rates) {
                let socket = if *is_distant { proxy.addr() } else { server_address.socket };
                let address = Address { socket, peer: server_address.peer };
                rates.push(measure(
                    &viewing,
                    &ids,
                    address,
                    *connections,
                    BodyKind::Raw,
                    round_time,
                )?);
            }
        }
    }
    drop(baselines);
    let mut all = Map::new();
    let mut defaults = Vec::new();
    let mut best = 0.0_f64;
    for ((name, ..), rates) in &mut servers {
        let rates: Vec<f64> = rates.iter_mut().map(|rates| median(rates)).collect();
        if defaults.is_empty() {
            defaults.clone_from(&rates);
        } else {
            best = rates
                .iter()
                .zip(&defaults)
                .fold(best, |best, (rate, defaults)| best.max(rate / defaults));
        }
        let rates = SCENARIOS
            .iter()
            .zip(rates)
            .map(|((scenario, ..), rate)| (String::from(*scenario), json!(rounded(rate))));
        all.insert(String::from(*name), Value::Object(rates.collect()));
    }
    Ok(vec![Outcome {
        bench: "relay.quic",
        value: rounded(best),
        unit: "x the defaults, the best of other settings",
        better: "lower",
        target: None,
        detail: json!({ "mib_per_second": all, "rounds": rounds }),
    }])
}
