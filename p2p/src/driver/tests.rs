use super::*;
use crate::{Multiaddr, testnet};
use libp2p::{core::transport::ListenerId, kad::Mode, swarm::SwarmEvent};

/// A node of a public network with the given `public_addrs`.
fn start_overlay(public: &[Multiaddr]) -> RunningOverlay {
    let config = Config {
        address_policy: AddressPolicy::Global,
        public_addrs: public.to_vec(),
        ..testnet::config()
    };
    let (_, Driver { config, deps, channels, .. }) =
        crate::build(config, testnet::deps(1)).unwrap();
    let gate = testnet::gate(&config, &deps);
    let book = (Book::new(&config.peers.book, config.address_policy), None);
    RunningOverlay::start(config, deps, gate, channels, book, &Tasks::default()).unwrap()
}

fn addr(text: &str) -> Multiaddr {
    text.parse().unwrap()
}

fn add_listen_addr(overlay: &mut RunningOverlay, address: &Multiaddr) {
    let (listener_id, address) = (ListenerId::next(), address.clone());
    overlay.on_event(SwarmEvent::NewListenAddr { listener_id, address }).unwrap();
    overlay.advance();
}

fn remove_listen_addr(overlay: &mut RunningOverlay, address: &Multiaddr) {
    let (listener_id, address) = (ListenerId::next(), address.clone());
    overlay.on_event(SwarmEvent::ExpiredListenAddr { listener_id, address }).unwrap();
    overlay.advance();
}

#[tokio::test]
async fn global_listen_address_enables_directory_server() {
    let global = addr("/ip4/8.8.8.8/tcp/9000");
    let mut overlay = start_overlay(&[]);
    add_listen_addr(&mut overlay, &addr("/ip4/10.0.0.1/tcp/9000"));
    assert_eq!(overlay.swarm.external_addresses().count(), 0, "private");
    assert_eq!(overlay.swarm.behaviour().kad.mode(), Mode::Client);
    add_listen_addr(&mut overlay, &global);
    assert_eq!(overlay.swarm.behaviour().kad.mode(), Mode::Server);
    remove_listen_addr(&mut overlay, &global);
    assert_eq!(overlay.swarm.external_addresses().count(), 0);
}

#[tokio::test]
async fn circuit_address_is_advertised_but_enables_no_server() {
    let relay = crate::identity::peer_id_of(&[2; 32]).unwrap();
    let circuit = addr(&format!("/ip4/8.8.8.8/tcp/9000/p2p/{relay}/p2p-circuit"));
    let mut overlay = start_overlay(&[]);
    overlay.swarm.add_external_address(circuit.clone());
    // The address that a reservation yields is chosen by the circuit relay.
    add_listen_addr(&mut overlay, &circuit);
    let advertised: Vec<_> = overlay.swarm.external_addresses().collect();
    assert_eq!(advertised, [&circuit]);
    assert_eq!(overlay.swarm.behaviour().kad.mode(), Mode::Client);
    let circuits = |offered| nat::CircuitsView { offered, ..nat::CircuitsView::default() };
    assert_eq!(overlay.swarm.behaviour().nat.circuits(), circuits(false));
    add_listen_addr(&mut overlay, &addr("/ip4/8.8.4.4/tcp/9000"));
    assert_eq!(overlay.swarm.behaviour().kad.mode(), Mode::Server);
    assert_eq!(overlay.swarm.behaviour().nat.circuits(), circuits(true));
}

#[tokio::test]
async fn configured_public_address_outlives_its_listener() {
    let (public, global) = (addr("/ip4/9.9.9.9/tcp/9000"), addr("/ip4/8.8.8.8/tcp/9000"));
    let mut overlay = start_overlay(std::slice::from_ref(&public));
    for address in [&global, &public] {
        add_listen_addr(&mut overlay, address);
    }
    assert_eq!(overlay.swarm.external_addresses().count(), 2);
    for address in [&global, &public] {
        remove_listen_addr(&mut overlay, address);
    }
    let remaining: Vec<_> = overlay.swarm.external_addresses().collect();
    assert_eq!(remaining, [&public]);
}

#[tokio::test]
async fn refused_dial_does_not_free_a_book_slot() {
    let mut overlay = start_overlay(&[]);
    let peer = crate::identity::peer_id_of(&[2; 32]).unwrap();
    let addrs = vec![addr("/ip4/127.0.0.1/tcp/9")];
    let quota = |overlay: &RunningOverlay| overlay.bootstrap.book_dial_quota(0).0;
    let before = quota(&overlay);
    let opts = overlay.bootstrap.start_book_dial(peer, addrs.clone());
    // Nothing is sent, as the test does not yield to the task of the dial.
    overlay.dial(opts);
    // Fails at once: the peer is being dialled.
    overlay.dial(bootstrap::dial(peer, addrs));
    assert_eq!(quota(&overlay), before - 1);
}

#[tokio::test]
async fn panic_in_any_task_ends_the_driver_with_an_error() {
    for is_detached in [false, true] {
        let (overlay, driver) = crate::build(testnet::config(), testnet::deps(1)).unwrap();
        let tasks = driver.tasks.clone();
        let running = tokio::spawn(driver.run(CancellationToken::new()));
        overlay.peers.status().await.unwrap();
        let task = async { panic!("injected") };
        if is_detached {
            tasks.spawn_detached(task)
        } else {
            tasks.spawn(task)
        }
        assert!(matches!(running.await.unwrap(), Err(RunError::Panicked)));
    }
}
