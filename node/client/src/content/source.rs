//! Selection of the relay or super-node to fetch from.

use std::{
    net::{IpAddr, SocketAddr},
    path::PathBuf,
};

use clap::Args;
use jsonrpsee::rpc_params;
use libp2p::{PeerId, identity::Keypair};
use nsn_base::{region::Region, uplink::has_route};
use nsn_relay::{
    ContentId,
    client::{self as viewer, Address, DownloadError, ViewError, Viewer},
};
use serde::Deserialize;
use serde_json::Value;

use crate::{
    Error,
    api::Relay,
    node_key, print_remark,
    progress::Bar,
    rpc::{ClientArgs, Rpc, answers::Shards, is_loopback},
    site::is_front,
};

/// Maximum number of relays of a region to try, and of addresses of each relay.
const RELAYS: u32 = 8;
const ADDRESSES: usize = 2;

/// Command line arguments that select the relay or super-node to fetch from.
#[derive(Debug, Args)]
pub(super) struct FetchSource {
    /// Download from this relay or super-node, given as `/ip4/IP/udp/9003/quic-v1/p2p/PEER_ID`
    /// [default: the node at --rpc, or any relay if --rpc is the node's HTTPS address].
    #[arg(long, value_name = "MULTIADDR")]
    from: Option<Address>,
    /// Download from a relay in this region, found through the node at --rpc. If a relay fails, the
    /// command tries the region's other relays, and then other regions.
    #[arg(long, value_name = "NAME", conflicts_with = "from")]
    region: Option<Region>,
    /// If the node at --rpc lacks the content or serves none, download from any provider that it
    /// finds in the directory.
    #[arg(long, conflicts_with_all = ["from", "region"])]
    find: bool,
    /// Fail instead of trying the relays of other regions, for example to monitor one region.
    #[arg(long, requires = "region", conflicts_with = "from")]
    strict_region: bool,
    /// Node key to identify with, a file of 32 bytes or 64 hexadecimal digits. A busy relay
    /// gives more bandwidth to keys bound to an account with a high reputation [default: a new
    /// key].
    #[arg(long, value_name = "FILE")]
    node_key_file: Option<PathBuf>,
    #[command(flatten)]
    pub(super) node: ClientArgs,
}

/// A relay or super-node to fetch from, and others to use when it stops answering.
pub(super) struct Route {
    from: Address,
    others: Vec<Address>,
}

/// An entry in the answer of `content_v1_findProviders`.
#[derive(Deserialize)]
struct Provider {
    #[serde(default)]
    addresses: Vec<String>,
}

impl FetchSource {
    /// Runs `fetch` with each source of a content until one succeeds. Returns the source and the result.
    pub(super) async fn try_each<T>(
        &self,
        id: ContentId,
        bar: &mut Bar,
        mut fetch: impl AsyncFnMut(&Route, &mut Bar) -> Result<T, Error>,
    ) -> Result<(Address, T), Error> {
        let relays = match (self.from, &self.region) {
            (Some(address), _) => Ok(vec![address]),
            (None, Some(region)) => self.relays_of(region).await,
            (None, None) => self.relays_of_node().await,
        };
        match relays {
            Ok(relays) => match self.try_relays(&relays, bar, &mut fetch).await {
                Err(error) if self.find && is_not_found(&error) => {}
                fetched => return fetched,
            },
            Err(Error::Refused(_) | Error::Argument(_)) if self.find => {}
            Err(error) => return Err(error),
        }
        self.try_relays(&self.providers(id).await?, bar, &mut fetch).await
    }

    /// The addresses of a content's providers, by the directory.
    async fn providers(&self, id: ContentId) -> Result<Vec<Address>, Error> {
        let rpc = self.node.rpc()?;
        let providers: Vec<Provider> =
            rpc.call("content_v1_findProviders", rpc_params![id.to_string(), RELAYS]).await?;
        let addresses: Vec<_> = providers.iter().flat_map(|it| routable(&it.addresses)).collect();
        if addresses.is_empty() {
            return Err(Error::Argument(format!(
                "the node at {} found no provider of this content that this machine can reach",
                self.node.rpc_url
            )));
        }
        Ok(addresses)
    }

