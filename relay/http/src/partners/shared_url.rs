//! Checks each address of a name that several relays share.

use crate::{
    partners::probe::{HEALTH, Prober, resolve},
    public_url::PublicUrl,
};
use futures::future::join_all;
use nsn_base::{Problems, uplink::has_route};
use std::time::Duration;
use tokio::time::sleep;

/// Kind of [`Problems`] while an address of the name does not lead to a node.
const PROBLEM: &str = "shared_url";

const CHECK_INTERVAL: Duration = Duration::from_secs(20);

/// Reports a problem while an address fails. Never returns.
pub(crate) async fn watch(url: PublicUrl, prober: Prober, problems: Problems) {
    loop {
        sleep(CHECK_INTERVAL).await;
        match &faults(&url, &prober).await[..] {
            [] => problems.clear(PROBLEM),
            faults => problems.report(
                PROBLEM,
                format!("{url} does not lead to a node: {}", faults.join("; ")),
                "start that relay with a certificate for this name, or remove its address from the DNS",
            ),
        }
    }
}

async fn faults(url: &PublicUrl, prober: &Prober) -> Vec<String> {
    let addrs = match resolve(url).await {
        Ok(addrs) => addrs,
        Err(error) => return vec![error.to_string()],
    };

    let checks = addrs.into_iter().filter(|addr| has_route(addr.ip())).map(|addr| async move {
        prober.get(url, addr, HEALTH).await.err().map(|error| format!("at {}: {error}", addr.ip()))
    });
    join_all(checks).await.into_iter().flatten().collect()
}
