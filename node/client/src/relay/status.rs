//! `nsn-node relay status`.

use jsonrpsee::rpc_params;
use libp2p::Multiaddr;
use nsn_base::address::quic_socket;
use serde_json::Value;

use super::traffic_size;
use crate::{
    Error, print_line,
    rpc::{
        ClientArgs,
        answers::{Denied, Origin, Overlay, Region, Relay, Shards},
    },
    text::{count, escape, size},
};

/// Sources that are listed, the slowest first.
const MAX_SOURCES: usize = 5;

pub(super) async fn run(node: &ClientArgs) -> Result<(), Error> {
    let rpc = node.rpc()?;
    if node.json {
        return Ok(print_line(rpc.call::<Value>("relay_v1_status", rpc_params![]).await?)?);
    }
    let service = rpc.call("relay_v1_status", rpc_params![]).await?;
    let overlay: Option<Overlay> = rpc.request("p2p_v1_status", rpc_params![]).await.ok();
    for line in describe(&service, overlay.and_then(|overlay| overlay.shard_addrs).as_deref()) {
        print_line(line)?;
    }
    // Not every node lists its problems for this client.
    let problems: Vec<Value> =
        rpc.request("node_v1_problems", rpc_params![]).await.unwrap_or_default();
    if let Ok(number @ 1..) = u64::try_from(problems.len()) {
        let number = count(number, "problem");
        print_line(format_args!("problems   {number}: `nsn-node doctor` explains what to do"))?;
    }
    Ok(())
}

/// Lines about broken responses and the rates of sources.
fn describe_delivery(Relay { broken_responses, sources, .. }: &Relay) -> Vec<String> {
    let mut lines = Vec::new();
    if *broken_responses > 0 {
        lines.push(format!("broken     {} since the start", count(*broken_responses, "response")));
    }

    for source in sources.iter().take(MAX_SOURCES) {
        let mbit = source.bytes_per_second as f64 / 125_000.0;
        let remark = if source.slow { ", too slow for its viewers" } else { "" };
        lines.push(format!("source     {}: {mbit:.1} Mbit/s{remark}", escape(&source.peer_id)));
    }
    if let more @ 1.. = sources.len().saturating_sub(MAX_SOURCES) {
        lines.push(format!("           and {more} more, which --json lists"));
    }
    lines
}

