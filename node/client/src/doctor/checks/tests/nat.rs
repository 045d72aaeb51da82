//! Tests of the findings on reachability, NAT traversal and ports.

use super::*;

#[test]
fn unreachable_node_gets_port_forwarding_advice() {
    expect(
        &healthy(),
        "reachability",
        Verdict::Ok,
        "at its own public address (confirmed by dial-back",
    );
    expect(&with("/nat/state", "mapped".into()), "reachability", Verdict::Ok, "a port mapping");
    for (state, kind, says) in [
        ("cone", "port_restricted_cone", "that allows hole punching"),
        ("symmetric", "symmetric", "behind a symmetric NAT"),
        ("udp_blocked", "udp_blocked", "outgoing UDP is blocked"),
    ] {
        let advice = expect(&behind(state, kind, 0), "reachability", Verdict::Problem, says);
        assert!(advice.contains("UDP 9000 and TCP 9000"), "{advice}");
        assert!(advice.contains("--overlay-public-addr /ip4/8.8.8.8/udp/9000/quic-v1"), "{advice}");
        expect(
            &behind(state, kind, 1),
            "reachability",
            Verdict::Warning,
            "through 1 circuit relay",
        );
    }
    // Behind a full-cone NAT, peers reach the mapped address.
    let full_cone = with("/nat/state", "cone".into());
    expect(&full_cone, "reachability", Verdict::Ok, "endpoint-independent filtering");
    expect(&behind("offline", "unknown", 0), "reachability", Verdict::Problem, "offline");
    let mut alone = behind("offline", "unknown", 0);
    set(&mut alone, "/chain_type", "Development".into());
    expect(&alone, "reachability", Verdict::Note, "has no peers");
    expect(&behind("unknown", "unknown", 0), "reachability", Verdict::Unknown, "not known yet");
    expect(&behind("new_state", "unknown", 0), "reachability", Verdict::Unknown, "new_state");
}

#[test]
fn reachability_names_its_confirmation() {
    let unconfirmed = with("/nat/addresses/0/reached_by", 0.into());
    expect(&unconfirmed, "reachability", Verdict::Ok, "not confirmed by dial-back yet");
    let mut configured = unconfirmed.clone();
    set(&mut configured, "/nat/addresses/0/known_from", json!(["operator"]));
    expect(&configured, "reachability", Verdict::Ok, "as configured");
    let mut local = unconfirmed;
    set(&mut local, "/chain_type", "Local".into());
    expect(&local, "reachability", Verdict::Ok, "not checked on development and local chains");
}

#[test]
fn failing_and_unadvertised_addresses_are_listed() {
    expect(
        &healthy(),
        "addresses",
        Verdict::Ok,
        "/ip4/8.8.8.8/udp/9000/quic-v1 (confirmed by 2 peers)",
    );
    let mut failing = with("/nat/addresses/0/failures", 2.into());
    set(&mut failing, "/nat/addresses/0/standing", "failing".into());
    expect(&failing, "addresses", Verdict::Warning, "fail: /ip4/8.8.8.8");
    let withdrawn = with("/nat/addresses/0/standing", "withdrawn".into());
    let advice = expect(&withdrawn, "addresses", Verdict::Problem, "failed for /ip4/8.8.8.8");
    assert!(advice.contains("--overlay-public-addr"), "{advice}");
    let candidate = with("/nat/addresses/0/standing", "candidate".into());
    expect(&candidate, "addresses", Verdict::Note, "not confirmed by dial-back yet: ");
    expect(&with("/nat/addresses", json!([])), "addresses", Verdict::Problem, "No dialable");
    expect(&behind("cone", "cone", 1), "addresses", Verdict::Note, "No dialable");
    expect(&behind("unknown", "unknown", 0), "addresses", Verdict::Note, "No dialable");
    let advice =
        expect(&with("/overlay/listen_addrs", json!([])), "listening", Verdict::Problem, "on no");
    assert!(advice.contains("--overlay-listen-addr"), "{advice}");
    let many = healthy()["nat"]["addresses"][0].clone();
    expect(&with("/nat/addresses", vec![many; 5].into()), "addresses", Verdict::Ok, "and 2 more");
}

