//! What a node takes from the command line beside Substrate's configuration and the settings.

use super::ending::Ending;

/// Options of the command line that neither `sc_service::Configuration` nor
/// [`nsn_service::EffectiveSettings`] contains.
#[derive(Clone, Debug)]
pub struct Options {
    /// Whether `--rpc-port` was given. Only the default port may be replaced by a free one.
    pub(crate) has_rpc_port: bool,
    /// The same for `--port` or `--listen-addr`, the addresses of the block network.
    pub(crate) has_chain_port: bool,
    /// The same for `--prometheus-port`.
    pub(crate) has_metrics_port: bool,
    /// Whether `--sync` was given.
    pub(crate) has_sync_mode: bool,
    /// Whether off-chain workers may send HTTP requests.
    pub(crate) has_offchain_http: bool,
    /// Whether the data directory is deleted when the node stops.
    pub(crate) is_temporary: bool,
    /// Has the reason if the node stops itself.
    pub(crate) ending: Ending,
}
