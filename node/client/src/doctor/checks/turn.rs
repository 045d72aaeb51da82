//! Checks of TURN: the allocation of a running node, or the settings if no node answers.

use serde_json::json;

use super::{NodeView, sentence};
use crate::{
    doctor::report::{Finding, Verdict, format_duration},
    rpc::answers::Turn,
    text::count,
};

const CHECK: &str = "turn";

/// Format of the credentials file, as part of an advice.
const CREDENTIALS_FORMAT: &str = "the user name on the first line of the file named by overlay.nat.turn.credentials, and the password on the second";

const ASK_OPERATOR: &str = "ask its operator, or set another server in overlay.nat.turn.servers";

/// TURN servers in the settings.
#[derive(Clone, Debug)]
pub(in crate::doctor) struct TurnSettings {
    /// URLs of the servers.
    pub(in crate::doctor) servers: Vec<String>,
    /// Credentials file; `None` if none is set.
    pub(in crate::doctor) file: Option<File>,
}

/// The credentials file.
#[derive(Clone, Debug)]
pub(in crate::doctor) struct File {
    pub(in crate::doctor) path: String,
    pub(in crate::doctor) state: FileState,
}

/// State of the credentials file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::doctor) enum FileState {
    Good,
    /// Readable by every user of the machine.
    Open,
    /// Missing, unreadable or malformed; the reason.
    Bad(String),
}

/// `None` if no TURN server is used and none would help.
pub(super) fn finding(node: &NodeView<'_>) -> Option<Finding> {
    let Some(turn) = &node.nat.turn else { return unused(node) };
    let finding = match (&turn.relayed, turn.wanted, turn.last.as_deref()) {
        (Some(relayed), ..) => allocated(turn, relayed),
        (None, true, Some(last)) => failing(turn, last),
        (None, true, None) => {
            Finding::new(CHECK, Verdict::Unknown, "No TURN server has answered yet.")
        }
        (None, false, _) if node.nat.state == "offline" => {
            let says = "A TURN server is configured; it is not used while the node is offline.";
            Finding::new(CHECK, Verdict::Note, says)
        }
        (None, false, _) => {
            Finding::new(CHECK, Verdict::Ok, "A TURN server is configured and not needed now.")
        }
    };
    Some(finding.facts(json!(turn)))
}

/// The finding that no TURN server is used; `None` if one would not help. Without a node, the type
/// of NAT replaces the unknown state.
fn unused(node: &NodeView<'_>) -> Option<Finding> {
    let nat = node.nat;
    let kind = if nat.state.is_empty() { &nat.nat } else { &nat.state };
    let (peers, transport) = match kind.as_str() {
        "symmetric" => ("peers behind port-restricted NATs", "udp"),
        "udp_blocked" => ("peers behind NATs", "tcp"),
        _ => return None,
    };
    if !node.advertised().is_empty() {
        return None;
    }
    let says = format!(
        "No TURN server is used (none in overlay.nat.turn, or disabled), so {peers} are only reached through circuit relays."
    );
    let finding = Finding::new(CHECK, Verdict::Note, says).advise(format!(
        "if those relays are too slow or too few, set overlay.nat.turn.servers = [\"turn:HOST:3478?transport={transport}\"], and {CREDENTIALS_FORMAT}. The server carries this node's traffic"
    ));
    Some(finding.facts(json!({ "server": null })))
}

fn allocated(turn: &Turn, relayed: &str) -> Finding {
    let transport = turn.transport.as_ref().map(|transport| transport.to_uppercase());
    let parts = [
        transport.map(|transport| format!("over {transport}")),
        turn.expires_secs
            .map(|secs| format!("expires in {} unless renewed", format_duration(secs))),
        Some(format!("{} over it", count(turn.connections, "connection"))),
    ];
    let parts: Vec<String> = parts.into_iter().flatten().collect();
    let says = format!(
        "TURN allocation at {relayed} on {} ({}).",
        turn.server.as_deref().unwrap_or("an unknown server"),
        parts.join(", ")
    );
    Finding::new(CHECK, Verdict::Ok, says)
}

