//! `relay.absent`: memory growth from requests for a million blobs that do not exist, while another
//! client reads shards.

use crate::{
    Failure, Outcome, Outcomes,
    memory::{Peak, live},
    node::{Node, config, noise, threads},
    stats::{quantile, real, rounded},
};
use futures::{StreamExt, stream};
use nsn_load::{Dialer, fetch_and_discard};
use nsn_relay::{
    BlobId,
    wire::{Encoding, ExchangeError, Request},
};
use quinn::Connection;
use serde_json::{Map, json};
use std::{
    net::{IpAddr, Ipv4Addr},
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::{Duration, Instant},
};
use tokio::time::sleep;

/// Number of clients that request missing blobs, and of concurrent requests of each. The first may
/// have half of the 64 fills and each further one 8, so without preemption five would hold all.
const CLIENTS: u8 = 6;
const REQUESTS_PER_CLIENT: usize = 64;
const SHARD_LEN: usize = 64 * 1024;
/// Pause between two shards of the other client. None of them is cached.
const PAUSE: Duration = Duration::from_millis(50);
/// The first 1/`WARM_UP_DIVISOR` of the requests is a warm-up: memory allocated by then does not
/// count as growth.
const WARM_UP_DIVISOR: u32 = 10;

pub(crate) fn run(quick: bool) -> Outcomes {
    let ids: u32 = if quick { 50_000 } else { 1_000_000 };
    let (serving, viewing) = (threads("service")?, threads("viewers")?);
    let mut settings = config();
    settings.publish.shard_len = u32::try_from(SHARD_LEN)?;
    let (origin, relay, shards) = serving.block_on(async {
        let origin = Node::origin(settings).await?;
        let (_, shards) = origin.publish(&noise(SHARD_LEN * 4096, 17)).await?;
        let mut settings = config();
        // Cached shards would count as memory growth.
        settings.cache.memory = 0;
        let relay = Node::relay(settings, vec![origin.source()]).await?;
        Ok::<_, Failure>((origin, relay, shards))
    })?;
    let connect = |host: u8| {
        let dialler = Dialer::bind(IpAddr::from(Ipv4Addr::new(127, 0, 0, host)));
        let address = relay.address;
        async move {
            let dialler = dialler?;
            let connection = dialler.connect(address, Duration::from_secs(10)).await?;
            Ok::<_, Failure>((dialler, connection))
        }
    };
    let (reader, clients) = viewing.block_on(async {
        let mut clients = Vec::new();
        for host in 0..CLIENTS {
            clients.push(connect(10 + host).await?);
        }
        Ok::<_, Failure>((connect(1).await?, clients))
    })?;
    let requested = AtomicU32::new(0);
    let began = Instant::now();
    viewing.block_on(ask(&clients, 0..ids / WARM_UP_DIVISOR, &requested))?;
    let (before, peak) = (live()?, Peak::begin()?);
    let mut waited = viewing.block_on(async {
        let requests = ask(&clients, ids / WARM_UP_DIVISOR..ids, &requested);
        let reading = read(&reader.1, &shards, || requested.load(Relaxed) >= ids);
        let (requests, waited) = futures::join!(requests, reading);
        requests.and(waited)
    })?;
    let seconds = began.elapsed().as_secs_f64();
    let (highest, after) = (peak.most()?, live()?);
    let reasons = ["not_found", "searches_per_source", "fills", "requests_per_source"];
    let refusals: Map<_, _> = reasons
        .iter()
        .map(|reason| {
            let count = relay.metrics.refusals_total.with_label_values(&[reason]).get();
            (String::from(*reason), json!(count))
        })
        .collect();
    serving.block_on(async move {
        relay.stop().await?;
        origin.stop().await
    })?;
    let growth =
        |to: usize| real(u64::try_from(to.saturating_sub(before)).unwrap_or(u64::MAX)) / 1e6;
    Ok(vec![Outcome {
        bench: "relay.absent",
        value: rounded(growth(after)),
        unit: "MB live more after the last than after the first tenth",
        better: "lower",
        target: Some(8.0),
        detail: json!({
            "ids": ids,
            "ids_per_second": rounded(f64::from(ids) / seconds),
            "most_mb_more_meanwhile": rounded(growth(highest)),
            "refusals": refusals,
            "shards_read_meanwhile": waited.len(),
            "shard_ms_p50": rounded(quantile(&mut waited, 0.5)),
            "shard_ms_p99": rounded(quantile(&mut waited, 0.99)),
        }),
    }])
}

/// Requests blobs that do not exist. Each request must be refused.
async fn ask(
    clients: &[(Dialer, Connection)],
    ids: std::ops::Range<u32>,
    requested: &AtomicU32,
) -> Result<(), Failure> {
    let max_requests = clients.len() * REQUESTS_PER_CLIENT;
    let answers =
        stream::iter(ids.zip(clients.iter().cycle())).map(|(n, (_, connection))| async move {
            let request = get(BlobId::of(&n.to_le_bytes()));
            let answer = fetch_and_discard(connection, &request).await;
            requested.fetch_add(1, Relaxed);
            match answer {
                Err(ExchangeError::Refused { .. } | ExchangeError::Reset(_)) => Ok(()),
                Err(error) => Err(Failure::from(error)),
                Ok(_) => Err("received a blob that does not exist".into()),
            }
        });
    let mut answers = answers.buffer_unordered(max_requests);
    while let Some(answer) = answers.next().await {
        answer?;
    }
    Ok(())
}

/// Reads one shard after another until `is_done` returns true. Returns the time of each in
/// milliseconds.
async fn read(
    connection: &Connection,
    shards: &[BlobId],
    is_done: impl Fn() -> bool,
) -> Result<Vec<f64>, Failure> {
    let mut waited = Vec::new();
    for id in shards {
        if is_done() {
            break;
        }
        let stats = fetch_and_discard(connection, &get(*id)).await?;
        waited.push(stats.took.as_secs_f64() * 1e3);
        sleep(PAUSE).await;
    }
    Ok(waited)
}

fn get(id: BlobId) -> Request {
    Request::Get { id, range: None, encoding: Encoding::Raw, fill: true }
}
