//! Resolves domain names for the overlay and all services.
//!
//! IP addresses come from the system's `getaddrinfo`, so `/etc/hosts`, search domains, DNS64 and a
//! changed `/etc/resolv.conf` apply as for other programs. That call blocks and cannot be cancelled,
//! so each lookup has a thread of its own, which delays neither a task nor the shutdown.
//!
//! Names from peers have a [`Resolver`] of their own, and cannot use up the lookups for the settings.

mod cache;
mod dnsaddr;
mod system;
#[cfg(test)]
mod tests;

use self::cache::{Cache, Limits, Plan, Query};
use crate::{Multiaddr, sync::lock, token_bucket::TokenRate, uplink::Family};
use libp2p::multiaddr::Protocol;
use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::{Arc, LazyLock, Mutex},
    thread,
    time::{Duration, Instant},
};
use thiserror::Error;
use tokio::time::timeout;

/// Maximum number of addresses that are used of one name.
const MAX_ADDRESSES: usize = 16;

/// Maximum length of a name, in bytes: 253 (RFC 1035, 2.3.4), and a final dot.
const MAX_NAME_LEN: usize = 254;

/// Time for which a caller waits for a lookup. A later answer serves the next caller.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Time for which a caller waits if the name's earlier addresses are known (RFC 8767, section 5).
const TIMEOUT_WITH_STALE: Duration = Duration::from_secs(1);

/// Why a name gave no address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum ResolveError {
    /// The name does not exist, or has no address of the wanted kind.
    #[error("the name has no address")]
    NotFound,
    /// No name server has answered in time, or it has reported a failure.
    #[error("no answer from the name servers")]
    NoAnswer,
    /// The limit of lookups is reached.
    #[error("too many names are being resolved")]
    Busy,
}

impl From<ResolveError> for io::Error {
    fn from(error: ResolveError) -> Self {
        Self::other(error)
    }
}

/// The IP addresses of a name.
type Answer = Result<Vec<IpAddr>, ResolveError>;

/// A cache of names, with limits for its lookups.
pub struct Resolver {
    cache: Arc<Mutex<Cache>>,
    /// Blocks the thread.
    look_up: fn(&Query) -> Answer,
}