/// The failure may be that of the previous server, so the text does not attribute it to the current
/// one.
fn failing(turn: &Turn, last: &str) -> Finding {
    let (why, advice) = explain_failure(last, turn.transport.as_deref());
    let last_server = turn.server.as_ref().map(|server| format!("; last tried: {server}"));
    let says = format!(
        "No TURN allocation (last failure: {why}). The node retries automatically{}.",
        last_server.unwrap_or_default()
    );
    Finding::new(CHECK, Verdict::Problem, says).advise(advice)
}

/// Explains a failure reason of the node, with advice.
fn explain_failure<'a>(last: &'a str, transport: Option<&str>) -> (&'a str, String) {
    let check_server = || {
        let how = match transport {
            Some("tcp") => "outgoing TCP to it is allowed",
            _ => {
                "outgoing UDP to it is allowed (if it is blocked, add the server with ?transport=tcp as well)"
            }
        };
        format!(
            "check that the server is running, that its address and port in overlay.nat.turn.servers are right, and that {how}"
        )
    };
    let ask_operator = |why| (why, ASK_OPERATOR.to_owned());
    match last {
        "timeout" => ("no answer", check_server()),
        "unreachable" => ("connection refused or closed", check_server()),
        "expired" => ("the allocation expired before it was renewed", check_server()),
        "unresolved" => (
            "its name cannot be resolved",
            "correct the name in overlay.nat.turn.servers, or check this machine's DNS"
                .to_owned(),
        ),
        "credentials" => (
            "credentials are missing or unusable",
            format!("write {CREDENTIALS_FORMAT}, readable only by the node's user; the file is read before each attempt"),
        ),
        "unauthorized" => (
            "user name or password rejected",
            format!("check that the server knows these credentials: {CREDENTIALS_FORMAT}; the file is read before each attempt"),
        ),
        "quota" => (
            "allocation quota reached",
            "ask its operator for a higher quota, or add another server to overlay.nat.turn.servers".to_owned(),
        ),
        "forbidden" => ask_operator("permission to send to peers denied"),
        "stale_nonce" => ask_operator("every request is rejected with a stale nonce"),
        "mismatch" => ask_operator("the server does not know the allocation (mismatch)"),
        "refused" => ask_operator("the server returned an error"),
        "redirect" => ask_operator("redirect loop, or redirect to an address that is not allowed"),
        "impossible" => ask_operator("the relayed address is not usable here"),
        "malformed" => ask_operator("invalid responses"),
        "unsupported" => {
            ask_operator("the server does not support this node's address family or transport")
        }
        other => ask_operator(other),
    }
}

/// The finding on the TURN settings if no node answers.
pub(super) fn settings_finding(
    turn: Option<&TurnSettings>,
    node: &NodeView<'_>,
) -> Option<Finding> {
    let Some(TurnSettings { servers, file }) = turn else { return unused(node) };
    let which = count(u64::try_from(servers.len()).unwrap_or(u64::MAX), "TURN server");
    let (finding, state) = match file {
        None => {
            let says = format!(
                "{which} configured without a credentials file: only servers without authentication can be used."
            );
            let finding = Finding::new(CHECK, Verdict::Note, says).advise(format!(
                "if the servers require authentication, write {CREDENTIALS_FORMAT}"
            ));
            (finding, None)
        }
        Some(File { path, state: FileState::Bad(why) }) => {
            let says = format!("The TURN servers cannot be used with {path}: {}", sentence(why));
            let finding = Finding::new(CHECK, Verdict::Problem, says)
                .advise(format!("write {CREDENTIALS_FORMAT}, readable by the node's user"));
            (finding, Some("bad"))
        }
        Some(File { path, state: FileState::Open }) => {
            let says = format!(
                "{path} contains the TURN password and is readable by every user of this machine."
            );
            let finding = Finding::new(CHECK, Verdict::Warning, says)
                .advise(format!("make it readable only by the node's user: chmod 600 {path}"));
            (finding, Some("open"))
        }
        Some(File { state: FileState::Good, .. }) => {
            let says = format!(
                "{which} configured with a valid credentials file; whether a server answers is only known with a running node."
            );
            (Finding::new(CHECK, Verdict::Ok, says), Some("good"))
        }
    };
    let path = file.as_ref().map(|file| &file.path);
    Some(finding.facts(json!({ "servers": servers, "file": path, "state": state })))
}
