//! `nsn-node storage status`: what a storage node has stored and earned, and what is wrong with it.

use codec::{Decode as _, Encode as _};
use jsonrpsee::rpc_params;
use nsn_runtime::{
    Balance,
    catalogue::{Earnings, UNIT_BYTES},
};
use serde::Deserialize;
use serde_json::{Value, json};
use sp_core::Bytes;

use super::target;
use crate::{
    Error, print_line,
    rpc::{ClientArgs, Rpc},
    text::{count, escape, size, units_left},
};

/// Rent that is not worth a claim yet: about the fee of one.
const SMALL_RENT: Balance = nsn_runtime::UNIT / 1000;

/// The answer of `storage_v1_status`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Stored {
    units: u32,
    contents: u64,
    whole: u64,
    bytes: u64,
    missing_bytes: u64,
    undelivered: u64,
    leaving: u64,
    for_others: u64,
}

/// The earnings of the storage node with `key`; `None` if it is none, or the runtime does not name them.
pub(crate) async fn earnings(rpc: &Rpc, key: &[u8; 32]) -> Option<Earnings> {
    let params = rpc_params!["StorageApi_earnings", Bytes(key.encode())];
    let answer: Bytes = rpc.request("state_call", params).await.ok()?;
    Option::decode(&mut answer.0.as_slice()).ok()?
}

pub(super) async fn run(node: &ClientArgs) -> Result<(), Error> {
    let rpc = node.rpc()?;
    let mut status: Value = rpc.call_recent("storage_v1_status", rpc_params![]).await?;
    let earnings = match target(&rpc, None).await {
        Ok(target) => earnings(&rpc, &target.key).await,
        Err(_) => None,
    };
    let problems: Vec<Value> =
        rpc.request("node_v1_problems", rpc_params![]).await.unwrap_or_default();
    if node.json {
        if let Some(fields) = status.as_object_mut() {
            fields.insert("earnings".into(), earnings.map(as_json).into());
            fields.insert("problems".into(), problems.into());
        }
        return Ok(print_line(status)?);
    }
    let stored: Option<Stored> = serde_json::from_value(status)
        .map_err(|error| Error::Argument(format!("the node's answer: {error}")))?;
    // A retired node may have nothing left but its money.
    let is_owed = earnings.is_some_and(|it| it.deposit > 0 || it.due > 0);
    let Some(stored) = stored.or(is_owed.then(Stored::default)) else {
        return Ok(print_line(
            "this node is no storage node; `nsn-node storage register` makes it one",
        )?);
    };
    for line in describe(&stored, earnings, &problems) {
        print_line(line)?;
    }
    Ok(())
}

/// An amount in units. The rent of a small network is often below the thousandth that is shown.
pub(super) fn amount(amount: Balance) -> String {
    match units_left(amount) {
        text if text == "0" && amount > 0 => "less than 0.001".into(),
        text => text,
    }
}

/// Amounts are in the smallest unit, as text, since they may exceed what JSON numbers hold.
fn as_json(earnings: Earnings) -> Value {
    let Earnings { claimed, due, expected, deposit, delivered, windows, failed } = earnings;
    let [claimed, due, expected, deposit] =
        [claimed, due, expected, deposit].map(|it| it.to_string());
    json!({
        "claimed": claimed, "due": due, "expected": expected, "deposit": deposit,
        "delivered": delivered, "windows": windows, "failed": failed,
    })
}

/// Lines about the contents, the money and the `problems` of a storage node.
fn describe(stored: &Stored, earnings: Option<Earnings>, problems: &[Value]) -> Vec<String> {
    let mut lines = Vec::new();
    let mut add = |label: &str, text: String| lines.push(format!("{label:<12}{text}"));
    match stored.units {
        0 => add("registered", "not any more".into()),
        units => add("registered", size(UNIT_BYTES.saturating_mul(units.into()))),
    }
    add("stored", format!("{} ({})", size(stored.bytes), count(stored.whole, "content")));
    if let missing @ 1.. = stored.contents.saturating_sub(stored.whole) {
        add("missing", format!("{} ({})", size(stored.missing_bytes), count(missing, "content")));
    }
    let is_full =
        problems.iter().any(|problem| problem.get("kind").is_some_and(|it| it == "storage_full"));
    if stored.undelivered > 0 && !is_full {
        add(
            "",
            format!(
                "{} of these not delivered by the publisher yet, or lost on all nodes",
                stored.undelivered
            ),
        );
    }
    if stored.for_others > 0 {
        add(
            "for others",
            format!("{} that responsible nodes lack", count(stored.for_others, "content")),
        );
    }
    if stored.leaving > 0 {
        add(
            "leaving",
            format!("{}, not assigned to this node any more", count(stored.leaving, "content")),
        );
    }
    if let Some(Earnings { claimed, due, expected, deposit, delivered, windows, failed }) = earnings
    {
        let failed = if failed > 0 { format!("; the last {failed} failed") } else { String::new() };
        add(
            "delivered",
            format!("{delivered} of {} this week{failed}", count(windows.into(), "audit window")),
        );
        let earned = amount(claimed.saturating_add(due));
        add("earned", format!("{earned} UNIT, and {} expected for this week", amount(expected)));
        let claim = match due {
            0 => "",
            1..SMALL_RENT => "; the fee of `nsn-node storage claim` would take most of it, or more",
            _ => "; `nsn-node storage claim` pays it",
        };
        add("due", format!("{} UNIT{claim}", amount(due)));
        add("deposit", format!("{} UNIT", amount(deposit)));
    }
    for problem in problems {
        let text = |field| escape(problem.get(field).and_then(Value::as_str).unwrap_or_default());
        add("problem", text("message"));
        add("", text("cure"));
    }
    lines
}

#[cfg(test)]
mod tests {
    use nsn_runtime::UNIT;

    use super::*;
    use crate::fake_node::FakeNode;

    #[tokio::test]
    async fn node_without_registration_has_a_status() {
        let node = FakeNode::answering([("storage_v1_status", Value::Null)]).await;
        run(&node.args()).await.unwrap();
    }

    #[test]
    fn status_names_what_is_missing_and_why() {
        let stored =
            Stored { units: 2, contents: 3, whole: 3, bytes: 5 << 30, ..Stored::default() };
        assert_eq!(
            describe(&stored, None, &[]),
            ["registered  128.00 GiB", "stored      5.00 GiB (3 contents)"]
        );
        let stored = Stored { whole: 1, missing_bytes: 1 << 30, undelivered: 1, ..stored };
        assert!(describe(&stored, None, &[])[3].contains("not delivered"));
        let full = json!({ "kind": "storage_full", "message": "it is full", "cure": "make room" });
        let money =
            Earnings { claimed: UNIT, due: UNIT / 2, expected: UNIT / 4, ..Earnings::default() };
        let earnings = Earnings { deposit: 2 * UNIT, delivered: 7, windows: 9, failed: 2, ..money };
        assert_eq!(
            describe(&stored, Some(earnings), &[full])[2..],
            [
                "missing     1.00 GiB (2 contents)",
                "delivered   7 of 9 audit windows this week; the last 2 failed",
                "earned      1.5 UNIT, and 0.25 expected for this week",
                "due         0.5 UNIT; `nsn-node storage claim` pays it",
                "deposit     2 UNIT",
                "problem     it is full",
                "            make room",
            ]
        );
    }
}