#[test]
fn missing_dial_back_is_a_warning_if_needed() {
    expect(&healthy(), "dial_back", Verdict::Ok, "can be confirmed");
    let mut node = behind("cone", "cone", 1);
    set(&mut node, "/nat/dial_back_servers", false.into());
    expect(&node, "dial_back", Verdict::Warning, "No connected peer offers dial-back");
    set(&mut node, "/overlay/connected_peers", 0.into());
    assert_eq!(find(&node, "dial_back"), None, "no peer is connected");
    assert_eq!(
        find(&with("/nat/dial_back_servers", false.into()), "dial_back"),
        None,
        "the address is confirmed"
    );
}

#[test]
fn nat_type_names_the_reachable_peers() {
    for (kind, verdict, says) in [
        ("none", Verdict::Ok, "No NAT"),
        ("full_cone", Verdict::Ok, "Full-cone NAT"),
        ("restricted_cone", Verdict::Note, "all others by hole punching"),
        ("port_restricted_cone", Verdict::Note, "symmetric NATs only through circuit relays"),
        ("cone", Verdict::Note, "filtering not known"),
        ("symmetric", Verdict::Warning, "all others only through circuit relays"),
        ("udp_blocked", Verdict::Note, "outgoing UDP is blocked"),
        ("unknown", Verdict::Unknown, "not known yet"),
        ("of a new kind", Verdict::Unknown, "not known yet"),
    ] {
        expect(&with("/nat/nat", kind.into()), "nat_type", verdict, says);
    }
}

#[test]
fn local_chain_needs_no_stun_servers() {
    let mut node = with("/nat/nat", "unknown".into());
    node["nat"]["stun"] = json!([]);
    node["chain_type"] = "Local".into();
    assert_eq!(expect(&node, "nat_type", Verdict::Note, "not needed"), "");
    assert_eq!(expect(&node, "stun", Verdict::Note, "No STUN server"), "");
}

#[test]
fn blocked_udp_is_a_problem_for_relays() {
    expect(&healthy(), "udp", Verdict::Ok, "UDP works");
    let mut blocked = behind("udp_blocked", "udp_blocked", 1);
    expect(&blocked, "udp", Verdict::Problem, "viewers outside this network");
    blocked.as_object_mut().unwrap().remove("shards");
    expect(&blocked, "udp", Verdict::Warning, "over TCP only");
    assert_eq!(find(&with("/nat/stun", json!([])), "udp"), None, "no STUN server");
}

#[test]
fn failing_stun_servers_are_listed() {
    expect(&healthy(), "stun", Verdict::Ok, "All 2 STUN servers answer (public address 8.8.8.8)");
    let silent = with("/nat/stun/1/last", "timeout".into());
    expect(
        &silent,
        "stun",
        Verdict::Warning,
        "1 of 2 STUN servers answer; failing: b:1 (no answer)",
    );
    let dead = json!([{ "server": "a:1", "last": "unresolved" }]);
    expect(&with("/nat/stun", dead), "stun", Verdict::Warning, "a:1 (its name cannot be resolved)");
    let unasked = json!([{ "server": "a:1", "last": null }]);
    expect(&with("/nat/stun", unasked), "stun", Verdict::Unknown, "not been queried yet");
    let different = with("/nat/stun/1/mapped", "9.9.9.9:7".into());
    expect(&different, "stun", Verdict::Warning, "8.8.8.8, 9.9.9.9");
    let advice = expect(&with("/nat/stun", json!([])), "stun", Verdict::Note, "No STUN server");
    assert!(advice.contains("overlay.nat.stun.servers"), "{advice}");
}

