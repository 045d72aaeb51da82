//! `/dnsaddr/NAME`: the addresses in the TXT records of `_dnsaddr.NAME`.
//!
//! `getaddrinfo` reads no TXT records, so hickory asks the name servers of `/etc/resolv.conf`.

use super::{MAX_ADDRESSES, ResolveError, TIMEOUT};
use crate::{Multiaddr, input::parse_multiaddr};
use hickory_resolver::{TokioResolver, config::ResolveHosts, proto::rr::RData};
use libp2p::multiaddr::Protocol;
use std::collections::VecDeque;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

/// Maximum number of lookups for one address. A record may name another `/dnsaddr`, also its own.
const MAX_LOOKUPS: usize = 8;

/// The texts of a name's TXT records.
type Records = Result<Vec<String>, ResolveError>;

/// Replaces `/dnsaddr/NAME` by the listed addresses that end like `addr`, usually with its PeerId.
pub(super) async fn expand<F: Future<Output = Records>>(
    addr: &Multiaddr,
    look_up: impl Fn(String) -> F,
) -> Result<Vec<Multiaddr>, ResolveError> {
    let suffix: Multiaddr = addr.iter().skip(1).collect();
    let mut pending = VecDeque::from([addr.clone()]);
    let mut found = Vec::new();
    let mut lookups = 0;
    let mut error = ResolveError::NotFound;

    while let Some(next) = pending.pop_front()
        && found.len() < MAX_ADDRESSES
    {
        let name = match next.iter().next() {
            Some(Protocol::Dnsaddr(name)) => format!("_dnsaddr.{name}"),
            _ => {
                found.push(next);
                continue;
            }
        };
        lookups += 1;
        if lookups > MAX_LOOKUPS {
            continue;
        }
        match look_up(name).await {
            Ok(records) => {
                let listed = records.iter().filter_map(|text| parse_record(text));
                pending.extend(listed.filter(|it| it.ends_with(&suffix)).take(MAX_ADDRESSES));
            }
            Err(failure) => error = failure,
        }
    }
    if found.is_empty() { Err(error) } else { Ok(found) }
}

fn parse_record(text: &str) -> Option<Multiaddr> {
    parse_multiaddr(text.strip_prefix("dnsaddr=")?).ok()
}

/// Reads the TXT records of a name.
pub(super) async fn look_up(name: String) -> Records {
    // In a task of its own, a panic of the library at a reply fails only this lookup.
    let task = AbortOnDropHandle::new(tokio::spawn(query(name)));
    timeout(TIMEOUT, task).await.ok().and_then(Result::ok).unwrap_or(Err(ResolveError::NoAnswer))
}

async fn query(name: String) -> Records {
    let mut builder = TokioResolver::builder_tokio().map_err(|_| ResolveError::NoAnswer)?;
    builder.options_mut().use_hosts_file = ResolveHosts::Never;
    let resolver = builder.build().map_err(|_| ResolveError::NoAnswer)?;

    let reply =
        resolver.txt_lookup(name).await.map_err(|error| match error.is_no_records_found() {
            true => ResolveError::NotFound,
            false => ResolveError::NoAnswer,
        })?;
    let texts = reply.answers().iter().filter_map(|record| match &record.data {
        RData::TXT(txt) => String::from_utf8(txt.txt_data.concat()).ok(),
        _ => None,
    });
    Ok(texts.collect())
}
