//! Offers a content to the storage nodes in its line, until enough of them have it.

use std::{
    cell::RefCell,
    convert::Infallible,
    sync::Arc,
    time::{Duration, Instant},
};

use futures::future::join_all;
use nsn_relay::{
    client::{self as viewer, Address},
    offer::{LocalContent, Offerer},
    wire::{Code, ExchangeError},
};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::board::{Board, Problem, Verdict};
use crate::{
    Error,
    api::StorageNode,
    content::nodes::storage_nodes,
    progress::{Bar, REFRESH},
    rpc::Rpc,
    text::count,
};

/// Interval at which a storage node is asked how much it has.
const POLL: Duration = Duration::from_secs(1);

/// Time until a storage node is tried again that did not answer or was busy.
const RETRY: Duration = Duration::from_secs(5);

/// Time until a storage node has seen another finalised block.
const NEXT_BLOCK: Duration = Duration::from_secs(6);

/// Time without any progress after which the command ends.
const PATIENCE: Duration = Duration::from_secs(120);

/// Offers the content until `copies` storage nodes have it on their disks.
pub(super) async fn offer(
    rpc: &Rpc,
    content: &Arc<LocalContent>,
    copies: u8,
    bar: &mut Bar,
) -> Result<(), Error> {
    let copies = usize::from(copies);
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
        let round = Round {
            content,
            nodes: &nodes,
            board: RefCell::new(Board::new(
                content.len(),
                (copies, nodes.len()),
                content.sent(),
                Instant::now(),
            )),
            over: CancellationToken::new(),
        };
        let verdict = round.run(bar, &mut has_copy).await;
        if let Some(failure) = content.failure() {
            return Err(Error::Argument(failure.to_string()));
        }
        let board = round.board.into_inner();
        if verdict == Verdict::Complete && nodes.len() >= copies {
            return Ok(());
        }
        // Nodes that take the same bytes again and again make no progress.
        let is_repeating = content.sent() / content.len() > nodes.len() as u64;
        if board.has_moved() && !is_repeating {
            moved_at = Instant::now();
        }
        if verdict != Verdict::Stalled || moved_at.elapsed() > PATIENCE {
            return Err(Error::Argument(incomplete(content, &nodes, &board, copies)));
        }
    }
}

/// The storage nodes that are in line now, each with a connection.
struct Round<'a> {
    content: &'a Arc<LocalContent>,
    nodes: &'a [StorageNode],
    board: RefCell<Board>,
    /// Ends the connections.
    over: CancellationToken,
}

