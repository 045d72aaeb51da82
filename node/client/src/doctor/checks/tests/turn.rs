//! Tests of the findings on TURN, with and without a running node.

use super::*;
use crate::doctor::checks::turn::{File, FileState, TurnSettings};

const SERVER: &str = "turn:turn.example:3478?transport=udp";

/// Answers of a node behind a symmetric NAT with a TURN server; `turn` overrides fields of its
/// state.
fn node(turn: &Value) -> Value {
    let mut node = behind("symmetric", "symmetric", 1);
    node["nat"]["turn"] = json!({ "server": SERVER, "transport": "udp", "wanted": true });
    for (field, value) in turn.as_object().unwrap() {
        node["nat"]["turn"][field.as_str()] = value.clone();
    }
    node
}

#[test]
fn missing_turn_server_is_noted_if_useful() {
    for (state, peers, transport) in [
        ("symmetric", "peers behind port-restricted NATs are", "transport=udp"),
        ("udp_blocked", "peers behind NATs are", "transport=tcp"),
    ] {
        let advice = expect(&behind(state, state, 1), "turn", Verdict::Note, peers);
        assert!(advice.contains("overlay.nat.turn.servers"), "{advice}");
        assert!(advice.contains(transport) && advice.contains("overlay.nat.turn.credentials"));
    }
    for state in ["public", "mapped", "cone", "offline", "unknown", ""] {
        assert_eq!(find(&behind(state, "cone", 1), "turn"), None, "{state}");
    }
    let mut reachable = behind("symmetric", "symmetric", 1);
    reachable["nat"]["addresses"] = healthy()["nat"]["addresses"].clone();
    assert_eq!(find(&reachable, "turn"), None, "directly reachable");
}

#[test]
fn turn_allocation_is_reported_with_address_and_expiry() {
    let allocated = node(&json!({
        "relayed": "9.9.9.9:50000", "expires_secs": 540, "connections": 2, "last": "timeout",
    }));
    expect(
        &allocated,
        "turn",
        Verdict::Ok,
        "TURN allocation at 9.9.9.9:50000 on turn:turn.example:3478?transport=udp (over UDP, expires in 9 \
         min unless renewed, 2 connections over it).",
    );
    let facts = find(&allocated, "turn").unwrap().facts;
    assert_eq!((&facts["relayed"], &facts["wanted"]), (&json!("9.9.9.9:50000"), &json!(true)));
    let unknown_server =
        node(&json!({ "server": null, "transport": null, "relayed": "9.9.9.9:50000" }));
    expect(&unknown_server, "turn", Verdict::Ok, "at 9.9.9.9:50000 on an unknown server (0");
}

#[test]
fn failing_turn_server_is_reported_with_reason_and_advice() {
    for (last, why, expected_advice) in [
        ("timeout", "failure: no answer)", "?transport=tcp as well"),
        ("unreachable", "connection refused or closed", "its address and port"),
        ("expired", "before it was renewed", "the server is running"),
        ("unresolved", "cannot be resolved", "correct the name"),
        ("credentials", "credentials are missing", "overlay.nat.turn.credentials"),
        ("unauthorized", "user name or password rejected", "overlay.nat.turn.credentials"),
        ("quota", "quota reached", "add another server"),
        ("forbidden", "send to peers", "set another server"),
        ("stale_nonce", "stale nonce", "set another server"),
        ("mismatch", "does not know the allocation", "set another server"),
        ("refused", "returned an error", "set another server"),
        ("redirect", "redirect loop", "set another server"),
        ("impossible", "not usable here", "set another server"),
        ("malformed", "invalid responses", "set another server"),
        ("of a new kind", "of a new kind", "set another server"),
    ] {
        let fails = node(&json!({ "last": last }));
        let advice = expect(&fails, "turn", Verdict::Problem, why);
        assert!(advice.contains(expected_advice), "{last}: {advice}");
        expect(&fails, "turn", Verdict::Problem, SERVER);
    }
    let over_tcp = node(&json!({ "transport": "tcp", "last": "unreachable" }));
    let advice = expect(&over_tcp, "turn", Verdict::Problem, "connection refused");
    assert!(advice.contains("outgoing TCP to it") && !advice.contains("UDP"), "{advice}");
    expect(&node(&json!({})), "turn", Verdict::Unknown, "answered yet");
}

#[test]
fn failures_of_an_unneeded_turn_server_are_ignored() {
    expect(&healthy(), "turn", Verdict::Ok, "not needed now");
    let before = with("/nat/turn/last", "timeout".into());
    expect(&before, "turn", Verdict::Ok, "not needed now");
    // overlay.nat.turn.enabled = "always"
    let mut always = before.clone();
    set(&mut always, "/nat/turn/wanted", true.into());
    expect(&always, "turn", Verdict::Problem, "no answer");
    let mut offline = before;
    set(&mut offline, "/nat/state", "offline".into());
    expect(&offline, "turn", Verdict::Note, "while the node is offline");
}

#[test]
fn turn_credentials_are_checked_without_a_node() {
    let found = |file: Option<FileState>| {
        let file = file.map(|state| File { path: "/etc/nsn/secret".to_owned(), state });
        let turn = Some(TurnSettings { servers: vec![SERVER.to_owned()], file });
        let findings = local::findings(&LocalReport { turn, ..LocalReport::default() });
        findings.into_iter().find(|finding| finding.check == "turn").unwrap()
    };
    let bad = FileState::Bad("no such file".to_owned());
    for (file, verdict, says, expected_advice) in [
        (Some(FileState::Good), Verdict::Ok, "1 TURN server configured with", None),
        (None, Verdict::Note, "without authentication", Some("overlay.nat.turn.credentials")),
        (Some(FileState::Open), Verdict::Warning, "readable by every user", Some("chmod 600")),
        (Some(bad), Verdict::Problem, "/etc/nsn/secret: No such file.", Some("on the second")),
    ] {
        let found = found(file);
        assert_eq!(found.verdict, verdict, "{found:?}");
        assert!(found.says.contains(says), "{found:?}");
        match (expected_advice, &found.advice) {
            (None, None) => {}
            (Some(expected_advice), Some(advice)) => {
                assert!(advice.contains(expected_advice), "{advice}")
            }
            _ => panic!("{found:?}"),
        }
        assert_eq!(found.facts["servers"], json!([SERVER]));
    }
    assert!(local::findings(&LocalReport::default()).iter().all(|finding| finding.check != "turn"));
}
