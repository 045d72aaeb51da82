//! `nsn-node peer list` and `peer explain`: the peers of a running node, and their scores.

use std::collections::HashMap;

use clap::Args;
use jsonrpsee::rpc_params;
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::{
    ClientArgs, Error, print_line, print_remark,
    text::{align, escape},
};

const HEADINGS: [&str; 6] = ["PEER", "PATH", "PING", "REPUTATION", "GOSSIP", "ACCOUNT"];

/// `peer explain`.
#[derive(Debug, Args)]
pub struct Explain {
    /// The peer, connected or not: its PeerId or its key.
    #[arg(value_name = "PEER_ID")]
    peer: String,

    #[command(flatten)]
    node: ClientArgs,
}

/// The part of `p2p_v1_natStatus` that says how each peer is connected.
#[derive(Deserialize)]
struct Paths {
    connections: Vec<Path>,
}

#[derive(Deserialize)]
struct Path {
    peer_id: String,
    method: String,
}

/// Prints the entries of `p2p_v1_peers`, each with its `path`.
pub(super) async fn list(node: &ClientArgs) -> Result<(), Error> {
    let rpc = node.rpc()?;
    let peers: Vec<Map<String, Value>> = rpc.call("p2p_v1_peers", rpc_params![]).await?;
    let Paths { connections } = rpc.call("p2p_v1_natStatus", rpc_params![]).await?;
    if peers.is_empty() {
        print_remark("the node has no peer in the overlay; `nsn-node doctor` says why");
        return Ok(());
    }

    let mut paths: HashMap<_, _> =
        connections.into_iter().map(|it| (it.peer_id, it.method)).collect();
    let peers = peers.into_iter().map(|mut peer| {
        let path = peer.get("peer_id").and_then(|id| paths.remove(id.as_str()?));
        peer.insert("path".to_owned(), path.into());
        Value::Object(peer)
    });

    let lines = if node.json { peers.map(|peer| peer.to_string()).collect() } else { table(peers) };
    Ok(lines.into_iter().try_for_each(print_line)?)
}

fn table(peers: impl Iterator<Item = Value>) -> Vec<String> {
    let mut rows: Vec<_> = peers.map(|peer| row(&peer)).collect();
    rows.sort();
    rows.insert(0, HEADINGS.map(str::to_owned).to_vec());
    align(&rows)
}

fn row(peer: &Value) -> Vec<String> {
    let text = |field| peer.pointer(field)?.as_str().map(escape);
    let number = |field| peer.pointer(field)?.as_f64();
    let cells = [
        text("/peer_id"),
        text("/path"),
        number("/ping_ms").map(|ms| format!("{ms:.0} ms")),
        number("/reputation/total").map(|total| total.to_string()),
        number("/gossip_score").map(|score| format!("{score:.2}")),
        text("/account"),
    ];
    cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned())).to_vec()
}

impl Explain {
    pub(super) async fn run(&self) -> Result<(), Error> {
        let peer: Value = self.node.rpc()?.call("p2p_v1_peer", rpc_params![&self.peer]).await?;
        let text = explanation(&peer).join("\n");
        self.node.print(peer, text)
    }
}

/// The answer of `p2p_v1_peer` in sentences.
fn explanation(peer: &Value) -> Vec<String> {
    let text = |field| peer.pointer(field)?.as_str().map(escape);
    let is_connected = peer.get("connected") == Some(&Value::Bool(true));
    let state = if is_connected { "connected" } else { "not connected" };

    let facts = [
        text("/peer_id").map(|id| format!("{id} is {state}.")),
        text("/account").map(|account| format!("Its account is {account}.")),
        text("/ban/reason")
            .map(|reason| format!("It is banned at this node. Reason: \"{reason}\".")),
        text("/breaker/last_error").map(|error| format!("The last dial has failed: {error}.")),
    ];
    let words = peer.pointer("/gossip/words").and_then(Value::as_array).into_iter().flatten();
    facts.into_iter().flatten().chain(words.filter_map(Value::as_str).map(escape)).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn missing_facts_are_left_out_and_texts_are_escaped() {
        let peer =
            json!({ "peer_id": "12D3", "gossip_score": 0.012, "ban": { "reason": "a\u{1b}[2J" } });
        assert_eq!(row(&peer), ["12D3", "-", "-", "-", "0.01", "-"]);
        assert_eq!(
            explanation(&peer),
            ["12D3 is not connected.", r#"It is banned at this node. Reason: "a\u{1b}[2J"."#]
        );
    }
}
