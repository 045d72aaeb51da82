//! Offers a content to the storage nodes in its line, until enough of them have it.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use nsn_relay::offer::{
    LocalContent, NEXT_BLOCK, Recipient, RoundEnd, RoundStatus, Verdict, offer_round,
};
use tokio::time::sleep;

use crate::{
    Error, api::StorageNode, content::nodes::storage_nodes, progress::Bar, rpc::Rpc, text::count,
};

/// Time without any progress after which the command ends.
const PATIENCE: Duration = Duration::from_secs(120);

/// The copies that storage nodes have made: at least one.
pub(crate) struct Delivery {
    pub(crate) copies: u8,
    /// Why there are fewer than wanted, and what becomes of the others.
    pub(crate) shortfall: Option<String>,
}

/// Offers the content until `wanted` storage nodes have it on their disks, or no further one takes it.
pub(crate) async fn offer(
    rpc: &Rpc,
    content: &Arc<LocalContent>,
    wanted: u8,
    bar: &mut Bar,
) -> Result<Delivery, Error> {
    let copies = usize::from(wanted);
    let mut moved_at = Instant::now();
    let mut has_copy = false;
    loop {
        let nodes: Vec<StorageNode> = match storage_nodes(rpc, content.id(), false).await {
            Ok(nodes) => nodes,
            Err(error @ Error::Argument(_)) => return Err(error),
            // The network of a laptop comes and goes.
            Err(_) if moved_at.elapsed() <= PATIENCE => Vec::new(),
            Err(error) => return Err(error),
        };
        if nodes.is_empty() && moved_at.elapsed() <= PATIENCE {
            bar.wait("waiting until the node names the storage nodes");
            sleep(NEXT_BLOCK).await;
            continue;
        }

        let recipient = |StorageNode { peer_id, addresses, .. }| Recipient { peer_id, addresses };
        let nodes: Vec<_> = nodes.into_iter().map(recipient).collect();
        let end =
            offer_round(content, &nodes, copies, |status| show(status, bar, &mut has_copy)).await;
        if let Some(failure) = content.failure() {
            return Err(Error::Argument(failure.to_string()));
        }
        if end.verdict == Verdict::Complete && nodes.len() >= copies {
            return Ok(Delivery { copies: wanted, shortfall: None });
        }
        // Nodes that take the same bytes again and again make no progress.
        let is_repeating = content.sent() / content.len() > nodes.len() as u64;
        if end.has_moved && !is_repeating {
            moved_at = Instant::now();
        }
        if end.verdict != Verdict::Stalled || moved_at.elapsed() > PATIENCE {
            let shortfall = incomplete(content, &nodes, &end, copies);
            return match u8::try_from(end.copies) {
                Ok(copies @ 1..) => Ok(Delivery { copies, shortfall: Some(shortfall) }),
                _ => Err(Error::Argument(shortfall)),
            };
        }
    }
}

fn show(status: RoundStatus, bar: &mut Bar, has_copy: &mut bool) {
    if status.copies > 0 && !std::mem::replace(has_copy, true) {
        bar.print_line(
            "the first copy is complete; storage nodes make the others from it, also without this machine",
        );
    }
    match status.problem {
        Some(problem) => bar.wait(&format!("waiting: {problem}")),
        None => bar.set(if *has_copy { "copying" } else { "sending" }, status.done, status.total),
    }
}

/// Why there are fewer copies than wanted, and what becomes of them.
fn incomplete(
    content: &LocalContent,
    nodes: &[Recipient],
    end: &RoundEnd,
    copies: usize,
) -> String {
    let problems = &end.problems;
    let why = if nodes.len() < copies {
        let accounts = count(u64::try_from(nodes.len()).unwrap_or(u64::MAX), "account");
        format!("the chain has storage nodes of {accounts} only")
    } else if problems.is_empty() {
        "the storage nodes do not fetch it".to_owned()
    } else {
        problems.join("; ")
    };
    let next = match end.copies {
        0 => "run the same command again to resume".to_owned(),
        _ => format!(
            "storage nodes make the missing ones when they can, and `nsn-node content nodes {}` shows them",
            content.id()
        ),
    };
    format!("{} of {copies} copies exist: {why}; {next}", end.copies)
}