impl Resolver {
    /// The resolver for names that the operator has configured or trusts: at most 64 lookups at a time.
    pub fn for_settings() -> &'static Self {
        static RESOLVER: LazyLock<Resolver> = LazyLock::new(|| {
            Resolver::new(
                Limits { running: 64, rate: TokenRate::per_second(64, 256) },
                system::look_up,
            )
        });
        &RESOLVER
    }

    /// The resolver for names that any peer can send: at most 8 lookups at a time, and 4 a second.
    pub fn for_peers() -> &'static Self {
        static RESOLVER: LazyLock<Resolver> = LazyLock::new(|| {
            Resolver::new(
                Limits { running: 8, rate: TokenRate::per_second(4, 32) },
                system::look_up,
            )
        });
        &RESOLVER
    }

    fn new(limits: Limits, look_up: fn(&Query) -> Answer) -> Self {
        Self { cache: Arc::new(Mutex::new(Cache::new(limits))), look_up }
    }

    /// The socket addresses of a host, which is a name or an IP address; IPv6 may be in brackets. The
    /// system's favourite is first, and the families alternate (RFC 8305, section 4).
    ///
    /// # Errors
    /// If there is no address within 5 s.
    pub async fn sockets(&self, host: &str, port: u16) -> Result<Vec<SocketAddr>, ResolveError> {
        let ips = match host.trim_matches(['[', ']']).parse() {
            Ok(ip) => vec![ip],
            Err(_) => self.ips(host, None).await?,
        };
        Ok(ips.into_iter().map(|ip| SocketAddr::new(ip, port)).collect())
    }

    /// The addresses for which `addr` stands, each with an IP address in place of its name. An address
    /// without a name stands for itself.
    ///
    /// # Errors
    /// If there is no address.
    pub async fn multiaddrs(&self, addr: &Multiaddr) -> Result<Vec<Multiaddr>, ResolveError> {
        let listed = self.expand_dnsaddr(addr).await?;
        let resolved =
            futures::future::join_all(listed.iter().map(|it| self.replace_name(it))).await;

        let error = resolved.iter().find_map(|result| result.as_ref().err().copied());
        let addrs: Vec<_> = resolved.into_iter().flatten().flatten().take(MAX_ADDRESSES).collect();
        match error {
            Some(error) if addrs.is_empty() => Err(error),
            _ => Ok(addrs),
        }
    }

    /// The addresses that a `/dnsaddr` lists, which may have names. Another address lists itself.
    ///
    /// These lookups have neither a cache nor a limit. No [`AddressPolicy`](crate::AddressPolicy) allows
    /// such an address, so peers cannot cause them.
    ///
    /// # Errors
    /// If it lists none.
    pub async fn expand_dnsaddr(&self, addr: &Multiaddr) -> Result<Vec<Multiaddr>, ResolveError> {
        dnsaddr::expand(addr, dnsaddr::look_up).await
    }

    async fn replace_name(&self, addr: &Multiaddr) -> Result<Vec<Multiaddr>, ResolveError> {
        let ips = match addr.iter().next() {
            Some(Protocol::Dns(name)) => self.ips(&name, None).await?,
            Some(Protocol::Dns4(name)) => self.ips(&name, Some(Family::V4)).await?,
            Some(Protocol::Dns6(name)) => self.ips(&name, Some(Family::V6)).await?,
            _ => return Ok(vec![addr.clone()]),
        };
        Ok(ips.into_iter().filter_map(|ip| addr.replace(0, |_| Some(ip.into()))).collect())
    }

    async fn ips(&self, name: &str, family: Option<Family>) -> Answer {
        if name.is_empty() || name.len() > MAX_NAME_LEN {
            return Err(ResolveError::NotFound);
        }
        let query = Query { name: name.to_ascii_lowercase(), family };
        let plan = lock(&self.cache).plan(&query, Instant::now());
        let (mut finished, stale) = match plan {
            Plan::Answer(answer) => return answer,
            Plan::Wait { finished, stale } => (finished, stale),
            Plan::LookUp { finished, stale } => {
                self.start_lookup(query);
                (finished, stale)
            }
        };

        let limit = if stale.is_some() { TIMEOUT_WITH_STALE } else { TIMEOUT };
        let answer = timeout(limit, finished.wait_for(Option::is_some)).await;
        let answer = answer.ok().and_then(Result::ok).and_then(|answer| answer.clone());
        answer.unwrap_or_else(|| stale.ok_or(ResolveError::NoAnswer))
    }

    fn start_lookup(&self, query: Query) {
        let cache = Arc::clone(&self.cache);
        let look_up = self.look_up;
        let own_query = query.clone();
        let started = thread::Builder::new().name("nsn-resolver".into()).spawn(move || {
            let answer = look_up(&own_query).map(alternate_families);
            lock(&cache).finish(own_query, answer, Instant::now());
        });
        if started.is_err() {
            lock(&self.cache).finish(query, Err(ResolveError::Busy), Instant::now());
        }
    }
}

/// The first [`MAX_ADDRESSES`] different addresses, with the families in turn.
fn alternate_families(ips: Vec<IpAddr>) -> Vec<IpAddr> {
    let preferred = ips.first().map(|ip| Family::of(*ip));
    let (first, second): (Vec<_>, Vec<_>) =
        ips.into_iter().partition(|ip| Some(Family::of(*ip)) == preferred);

    let positions = 0..first.len().max(second.len());
    let mut distinct = Vec::new();
    for ip in positions.flat_map(|at| [first.get(at), second.get(at)]).flatten() {
        if distinct.len() < MAX_ADDRESSES && !distinct.contains(ip) {
            distinct.push(*ip);
        }
    }
    distinct
}
