//! Exit statuses of commands. Those from 64 on are the ones of `sysexits.h`.

/// The command has failed, or its check has found a fault.
pub const FAILED: u8 = 1;
/// No node answers.
pub const NO_NODE: u8 = 2;
/// A call was sent and may still take effect, so another try could pay twice.
pub const OPEN: u8 = 3;
/// Root is a group, and the call waits for other members.
pub const WAITING: u8 = 4;
/// The command line is wrong.
pub const USAGE: u8 = 64;
/// `benchmark machine` cannot write to the folder.
pub const NOT_WRITABLE: u8 = 74;

#[cfg(test)]
mod tests {
    use jsonrpsee::rpc_params;

    use super::*;
    use crate::{Error, fake_node::FakeNode, run, tx::CallError};

    #[test]
    fn status_tells_whether_to_try_again() {
        let ask =
            async { FakeNode::stopped().rpc().call::<()>("system_name", rpc_params![]).await };
        assert_eq!(run(ask).unwrap_err().status(), NO_NODE);
        for (error, status) in [
            (CallError::NotIncluded, FAILED),
            (CallError::Open { last: 7 }, OPEN),
            (CallError::ConnectionLost, OPEN),
        ] {
            assert_eq!(
                run(async { Err::<(), _>(Error::Call(error)) }).unwrap_err().status(),
                status
            );
        }
    }
}
