//! Contents registered on the chain and their storage nodes, in JSON.

use jsonrpsee::core::RpcResult;
use nsn_primitives::{
    AccountId,
    api::{CountedContent, PublisherPage, StorageNode},
};

use crate::{
    catalogue::{
        ContentNode,
        index::{Index, Row},
    },
    rpc::failed,
};

/// At most `limit` registrations of an account, after a position in the order of their ends.
pub(super) async fn publisher_page(
    index: &Index,
    account: AccountId,
    after: Option<u64>,
    limit: usize,
) -> RpcResult<PublisherPage> {
    let status = index.catch_up().await;
    let rows =
        index.read(move |view| view.by_publisher(&account, after, limit)).await.map_err(failed)?;

    let last = rows.last().filter(|_| rows.len() == limit);
    let next = last.map(|row| row.end_position().to_string());
    let counted = |row: Row| CountedContent {
        registration: row.content.into(),
        available: row.copies.available,
        was_whole: row.copies.whole_ms.is_some(),
        copy_state: row.copies.state,
    };
    Ok(PublisherPage {
        contents: rows.into_iter().map(counted).collect(),
        next,
        next_number: status.next_number,
        is_incomplete: !status.is_complete,
    })
}

/// A storage node, as the methods return it.
pub(super) fn storage_node(found: ContentNode) -> StorageNode {
    let ContentNode { node, is_responsible, provider } = found;
    StorageNode {
        peer_id: provider.peer.to_string(),
        account: node.account,
        units: node.units,
        leaving: node.until.is_some() && !node.dropped,
        responsible: is_responsible,
        addresses: provider.full_shard_addrs().iter().map(ToString::to_string).collect(),
    }
}