    async fn try_relays<T>(
        &self,
        relays: &[Address],
        bar: &mut Bar,
        fetch: &mut impl AsyncFnMut(&Route, &mut Bar) -> Result<T, Error>,
    ) -> Result<(Address, T), Error> {
        let has_choice = self.region.is_some() || relays.len() > 1;
        let mut failed = Vec::new();
        for from in relays {
            if relays.len() > 1 {
                bar.print_line(&format!("fetching from {from}"));
            }
            let others = relays.iter().filter(|other| other.peer != from.peer).copied().collect();
            let fetched = fetch(&Route { from: *from, others }, bar).await;
            if matches!(fetched, Err(Error::Relay(ViewError::Dial(_))))
                && self.is_own_public(from.socket.ip()).await
            {
                print_remark(format_args!(
                    "{} is the public address of this network, which many routers do not serve from inside: name the relay's local address with --from",
                    from.socket.ip()
                ));
            }
            match fetched {
                Ok(fetched) => return Ok((*from, fetched)),
                Err(error) if has_choice && is_relay_fault(&error) => {
                    bar.print_line(&format!("{}: {error}", from.peer));
                    failed.push((from.peer, error));
                }
                Err(error) => return Err(error),
            }
        }
        Err(all_relays_failed(self.region.as_ref().map(Region::as_str), &failed))
    }

    /// Whether the node on this machine is behind a NAT with this address.
    async fn is_own_public(&self, ip: IpAddr) -> bool {
        let Some(rpc) = self.node.rpc().ok().filter(|rpc| is_loopback(rpc.url())) else {
            return false;
        };
        let status: Value =
            rpc.request("p2p_v1_natStatus", rpc_params![]).await.unwrap_or_default();
        let text = |path| status.pointer(path).and_then(Value::as_str).unwrap_or_default();

        let mapped = text("/mappings/0/external").parse().map(|addr: SocketAddr| addr.ip());
        let is_public = mapped == Ok(ip) || text("/public_ip").parse() == Ok(ip);
        is_public && ip.is_ipv4() && text("/ipv4/source").parse() != Ok(ip)
    }

    pub(super) async fn connect(
        &self,
        route: &Route,
        config: viewer::Config,
    ) -> Result<Viewer, Error> {
        let identity = match &self.node_key_file {
            None => None,
            Some(file) => {
                let pair = Keypair::ed25519_from_bytes(node_key::read(file)?);
                let with_path = |error| Error::Argument(format!("{}: {error}", file.display()));
                Some(pair.map_err(with_path)?)
            }
        };
        let viewer = Viewer::connect(route.from, identity, config).await?;
        viewer.set_alternatives(route.others.clone());
        Ok(viewer)
    }

    /// The addresses of the relays of a region, in order of preference, and then of other regions
    /// unless `--strict-region` excludes them.
    async fn relays_of(&self, region: &Region) -> Result<Vec<Address>, Error> {
        let rpc = self.node.rpc()?;
        let mut found: Vec<Relay> = rpc.call("relay_v1_find", rpc_params![region, RELAYS]).await?;
        let mut others: Vec<Relay> = Vec::new();
        if !self.strict_region {
            // Nodes of earlier versions lack the method.
            others =
                rpc.request("network_v1_relays", rpc_params![RELAYS]).await.unwrap_or_default();
        }
        others.retain(|other| other.region != region.as_str());
        if found.is_empty() && !others.is_empty() && !self.node.json {
            print_remark(format_args!(
                "region {region} has no relay now; trying those of other regions"
            ));
        }
        found.extend(others);

        let addresses = routable_addresses(&found);
        if addresses.is_empty() {
            return Err(Error::Argument(format!(
                "the node at {} found no relay in region {region} that this machine can reach; name a relay with --from, or try another region",
                self.node.rpc_url
            )));
        }
        Ok(addresses)
    }

    /// The addresses of relays of all regions, in the node's order of preference.
    async fn any_relays(&self) -> Result<Vec<Address>, Error> {
        let rpc = self.node.rpc()?;
        let relays: Vec<Relay> = rpc.call("network_v1_relays", rpc_params![RELAYS]).await?;
        let addresses = routable_addresses(&relays);
        if addresses.is_empty() {
            return Err(Error::Argument(format!(
                "the node at {} knows no relay that this machine can reach; name a relay or super-node with --from",
                self.node.rpc_url
            )));
        }
        Ok(addresses)
    }

