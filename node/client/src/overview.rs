//! Reads the network as a node sees it.

use jsonrpsee::rpc_params;
use nsn_overview::Overview;

use crate::{Error, rpc::Rpc};

/// Maximum number of nodes that are read, twice what a node lists.
const MAX_NODES: usize = 8192;

/// Reads all pages of the overview.
pub(crate) async fn read_overview(rpc: &Rpc) -> Result<Overview, Error> {
    let mut overview: Overview = rpc.call_recent("network_v1_status", rpc_params![]).await?;
    while overview.nodes.len() < overview.bound.min(MAX_NODES) {
        let page: Overview =
            rpc.call("network_v1_status", rpc_params![overview.nodes.len()]).await?;
        if page.nodes.is_empty() {
            break;
        }
        overview.nodes.extend(page.nodes);
        overview.accounts.extend(page.accounts);
    }
    Ok(overview)
}
