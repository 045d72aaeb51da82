//! Checks that the database has the blocks and states that a command of the SDK is about to read.
//!
//! After pruning or a warp sync, `export-blocks` would write a short file and succeed, and the others would
//! call the block unknown or bad.

use nsn_runtime::{BlockNumber, opaque::Block};
use sc_cli::{BlockNumberOrHash, CheckBlockCmd, ExportBlocksCmd, ExportStateCmd, GenericNumber};
use sc_client_api::{BlockBackend as _, HeaderBackend as _};
use sp_consensus::BlockStatus;

use crate::{client::Client, error::application};

/// What the database lacks.
#[derive(Debug, thiserror::Error)]
enum Missing {
    #[error(
        "this database lacks block #{0}: --blocks-pruning has deleted it, or the node has not fetched it yet after its warp sync; choose later blocks, or another node"
    )]
    Block(BlockNumber),
    #[error(
        "this database lacks the state of block #{0}: only a node with --state-pruning archive keeps old states; choose a later block, or such a node"
    )]
    State(BlockNumber),
}

pub(crate) fn check_export_blocks(
    client: &Client,
    command: &ExportBlocksCmd,
) -> sc_cli::Result<()> {
    let parse = |number: &Option<GenericNumber>| number.as_ref()?.parse::<BlockNumber>().ok();
    let best = client.info().best_number;
    let first = parse(&command.from).unwrap_or(1);
    let last = parse(&command.to).map_or(best, |last| last.min(best));

    // From the end, so that the error shows where the complete part begins.
    (first..=last).rev().try_for_each(|number| require_block(client, number))
}

pub(crate) fn check_reexecution(client: &Client, command: &CheckBlockCmd) -> sc_cli::Result<()> {
    let Some(number) = number_of(client, &command.input) else { return Ok(()) };
    require_block(client, number)?;
    require_state(client, number.saturating_sub(1))
}

pub(crate) fn check_export_state(client: &Client, command: &ExportStateCmd) -> sc_cli::Result<()> {
    let number = command.input.as_ref().and_then(|input| number_of(client, input));
    number.map_or(Ok(()), |number| require_state(client, number))
}

/// The number of a block; `None` if the chain has no such block, which the SDK reports.
fn number_of(client: &Client, block: &BlockNumberOrHash) -> Option<BlockNumber> {
    let number = client.block_number_from_id(&block.parse::<Block>().ok()?).ok()??;
    (number <= client.info().best_number).then_some(number)
}

fn require_block(client: &Client, number: BlockNumber) -> sc_cli::Result<()> {
    match client.hash(number)? {
        Some(hash) if client.block_body(hash)?.is_some() => Ok(()),
        _ => Err(application(Missing::Block(number))),
    }
}

fn require_state(client: &Client, number: BlockNumber) -> sc_cli::Result<()> {
    match client.hash(number)? {
        Some(hash) if client.block_status(hash)? == BlockStatus::InChainWithState => Ok(()),
        _ => Err(application(Missing::State(number))),
    }
}