#[test]
fn port_mapping_reports_the_outcome_by_protocol() {
    expect(&healthy(), "port_mapping", Verdict::Ok, "none is needed");
    let mapping = json!({
        "protocol": "nat_pmp", "transport": "udp", "port": 9000, "external": "8.8.8.8:9000",
        "lease_left_secs": 3000,
    });
    let mut mapped = with("/nat/mappings", json!([mapping]));
    expect(
        &mapped,
        "port_mapping",
        Verdict::Ok,
        "UDP 9000 to 8.8.8.8:9000 by NAT-PMP (expires in 50 min)",
    );
    set(
        &mut mapped,
        "/nat/addresses/0",
        json!({
            "address": "x", "standing": "withdrawn", "known_from": ["router"], "failures": 2,
        }),
    );
    let advice = expect(&mapped, "port_mapping", Verdict::Warning, "Dial-backs to it fail");
    assert!(advice.contains("another NAT"), "{advice}");

    let with_outcomes = |upnp: Value, pcp: Value| {
        let mut node = behind("cone", "cone", 1);
        set(
            &mut node,
            "/nat/mapping_asks",
            json!([
                { "way": "upnp", "transport": "udp", "port": 9000, "last": upnp },
                { "way": "upnp", "transport": "tcp", "port": 9000, "last": upnp },
                { "way": "pcp", "transport": "udp", "port": 9000, "last": pcp },
            ]),
        );
        node
    };
    let refused = with_outcomes("refused".into(), "no_router".into());
    let advice = expect(
        &refused,
        "port_mapping",
        Verdict::Warning,
        "(PCP and NAT-PMP: not supported by any router; UPnP: refused by the router)",
    );
    assert!(advice.contains("forward UDP 9000 and TCP 9000"), "{advice}");
    let advice = expect(
        &with_outcomes("impossible".into(), "timeout".into()),
        "port_mapping",
        Verdict::Warning,
        "behind another NAT",
    );
    assert!(advice.contains("provider"), "{advice}");
    expect(
        &with_outcomes(Value::Null, Value::Null),
        "port_mapping",
        Verdict::Unknown,
        "not answered yet",
    );
    let advice = expect(
        &behind("cone", "cone", 1),
        "port_mapping",
        Verdict::Note,
        "Port mapping is not used",
    );
    assert!(advice.contains("mapping.enabled"), "{advice}");
}

#[test]
fn missing_relay_reservations_are_reported() {
    expect(&healthy(), "reservations", Verdict::Ok, "directly reachable");
    expect(&behind("cone", "cone", 2), "reservations", Verdict::Ok, "2 relay reservations");
    expect(&behind("cone", "cone", 1), "reservations", Verdict::Note, "1 of 2");
    expect(&behind("cone", "cone", 0), "reservations", Verdict::Warning, "0 of 2");
    let mut never = behind("cone", "cone", 0);
    set(&mut never, "/nat/reservations_wanted", 0.into());
    expect(&never, "reservations", Verdict::Note, "No relay reservation is requested");
}

#[test]
fn circuits_and_connection_types_are_counted() {
    expect(&healthy(), "circuits", Verdict::Ok, "3 reservations and 1 connection.");
    expect(&behind("cone", "cone", 1), "circuits", Verdict::Note, "does not relay for others");
    expect(&healthy(), "connections", Verdict::Ok, "1 direct, 1 punched");
    let relayed = with("/nat/connections", json!([{ "method": "relayed" }]));
    expect(&relayed, "connections", Verdict::Warning, "1 relayed");
    assert_eq!(find(&with("/nat/connections", json!([])), "connections"), None);
}

fn check_machine(ports: &[PortState], nat: Value) -> Vec<Finding> {
    let port = |state: &PortState| Port {
        name: "UDP 0.0.0.0:9000".to_owned(),
        flag: "--overlay-listen-addr",
        state: state.clone(),
    };
    local::findings(&LocalReport {
        listen_addrs: vec!["/ip4/0.0.0.0/udp/9000/quic-v1".to_owned()],
        shard_port: None,
        ports: ports.iter().map(port).collect(),
        nat: serde_json::from_value(nat).unwrap(),
        turn: None,
    })
}

