//! `overlay.slots_missed`: whether a validator continues to author blocks while its overlay is
//! flooded.

use crate::{Outcome, Outcomes, process::Load, stats::real};
use nsn_base::host::free_port;
use nsn_testnet::bench::{
    process::{NODE_CORE, on_core},
    validator::Validator,
};
use serde_json::{Value, json};

/// The flood: honest messages at maximum rate, invalid messages, short connections, and all other
/// kinds of misbehaviour.
const FLOOD: &str = "--peers 50 --rate 500 --churn 50 --bad-rate 200 --misbehave flood:4 \
    --misbehave malformed:4 --misbehave bad-signature:2 --misbehave ihave:2 --misbehave graft:2 \
    --misbehave oversized:2 --misbehave connect-disconnect:2 --misbehave never-read:4 \
    --misbehave trickle:4 --misbehave replay:2 --linger 0";

/// A real validator, alone on a dev chain, on one core; the flood comes from the other core.
pub(crate) fn run(quick: bool) -> Outcomes {
    let program = Validator::program()?;
    let seconds = if quick { 12 } else { 300 };
    let dir = tempfile::tempdir()?;
    let overlay = format!("/ip4/127.0.0.1/tcp/{}", free_port());
    let mut command = on_core(NODE_CORE, program);
    command.args(["--overlay-listen-addr", &overlay]);
    let node = Validator::start(command, dir.path())?;
    let genesis = node.call("chain_getBlockHash", json!([0]))?;
    let genesis = genesis.as_str().ok_or("no genesis block")?.to_owned();
    let status = node.call("p2p_v1_status", json!([]))?;
    let peer = status.get("peer_id").and_then(Value::as_str).ok_or("no PeerId")?;
    let target = format!("{overlay}/p2p/{}", peer);
    let args = format!("--genesis {genesis} --duration {seconds} {FLOOD}");
    let (slots, summary) = node.slots_during(|| Load::start(&target, &args)?.finish())?;
    Ok(vec![Outcome {
        bench: "overlay.slots_missed",
        value: real(slots.missed),
        unit: "slots",
        better: "lower",
        target: Some(0.0),
        detail: json!({
            "seconds": seconds,
            "slots": slots.all,
            "published": summary.count("published"),
            "abuse": summary.count("abuse"),
            "connects": summary.count("connects"),
            "attempts": summary.count("attempts"),
        }),
    }])
}
