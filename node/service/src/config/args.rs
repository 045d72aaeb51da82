//! The options of the command line that override settings.

use std::{net::SocketAddr, path::PathBuf};

use libp2p::Multiaddr;
use nsn_base::{input::parse_multiaddr, region::Region};

use super::{PanicInjection, ServiceFailure, parse_fault, parse_size};

/// Options of the overlay and the video relay. An option overrides the same setting in the `--nsn-config` file.
#[derive(Clone, Debug, Default, clap::Args)]
// The default is the name of the type, which a host may use too.
#[group(id = "video")]
#[command(next_help_heading = "Overlay and video")]
pub struct Args {
    /// TOML file with the settings of the overlay and the video relay.
    ///
    /// `nsn-node config --all` prints all of them.
    #[arg(long, value_name = "FILE")]
    pub nsn_config: Option<PathBuf>,

    /// Store published content permanently and serve it.
    #[arg(long)]
    pub super_node: bool,

    /// Cache content and serve it to viewers, fetching what is missing.
    #[arg(long)]
    pub relay: bool,

    /// Run only the chain, without the overlay (the peer-to-peer network for gossip and the directory).
    ///
    /// Cannot be combined with --relay or --super-node.
    #[arg(long, conflicts_with_all = ["super_node", "relay"])]
    pub no_overlay: bool,

    /// Listen address of the overlay; can be repeated [default: UDP (QUIC) and TCP port 9000].
    ///
    /// On dev and local chains the default is a free port if 9000 is taken.
    #[arg(long, value_name = "MULTIADDR", value_parser = parse_multiaddr)]
    pub overlay_listen_addr: Vec<Multiaddr>,

    /// Public address of the overlay, if it differs from the listen address; can be repeated.
    #[arg(long, value_name = "MULTIADDR", value_parser = parse_multiaddr)]
    pub overlay_public_addr: Vec<Multiaddr>,

    /// Bootnode of the overlay, with `/p2p/PEER_ID`; can be repeated.
    #[arg(long, value_name = "MULTIADDR", value_parser = parse_multiaddr)]
    pub overlay_bootnodes: Vec<Multiaddr>,

    /// UDP listen address of the shard service [default: port 9003 on all addresses].
    ///
    /// On dev and local chains the default is a free port if 9003 is taken.
    #[arg(long, value_name = "IP:PORT")]
    pub shard_listen_addr: Option<SocketAddr>,

    /// Maximum size of the relay's disk cache, for example 20GiB or 500M [default: 10GiB].
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    pub relay_cache_size: Option<u64>,

    /// TCP address for HTTP, on a relay or super-node [default: 127.0.0.1:9080].
    ///
    /// The default is a free port if 9080 is taken.
    #[arg(long, value_name = "IP:PORT")]
    pub http_listen_addr: Option<SocketAddr>,

    /// TCP address for HTTPS, on a relay or super-node.
    ///
    /// Needs a certificate in `[http]` of the settings.
    #[arg(long, value_name = "IP:PORT")]
    pub https_listen_addr: Option<SocketAddr>,

    /// Region of this node: 1 to 32 characters of a-z, 0-9 and -.
    ///
    /// By default a relay uses the region of the nearest super-node.
    #[arg(long, value_name = "NAME")]
    pub region: Option<Region>,

    /// What to do when an off-chain service fails [default: degrade].
    #[arg(long, value_enum, value_name = "WHAT", hide_short_help = true)]
    pub service_failure: Option<ServiceFailure>,

    /// Make a service panic once, the given number of seconds after its start, to test that the
    /// chain keeps running. Development and local chains only.
    #[arg(long, hide = true, value_name = "SERVICE=SECONDS", value_parser = parse_fault)]
    pub test_panic: Option<PanicInjection>,

    /// Answer every shard request with "not found" but keep announcing the shards, to test that
    /// audits detect it. Development and local chains only.
    #[arg(long, hide = true)]
    pub test_withhold: bool,

    /// Send wrong bytes for every shard, to test that audits detect it. Development and local chains
    /// only.
    #[arg(long, hide = true, conflicts_with = "test_withhold")]
    pub test_corrupt: bool,
}