impl Round<'_> {
    /// Returns when the storage nodes have the content, or nothing moves any more.
    async fn run(&self, bar: &mut Bar, has_copy: &mut bool) -> Verdict {
        let connections = join_all((0..self.nodes.len()).map(|index| self.connect(index)));
        let (verdict, _) = tokio::join!(self.watch(bar, has_copy), connections);
        verdict
    }

    /// Shows the progress until there is a verdict.
    async fn watch(&self, bar: &mut Bar, has_copy: &mut bool) -> Verdict {
        loop {
            sleep(REFRESH).await;
            let now = Instant::now();
            let mut board = self.board.borrow_mut();
            board.set_sent(self.content.sent(), now);
            if board.copies() > 0 && !std::mem::replace(has_copy, true) {
                bar.print_line(
                    "the first copy is complete; storage nodes make the others from it, also without this machine",
                );
            }
            let problem = board.problems().next().filter(|_| !board.is_moving(now));
            match problem.and_then(|(index, reason)| Some((self.nodes.get(index)?, reason))) {
                Some((node, reason)) => {
                    bar.wait(&format!("waiting: storage node {} {reason}", node.peer_id));
                }
                None => {
                    let (done, total) = board.progress();
                    bar.set(if *has_copy { "copying" } else { "sending" }, done, total);
                }
            }
            let verdict = board.verdict(now);
            if verdict != Verdict::Wait || self.content.failure().is_some() {
                self.over.cancel();
                return verdict;
            }
        }
    }

    /// Keeps a connection to a storage node until the round is over.
    async fn connect(&self, index: usize) {
        let addresses = self.nodes.get(index).into_iter().flat_map(|node| &node.addresses);
        let addresses: Vec<Address> =
            addresses.filter_map(|address| address.parse().ok()).collect();
        loop {
            let mut problem = "has no known address".to_owned();
            for address in &addresses {
                let Some(reason) = self.visit(index, *address).await else { return };
                problem = format!("does not answer ({reason})");
            }
            self.set_problem(index, problem, Some(RETRY));
            if self.over.run_until_cancelled(sleep(RETRY)).await.is_none() {
                return;
            }
        }
    }

    /// Serves a storage node over one connection. Returns why it ended; `None` if the round is over.
    async fn visit(&self, index: usize, address: Address) -> Option<String> {
        let offerer = Box::pin(Offerer::connect(address, viewer::Config::default()));
        let offerer = match self.over.run_until_cancelled(offerer).await? {
            Ok(offerer) => offerer,
            Err(error) => return Some(error.to_string()),
        };
        let ended = self.over.run_until_cancelled(Box::pin(self.serve(index, &offerer))).await;
        offerer.close().await;
        let Err(error) = ended?;
        Some(error.to_string())
    }

    /// Asks a storage node how much it has, and offers it the content when it has its turn.
    async fn serve(&self, index: usize, to: &Offerer) -> Result<Infallible, ExchangeError> {
        loop {
            let kept = to.kept(&[self.content.id()]).await?;
            let kept = kept.first().copied().unwrap_or(0);
            if self.has_turn(index, kept) {
                match to.offer(self.content).await {
                    Ok(()) => self.board.borrow_mut().set_accepted(index),
                    Err(ExchangeError::Refused { code, busy }) => {
                        let wait =
                            busy.map(|busy| Duration::from_millis(busy.retry_after_ms.into()));
                        let (reason, wait) = refusal(code, wait);
                        self.set_problem(index, reason, wait);
                    }
                    Err(error) => return Err(error),
                }
            }
            sleep(POLL).await;
        }
    }

    fn has_turn(&self, index: usize, kept: u8) -> bool {
        let now = Instant::now();
        let mut board = self.board.borrow_mut();
        board.set_kept(index, kept, now);
        board.take_turn(index, now)
    }

    fn set_problem(&self, index: usize, reason: String, wait: Option<Duration>) {
        let until = wait.map(|wait| Instant::now() + wait);
        self.board.borrow_mut().set_problem(index, Problem { reason, until }, Instant::now());
    }
}

/// Why a storage node refuses an offer, and when to repeat it; `None` if that has no use. `wait` is
/// the time that it asks for.
fn refusal(code: Code, wait: Option<Duration>) -> (String, Option<Duration>) {
    match code {
        Code::NotFound => ("has not seen the registration yet".into(), Some(NEXT_BLOCK)),
        Code::BadRequest => ("is not responsible for it any more".into(), Some(NEXT_BLOCK)),
        Code::TooLarge => ("has no room for it".into(), None),
        Code::Busy => ("is busy".into(), Some(wait.unwrap_or(RETRY).max(POLL))),
        code => (format!("refuses it ({code})"), Some(RETRY)),
    }
}

/// Why there are fewer copies than wanted, and what becomes of them.
fn incomplete(
    content: &LocalContent,
    nodes: &[StorageNode],
    board: &Board,
    copies: usize,
) -> String {
    let problems: Vec<String> = board
        .problems()
        .filter_map(|(index, reason)| {
            Some(format!("storage node {} {reason}", nodes.get(index)?.peer_id))
        })
        .collect();
    let why = if nodes.len() < copies {
        let accounts = count(u64::try_from(nodes.len()).unwrap_or(u64::MAX), "account");
        format!("the chain has storage nodes of {accounts} only")
    } else if problems.is_empty() {
        "the storage nodes do not fetch it".to_owned()
    } else {
        problems.join("; ")
    };
    let next = match board.copies() {
        0 => "run the same command again to go on".to_owned(),
        _ => format!(
            "storage nodes make the missing ones when they can, and `nsn-node content nodes {}` shows them",
            content.id()
        ),
    };
    format!("{} of {copies} copies exist: {why}; {next}", board.copies())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_say_when_to_try_again() {
        let wait = |code, wait| refusal(code, wait).1;
        assert_eq!(wait(Code::Busy, Some(Duration::from_secs(9))), Some(Duration::from_secs(9)));
        assert_eq!(wait(Code::Busy, Some(Duration::ZERO)), Some(POLL), "never at once");
        assert_eq!(wait(Code::NotFound, None), Some(NEXT_BLOCK));
        assert_eq!(wait(Code::TooLarge, None), None);
        assert!(refusal(Code::ShuttingDown, None).0.contains("shutting down"));
    }
}
