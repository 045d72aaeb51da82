//! Fuzzes the gossip and directory streams and the identify data of a peer: the node must continue
//! to work.

use crate::{
    nodes::{identity, poll, start},
    raw::{Forged, Raw},
};
use libp2p::{identify, identity::Keypair};
use nsn_p2p::{
    Multiaddr, Protocols, Standing,
    gossip::{Envelope, Topic},
};
use nsn_testnet::{
    self as testnet, Testnet,
    stock::{keypair, run_until, swarm},
    wire::{framed, nest},
};
use proptest::{prelude::*, sample::Index};
use tokio::runtime::Runtime;

const TASKS: &str = "/nsn/tasks/1.0.0";

/// Sequences of valid messages, some modified, truncated or without a length prefix, and random
/// bytes.
fn mutated_messages(parts: Vec<Vec<u8>>) -> impl Strategy<Value = Vec<u8>> {
    let parts = prop::collection::vec(prop::sample::select(parts), 1..6);
    let changes = prop::collection::vec(any::<(Index, u8)>(), 0..4);
    let cut = prop::option::weighted(0.2, any::<Index>());
    let changed = (parts, changes, cut).prop_map(|(parts, changes, cut)| {
        let mut message = parts.concat();
        for (at, byte) in changes {
            let at = at.index(message.len());
            message[at] = byte;
        }
        message.truncate(cut.map_or(message.len(), |cut| cut.index(message.len())));
        message
    });
    let message = prop_oneof![4 => changed, 1 => prop::collection::vec(any::<u8>(), 0..300)];
    (message, prop::bool::weighted(0.9)).prop_map(
        |(message, whole)| {
            if whole { framed(&message) } else { message }
        },
    )
}

#[test]
fn invalid_gossip_does_not_block_other_peers() {
    let envelope = Envelope::new(b"hello".to_vec(), u64::MAX, 1000);
    let peer = keypair(9).public().to_peer_id().to_bytes();
    let topic = TASKS.as_bytes();
    let parts = vec![
        Forged::new(&keypair(9), TASKS, 1, &envelope).rpc(),
        // A subscription, then IHAVE, IWANT, GRAFT, PRUNE with peer exchange, and IDONTWANT.
        nest(&[1], &[&[0x08, 1][..], &nest(&[2], topic)].concat()),
        nest(&[3, 1], &[nest(&[1], topic), nest(&[2], &[7; 20])].concat()),
        nest(&[3, 2, 1], &[7; 20]),
        nest(&[3, 3, 1], topic),
        nest(&[3, 4], &[nest(&[1], topic), nest(&[2, 1], &peer)].concat()),
        nest(&[3, 5, 1], &[7; 20]),
    ];
    let runtime = Runtime::new().unwrap();
    let net = runtime.block_on(Testnet::start(2, |_| {})).unwrap();
    let (node, honest) = (&net.nodes[0], &net.nodes[1]);
    net.reputation.set(honest.identity.key(), Some(Standing::NEUTRAL));
    let check = async |bytes: Vec<u8>| {
        // A new peer each time: one that opens five streams on a connection, or misbehaves, is
        // ignored.
        let mut raw = Raw::start(&Keypair::generate_ed25519()).await;
        node.overlay.peers.connect(raw.addr.clone()).await.unwrap();
        raw.request(node.peer_id(), bytes).await;
        let mut subscription = node.overlay.gossip.subscribe(Topic::Tasks).unwrap();
        let payload = raw.peer_id.to_bytes();
        honest.overlay.gossip.publish(Topic::Tasks, payload.clone()).await.unwrap();
        while subscription.recv().await.unwrap().payload != payload {}
    };
    proptest!(ProptestConfig::with_cases(100), |(bytes in mutated_messages(parts))| {
        runtime.block_on(check(bytes));
    });
    runtime.block_on(net.stop()).unwrap();
}

#[test]
fn invalid_messages_do_not_stop_the_directory() {
    let peer = identity(2).peer_id().to_bytes();
    let address: Multiaddr = "/memory/7".parse().unwrap();
    let mut parts: Vec<Vec<u8>> = (0..7).map(|kind| vec![0x08, kind]).collect();
    parts.extend([
        nest(&[2], &[7; 32]),
        // A value record; closer peers and providers.
        nest(&[3], &[nest(&[1], &[7; 32]), nest(&[2], b"value")].concat()),
        nest(&[8, 1], &peer),
        nest(&[9], &[nest(&[1], &peer), nest(&[2], &address.to_vec())].concat()),
    ]);
    let runtime = Runtime::new().unwrap();
    let _guard = runtime.enter();
    let node = start(1, vec![], |_| {});
    let at = runtime.block_on(node.address()).unwrap();
    let sender = tokio::sync::Mutex::new(runtime.block_on(Raw::connect(2, at)));
    let check = async |bytes: Vec<u8>| {
        let mut sender = sender.lock().await;
        sender.ask(bytes).await;
        sender.send_records(&[], &[7; 32]).await;
    };
    proptest!(|(bytes in mutated_messages(parts))| runtime.block_on(check(bytes)));
    runtime.block_on(node.stop()).unwrap().unwrap();
}

#[test]
fn identify_data_is_bounded_and_printable() {
    let runtime = Runtime::new().unwrap();
    let _guard = runtime.enter();
    let node = start(1, vec![], |_| {});
    let at = runtime.block_on(node.address()).unwrap();
    let chain = Protocols::new(&testnet::GENESIS).chain().to_owned();
    let check = async |agent: String, ports: Vec<u64>| {
        let keypair = Keypair::generate_ed25519();
        let info = identify::Config::new(chain.clone(), keypair.public())
            .with_agent_version(agent.clone())
            .with_hide_listen_addrs(true);
        let mut peer = swarm(&keypair, identify::Behaviour::new(info));
        for port in &ports {
            peer.add_external_address(format!("/memory/{port}").parse().unwrap());
        }
        peer.dial(at.clone()).unwrap();
        let id = peer.local_peer_id().to_string();
        let identified = poll(1, async || {
            let peers = node.overlay.peers.connected_peers().await.unwrap();
            let view = peers.into_iter().find(|view| view.peer_id == id)?;
            Some((view.agent?, view.addresses))
        });
        let (identified, addresses) = run_until(&mut peer, identified).await;
        let printable: String = agent.chars().filter(|c| !c.is_control()).take(64).collect();
        assert_eq!((identified, addresses.len()), (printable, ports.len().min(16)));
    };
    let agent = prop::collection::vec(any::<char>(), 0..150).prop_map(String::from_iter);
    let ports = prop::collection::btree_set(1..u64::MAX, 0..40);
    proptest!(ProptestConfig::with_cases(50), |(agent in agent, ports in ports)| {
        runtime.block_on(check(agent, ports.into_iter().collect()));
    });
    runtime.block_on(node.stop()).unwrap().unwrap();
}