#[test]
fn ports_are_checked_without_a_node() {
    for (state, verdict, says) in [
        (PortState::Free, Verdict::Ok, "are free"),
        (PortState::Held, Verdict::Warning, "in use by another process: UDP 0.0.0.0:9000."),
        (PortState::Denied("not here".to_owned()), Verdict::Problem, "UDP 0.0.0.0:9000 (not here)"),
    ] {
        let found = &check_machine(&[PortState::Free, state], json!({}))[0];
        assert_eq!((&*found.check, found.verdict), ("ports", verdict));
        assert!(found.says.contains(says), "{found:?}");
        let advised =
            found.advice.as_ref().is_some_and(|advice| advice.contains("--overlay-listen-addr"));
        assert_eq!(advised, verdict != Verdict::Ok);
    }
}

#[test]
fn stun_and_router_are_checked_without_a_node() {
    assert_eq!(check_machine(&[], json!({})).len(), 1, "neither was queried");
    let found = check_machine(
        &[],
        json!({
            "nat": "symmetric",
            "stun": [{ "server": "a:1", "last": "answered", "mapped": "8.8.8.8:1" }],
            "routers": [
                { "protocol": "upnp", "failed": "no_router" },
                { "protocol": "nat_pmp", "external_ip": "8.8.8.8" },
            ],
        }),
    );
    let verdicts: Vec<_> = found.iter().map(|finding| (&*finding.check, finding.verdict)).collect();
    assert_eq!(
        verdicts,
        [
            ("ports", Verdict::Ok),
            ("stun", Verdict::Ok),
            ("nat_type", Verdict::Warning),
            ("port_mapping", Verdict::Ok),
            ("turn", Verdict::Note),
        ]
    );
    assert!(found[3].says.contains("by NAT-PMP (its address: 8.8.8.8)"), "{:?}", found[3]);
    let silent = json!({ "routers": [
        { "protocol": "upnp", "failed": "impossible" }, { "protocol": "nat_pmp", "failed": "timeout" },
    ] });
    let found = &check_machine(&[], silent)[1];
    assert_eq!(found.verdict, Verdict::Warning);
    assert!(found.says.contains("behind another NAT; NAT-PMP: no answer"), "{found:?}");
    assert!(found.advice.as_ref().unwrap().contains("provider"), "{found:?}");
}

#[test]
fn relay_is_ok_only_if_viewers_reach_it_by_ipv4() {
    let shards = |address, proven| json!({ "address": address, "proven": proven, "advertised": proven, "failures": 0 });
    let mut node = behind("cone", "port_restricted_cone", 2);
    node["nat"]["ipv4"] =
        json!({ "source": "192.168.1.2", "overlay": [], "shards": shards("8.8.8.8:9003", false) });
    node["nat"]["ipv6"] = json!({
        "source": "2a00:1::2", "overlay": ["/ip6/2a00:1::2/tcp/9000"], "shards": shards("[2a00:1::2]:9003", true),
    });
    let says = "IPv4: through 2 circuit relays; viewers cannot connect.";
    assert!(expect(&node, "ipv4", Verdict::Warning, says).starts_with("forward UDP 9003"));
    expect(
        &node,
        "ipv6",
        Verdict::Ok,
        "viewers connect at [2a00:1::2]:9003 (reached from outside)",
    );
    node["nat"]["ipv4"] = json!({
        "overlay": ["/ip4/8.8.8.8/tcp/9000"], "shards": shards("8.8.8.8:9003", true), "https": shards("8.8.8.8:1024", true),
    });
    expect(&node, "ipv4", Verdict::Ok, "IPv4: directly reachable; viewers connect at 8.8.8.8:9003");
    assert!(expect(&node, "https", Verdict::Note, "at 8.8.8.8:1024").contains("TCP 443"));
}
