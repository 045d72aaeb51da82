//! Tests of the findings on failed dials, filtered QUIC and closed ports.

use super::*;

fn failed(peer_id: &str, resolved: Option<&str>, reason: &str) -> Value {
    json!({ "peer_id": peer_id, "address": "/dns/a.example/tcp/1", "resolved": resolved, "reason": reason })
}

#[test]
fn failed_address_is_named_with_its_reason() {
    let dials = json!([failed("other", Some("/ip4/9.9.9.9/tcp/1"), "refused")]);
    let says = "/dns/a.example/tcp/1 at /ip4/9.9.9.9/tcp/1 (connection refused)";

    for (network, check, peers) in [
        ("/failed_dials/blocks", "block_dials", "/health/peers"),
        ("/failed_dials/overlay", "overlay_dials", "/overlay/connected_peers"),
    ] {
        let mut node = with(network, dials.clone());
        expect(&node, check, Verdict::Note, says);
        set(&mut node, peers, 0.into());
        assert!(expect(&node, check, Verdict::Warning, says).contains("correct the port"));
    }
}

#[test]
fn own_name_is_a_warning_only_without_any_address() {
    let unknown = with("/failed_dials/overlay", json!([failed("12D3", None, "unknown_name")]));
    expect(&unknown, "own_name", Verdict::Warning, "the name has no address");
    assert_eq!(find(&unknown, "overlay_dials"), None);

    let private = json!([failed("12D3", Some("/ip4/127.0.1.1/tcp/1"), "not_allowed")]);
    expect(&with("/failed_dials/overlay", private), "own_name", Verdict::Note, "127.0.1.1");
}

#[test]
fn names_from_peers_stay_short_text() {
    let mut dial = failed("other", None, "unknown_name");
    dial["address"] = "/dns/\u{1b}[2J/tcp/1".into();
    let found =
        find(&with("/failed_dials/overlay", vec![dial; 50].into()), "overlay_dials").unwrap();
    assert!(found.says.ends_with("and 44 more.") && !found.says.contains('\u{1b}'), "{found:?}");
}

#[test]
fn filtered_quic_is_a_warning() {
    let mut node = healthy();
    node["nat"]["is_quic_filtered"] = true.into();
    expect(&node, "udp", Verdict::Warning, "reached over TCP");
}

#[test]
fn configured_address_that_nobody_reaches_is_a_warning() {
    let mut node = with("/nat/addresses/0/known_from", json!(["operator"]));
    set(&mut node, "/nat/addresses/0/failures", 1.into());
    expect(&node, "reachability", Verdict::Ok, "at its own public address");
    set(&mut node, "/nat/addresses/0/failures", 2.into());
    assert!(
        expect(&node, "reachability", Verdict::Warning, "No peer can connect").contains("UDP 9000")
    );
}

#[test]
fn name_that_leads_to_another_machine_is_a_warning() {
    let address = |address: &str, failures: u32| json!({ "address": address, "known_from": ["operator"], "failures": failures });
    let addresses = [address("/dns/a.example/tcp/9000", 0), address("/ip4/9.9.9.9/tcp/9000", 2)];
    let mut node = with("/nat/addresses", json!(addresses));

    node["nat"]["public_ip"] = "8.8.8.8".into();
    let advice = expect(&node, "name_record", Verdict::Warning, "a.example leads to 9.9.9.9");
    assert_eq!(advice, "set the DNS record of a.example to 8.8.8.8");
    node["nat"]["public_ip"] = "9.9.9.9".into();
    assert_eq!(find(&node, "name_record"), None, "a closed port at the right address");
}

#[test]
fn proof_has_its_age_and_ends_with_a_failed_dial_back() {
    let service =
        json!({ "address": "8.8.8.8:443", "proven": true, "advertised": true, "failures": 0 });
    let mut node = healthy();
    node["nat"]["ipv4"] = json!({
        "overlay": ["/ip4/8.8.8.8/tcp/9000"], "shards": service, "https": service, "proof_age_secs": 200,
    });
    for check in ["ipv4", "https"] {
        expect(&node, check, Verdict::Ok, "tested within the last 200 s");
    }
    set(&mut node, "/nat/ipv4/https/failures", 1.into());
    expect(&node, "https", Verdict::Warning, "is not reached from outside");
}
