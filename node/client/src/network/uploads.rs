//! What `network join --uploads` tells the operator at its end.

use nsn_runtime::AccountId;
use serde::Serialize;

/// How people publish through a node that takes uploads.
#[derive(Serialize)]
pub(super) struct UploadAdvice {
    /// The one address for `publish()` and `nsn-video publish`: it takes both films and JSON-RPC calls.
    gateway: String,
    pub(super) next_steps: Vec<String>,
}

impl UploadAdvice {
    /// `url` is the node's film page, and `account` the one that the node is bound to.
    pub(super) fn new(url: &str, account: &AccountId) -> Self {
        let gateway = url.trim_end_matches('/').to_owned();
        let next_steps = vec![
            "to let a person upload, run `nsn-node upload invite NAME` on this machine; see docs/uploads.md".into(),
            format!("with an account, publish by `nsn-video publish FILE --key-file KEY --gateway {gateway}`, or give publish() this gateway; see docs/gateway.md"),
            "to convert uploads and copy them to storage nodes, start the upload worker; see docs/upload-worker.md".into(),
            format!("so that a relay of another account follows this node's links and removals, repeat its `network join` with a further `--partner {account}`; see docs/machines.md"),
        ];
        Self { gateway, next_steps }
    }
}
