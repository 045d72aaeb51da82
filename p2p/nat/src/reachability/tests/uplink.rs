//! Tests of the two families, and of changes of the uplink.

use super::*;

fn changed(uplink: Uplink, family: Family) -> Event {
    Event::UplinkChanged(UplinkChange { uplink, families: vec![family] })
}

fn own_v6() -> Multiaddr {
    addr("/ip6/2a00:1::2/udp/9000/quic-v1")
}

#[test]
fn open_ipv6_does_not_make_a_node_public() {
    let mut scene = Scene::new();
    scene.on_event(Event::Connections { open: 3, udp: 3 });
    scene.on_event(Event::Listening(own_v6()));
    assert_eq!(scene.machine.reach(), Reach::default(), "advertised, but not proven");
    scene.finish_test(&own_v6(), DialBack::Reached(server(1)));
    assert_eq!(scene.machine.reach(), Reach { ipv6: true, ..Reach::default() });
    scene.observed(&outside(1, 1), 1);
    scene.observed(&own_v6(), 2);
    scene.observed(&outside(1, 1), 3);
    assert_eq!(scene.verdict().state, Cone);
    scene.on_event(changed(Uplink { v4: None, ..HOME }, Family::V4));
    assert_eq!(scene.verdict().state, Public, "IPv6 alone");
}

#[test]
fn changed_uplink_withdraws_its_family_at_once() {
    let mut scene = Scene::new();
    let (mapped, cable) = (outside(1, 1), addr("/ip4/9.9.9.9/tcp/9000"));
    scene.on_event(Event::Listening(own_v6()));
    scene.on_event(Event::Listening(cable.clone()));
    scene.on_event(Event::Mapped(mapped.clone()));
    for tested in [&own_v6(), &cable, &mapped] {
        scene.finish_test(tested, DialBack::Reached(server(1)));
    }
    scene.stun.clear();
    scene.on_event(changed(Uplink { v4: Some([10, 9, 0, 2].into()), ..HOME }, Family::V4));
    assert_eq!((&scene.advertised, &scene.stun[..]), (&BTreeSet::from([own_v6()]), &[true][..]));
    assert_eq!(scene.status(&mapped), None, "peers are not asked to dial it");
    scene.finish_test(&cable, DialBack::Reached(server(1)));
    assert!(scene.advertised.contains(&cable), "a second uplink");
}

#[test]
fn ipv6_address_beside_a_vpn_stays_secret() {
    let mut scene = Scene::new();
    scene.on_event(changed(Uplink { v6: None, ..HOME }, Family::V6));
    scene.on_event(Event::Listening(own_v6()));
    scene.wait(secs(600));
    assert!(scene.advertised.is_empty() && scene.tests.is_empty());
    scene.on_event(changed(HOME, Family::V6));
    assert!(scene.advertised.contains(&own_v6()) && scene.is_tested(&own_v6()));
}