/// A line for each aspect of the service. `advertised` are its addresses for viewers, if known.
fn describe(service: &Shards, advertised: Option<&[String]>) -> Vec<String> {
    let Shards { phase, region, viewers, bytes_served, origin, relay, traffic, denied, .. } =
        service;
    let mut lines = vec![format!("state      {phase}, as {}", service.roles())];
    if service.leaving {
        lines.push("leaving    it takes no new films, since it was unbound".to_owned());
    }
    if service.indexing {
        lines.push(
            "index      loading: publishing waits, and the stored sizes below are incomplete"
                .to_owned(),
        );
    }

    let has =
        |prefix| advertised.is_some_and(|all| all.iter().any(|addr| addr.starts_with(prefix)));
    let has_https = service.http.as_ref().is_some_and(|it| {
        it.https.is_some() || it.public_url.as_ref().is_some_and(|url| url.starts_with("https://"))
    });
    if let Some(Region { name, listed, .. }) = region {
        lines.push(match (relay, listed) {
            // Viewers look for relays only.
            (None, _) => format!("region     {name}"),
            (Some(_), true) if has("/ip4/") && !has_https => {
                format!("region     {name}, viewers find it there only with `content get`: browsers need HTTPS")
            }
            (Some(_), true) if has("/ip4/") => format!("region     {name}, viewers find it there"),
            (Some(_), true) => format!("region     {name}"),
            (Some(_), false) => {
                format!("region     {name}, viewers do not find it there: see `nsn-node doctor`")
            }
        });
    }
    if relay.is_some() && phase == "serving" && advertised.is_some() && !has("/ip4/") {
        let listen = service
            .listen_addrs
            .iter()
            .find_map(|addr| quic_socket(&addr.parse::<Multiaddr>().ok()?));
        let port = listen
            .map_or_else(|| "the shard port".to_owned(), |addr| format!("UDP {}", addr.port()));
        let who = if has("/ip6/") { "viewers without IPv6" } else { "viewers" };
        lines.push(format!(
            "address    {who} cannot connect: forward {port} to this machine on the router"
        ));
    }
    lines.push(format!("viewers    {}", count(*viewers, "connection")));
    lines.push(format!("served     {} since the start", traffic_size(*bytes_served)));
    if let Some(traffic) = traffic {
        let sent = traffic_size(traffic.month_bytes);
        lines.push(match traffic.monthly_bytes {
            0 => format!("month      {sent}, without a limit"),
            most => format!(
                "month      {sent} of {} until {}{}",
                traffic_size(most),
                traffic.next_month,
                if traffic.capped { "; nothing is served until then" } else { "" }
            ),
        });
        if traffic.bytes_per_second > 0 {
            let rate = traffic_size(traffic.bytes_per_second);
            lines.push(format!("rate       at most {rate}/s now"));
        }
    }
    if let Some(Relay { cache, hits, misses, .. }) = relay {
        let pinned = match cache.pinned_bytes {
            0 => String::new(),
            pinned => format!(", {} pinned", size(pinned)),
        };
        lines.push(format!("cache      {} of {}{pinned}", size(cache.bytes), size(cache.capacity)));
        let requests = hits.saturating_add(*misses);
        if let Some(percent) = (u128::from(*hits) * 100).checked_div(requests.into()) {
            lines.push(format!("hits       {percent} % of {}", count(requests, "request")));
        }
    }
    lines.extend(relay.iter().flat_map(describe_delivery));
    if let Some(Origin { contents, bytes }) = origin {
        lines.push(format!("stored     {}, {}", count(*contents, "content"), size(*bytes)));
    }
    if let Some(Denied { contents, accounts, registered, .. }) = denied {
        let of_accounts =
            format!("{} with {}", count(*accounts, "account"), count(*registered, "content"));
        let parts = [(*contents, count(*contents, "content")), (*accounts, of_accounts)];
        let parts: Vec<_> =
            parts.into_iter().filter(|(number, _)| *number > 0).map(|it| it.1).collect();
        if !parts.is_empty() {
            lines.push(format!("denied     {}", parts.join(", and ")));
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::fake_node::FakeNode;

    #[test]
    fn capped_relay_is_described() {
        let service = serde_json::from_value(json!({
            "phase": "drained", "region": { "name": "eu", "set": true, "listed": false },
            "viewers": 1, "bytes_served": 1 << 30, "origin": null,
            "relay": {
                "cache": { "bytes": 1 << 30, "capacity": 4u64 << 30, "pinned_bytes": 1 << 20 },
                "hits": 3, "misses": 1, "evictions": 0,
            },
            "traffic": {
                "month_bytes": 2_000_000_000_000u64, "monthly_bytes": 2_000_000_000_000u64,
                "next_month": "2027-01-01", "bytes_per_second": 10_000_000, "capped": true,
            },
            "denied": { "contents": 1, "accounts": 1, "registered": 7 },
        }));
        assert_eq!(
            describe(&service.unwrap(), None),
            [
                "state      drained, as relay",
                "region     eu, viewers do not find it there: see `nsn-node doctor`",
                "viewers    1 connection",
                "served     1.07 GB since the start",
                "month      2.00 TB of 2.00 TB until 2027-01-01; nothing is served until then",
                "rate       at most 10.00 MB/s now",
                "cache      1.00 GiB of 4.00 GiB, 1.00 MiB pinned",
                "hits       75 % of 4 requests",
                "denied     1 content, and 1 account with 7 contents",
            ]
        );
    }

    #[test]
    fn viewers_find_only_a_relay_with_an_address() {
        let service = serde_json::from_value(json!({
            "phase": "serving", "listen_addrs": ["/ip6/::/udp/9003/quic-v1"],
            "region": { "name": "eu", "listed": true }, "viewers": 0, "bytes_served": 0,
            "relay": { "cache": { "bytes": 0, "capacity": 1, "pinned_bytes": 0 }, "hits": 0, "misses": 0 },
        }));
        let service: Shards = service.unwrap();
        let lines = |addrs: &[String]| describe(&service, Some(addrs))[1..3].join("\n");
        assert_eq!(
            lines(&[]),
            "region     eu\naddress    viewers cannot connect: forward UDP 9003 to this machine on the router"
        );
        assert!(lines(&["/ip6/2a00:1::2/udp/9003/quic-v1".into()]).contains("without IPv6 cannot"));

        let public = ["/ip4/8.8.8.8/udp/9003/quic-v1".to_owned()];
        assert!(lines(&public).contains("browsers need HTTPS"));
        let http = serde_json::from_value(json!({ "https": "0.0.0.0:443" })).unwrap();
        assert!(
            describe(&Shards { http, ..service }, Some(&public))[1]
                .ends_with("viewers find it there")
        );
    }

    #[test]
    fn super_node_has_no_viewers_in_its_region() {
        let service = serde_json::from_value(json!({
            "phase": "serving", "region": { "name": "eu", "listed": false },
            "viewers": 0, "bytes_served": 0, "origin": { "contents": 1, "bytes": 5 },
            "relay": null, "denied": { "contents": 2, "accounts": 0, "registered": 0 },
        }));
        let lines = describe(&service.unwrap(), None);
        assert_eq!(lines[1], "region     eu");
        assert_eq!(lines.last().unwrap(), "denied     2 contents");
    }

    #[tokio::test]
    async fn older_node_has_a_status() {
        let status = json!({
            "phase": "serving", "viewers": 0, "bytes_served": 0,
            "origin": { "contents": 2, "bytes": 5 }, "relay": null,
        });
        let node = FakeNode::answering([("relay_v1_status", status)]).await;
        for json in [false, true] {
            run(&ClientArgs { json, ..node.args() }).await.unwrap();
        }
    }
}
