//! What a command says before it destroys a film, so that a wrong id is noticed.

use std::time::Duration;

use nsn_relay::{BlobId, ContentId};
use nsn_runtime::{AccountId, catalogue::Content};
use tokio::time::timeout;

use super::{known::registration, nodes::has_copy};
use crate::{api::RegistrationState, print_remark, rpc::Rpc, text::count};

/// Time for the answers of a film's storage nodes.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Names a registered film on standard error. `action` is such as "retiring".
pub(super) fn name_registered(action: &str, content: &Content<AccountId>) {
    let Content { id, title, publisher, copies, .. } = content;
    print_remark(format_args!(
        "{action} {:?} of {publisher}, paid for in {copies} copies ({})",
        String::from_utf8_lossy(title),
        hex::encode(id)
    ));
}

/// Names a film of a super-node on standard error, with the copies that outlast it.
pub(super) async fn name_removed(rpc: &Rpc, id: ContentId, name: &str) {
    let active = registration(rpc, id).await.filter(|it| it.state == RegistrationState::Active);
    let rest = match active {
        Some(content) => format!(
            "{} has registered it, and pays for {}",
            content.publisher,
            count(content.copies.into(), "storage node")
        ),
        None => "it was published here, and no storage node is paid for a copy".into(),
    };
    print_remark(format_args!("removing {name:?} from this node: {rest} ({id})"));
}

/// Whether all storage nodes of a film say that they have no whole copy.
pub(super) async fn is_nowhere(rpc: &Rpc, content: &Content<AccountId>) -> bool {
    let asked = has_copy(rpc, ContentId(BlobId(content.id)));
    matches!(timeout(ANSWER_TIMEOUT, asked).await, Ok(Ok(Some(false))))
}