    /// The node at `--rpc`. An HTTP front does not tell where its node serves shards, so relays stand in for that.
    async fn relays_of_node(&self) -> Result<Vec<Address>, Error> {
        let rpc = self.node.rpc()?;
        let answer = rpc.request("relay_v1_status", rpc_params![]).await;
        if answer.as_ref().is_err_and(is_front) {
            return self.any_relays().await;
        }

        let status = answer.map_err(|error| match rpc.explain(error) {
            Error::Refused(message) => {
                let advice = "or specify a relay with --from, or a region with --region, or any provider with --find";
                Error::Refused(format!("{message}; {advice}"))
            }
            error => error,
        })?;
        listen_addresses(&rpc, &status).first().map(|first| vec![*first]).ok_or_else(|| {
                Error::Argument(format!(
                    "the node at {} serves no shards; name a relay with --from, or a region with --region",
                    self.node.rpc_url
                ))
            })
    }
}

/// The first addresses of each relay to which this machine has a route.
fn routable_addresses(relays: &[Relay]) -> Vec<Address> {
    relays.iter().flat_map(|relay| routable(&relay.shard_addrs)).collect()
}

fn routable(addresses: &[String]) -> impl Iterator<Item = Address> {
    let addresses = addresses.iter().filter_map(|it| it.parse::<Address>().ok());
    addresses.filter(|address| has_route(address.socket.ip())).take(ADDRESSES)
}

/// Whether a source has answered that it lacks the content.
fn is_not_found(error: &Error) -> bool {
    match error {
        Error::Relay(source) | Error::Fetch(DownloadError::Fetch { source, .. }) => {
            source.is_not_found()
        }
        _ => false,
    }
}

/// The addresses of the node's shard service.
pub(crate) async fn addresses_of(rpc: &Rpc) -> Result<Vec<Address>, Error> {
    let status: Shards = rpc.call("relay_v1_status", rpc_params![]).await?;
    Ok(listen_addresses(rpc, &status))
}

fn listen_addresses(rpc: &Rpc, status: &Shards) -> Vec<Address> {
    let addresses = status.listen_addrs.iter().filter_map(|it| it.parse::<Address>().ok());
    // A loopback address of another host would reach this one.
    let is_local = is_loopback(rpc.url());
    addresses.filter(|address| is_local || !address.socket.ip().is_loopback()).collect()
}

/// Whether the relay caused the error, so that another relay may succeed.
fn is_relay_fault(error: &Error) -> bool {
    match error {
        Error::Relay(ViewError::Manifest(_) | ViewError::Socket(_)) => false,
        Error::Relay(_) => true,
        Error::Fetch(DownloadError::Fetch { source, .. }) => {
            !matches!(source, ViewError::Manifest(_) | ViewError::Socket(_))
        }
        _ => false,
    }
}

/// The error if all selected relays have failed.
fn all_relays_failed(region: Option<&str>, failed: &[(PeerId, Error)]) -> Error {
    let scope = region.map(|name| format!(" in region {name}")).unwrap_or_default();
    let reasons: Vec<String> =
        failed.iter().map(|(peer, error)| format!("{peer}: {error}")).collect();
    Error::Argument(format!(
        "no relay{scope} could serve it ({} tried): {}",
        failed.len(),
        reasons.join("; ")
    ))
}

#[cfg(test)]
mod tests {
    use std::io;

    use nsn_relay::{
        BlobId, Manifest,
        upstream::DialError,
        wire::{Code, ExchangeError},
    };

    use super::*;

    #[test]
    fn relay_errors_allow_another_relay() {
        let peer = PeerId::random();
        let refused = |code| ViewError::Exchange(ExchangeError::Refused { code, busy: None });
        let fetch = |source| DownloadError::Fetch { what: "shard", id: BlobId([1; 32]), source };
        let unreachable = Error::Relay(ViewError::Dial(DialError::NoAddress(peer)));
        assert!(is_relay_fault(&unreachable));
        assert!(is_relay_fault(&Error::Fetch(fetch(refused(Code::NotFound)))));
        let manifest = ViewError::Manifest(Manifest::decode(b"x").unwrap_err());
        let full = || io::Error::from(io::ErrorKind::StorageFull);
        let write = DownloadError::Write { path: "x".into(), source: full() };
        for other in [
            Error::Fetch(fetch(manifest)),
            Error::Fetch(write),
            Error::Relay(ViewError::Socket(full())),
            Error::Interrupted("stopped".into()),
        ] {
            assert!(!is_relay_fault(&other), "{other}");
        }
        let text = all_relays_failed(Some("eu"), &[(peer, unreachable)]).to_string();
        assert!(text.contains("region eu") && text.contains(&peer.to_string()), "{text}");
        assert!(!text.contains('\n'), "one line");
    }
}
