//! Tests gossip over a connection that replaces another, as after an upgrade of a relayed one.

use super::{
    Channel, Config, GossipEvent, InstrumentedGossipsub, Topic,
    control_limits_tests::{listen, over_quic},
    params,
};
use crate::poll_on_wake::PollOnWake;
use futures::StreamExt;
use libp2p::{
    Swarm,
    gossipsub::Event,
    swarm::{
        SwarmEvent,
        dial_opts::{DialOpts, PeerCondition},
    },
};
use std::{cell::Cell, time::Duration};
use tokio::time::timeout;

type Node = Swarm<PollOnWake<InstrumentedGossipsub>>;

fn node(n: u8) -> Node {
    over_quic(n, &Config::default(), params::ControlLimits::OURS, PollOnWake)
}

fn subscribed(event: &SwarmEvent<GossipEvent>) -> bool {
    matches!(event, SwarmEvent::Behaviour(GossipEvent::Event(Event::Subscribed { .. })))
}

/// Runs both nodes until each has seen `count` of the wanted events.
async fn until(
    nodes: &mut [Node; 2],
    count: usize,
    wanted: impl Fn(&SwarmEvent<GossipEvent>) -> bool,
) {
    let [a, b] = nodes;
    let (mut of_a, mut of_b) = (0, 0);
    while of_a < count || of_b < count {
        tokio::select! {
            event = a.select_next_some() => of_a += usize::from(wanted(&event)),
            event = b.select_next_some() => of_b += usize::from(wanted(&event)),
        }
    }
}

#[tokio::test]
async fn replacement_connection_carries_messages_both_ways() {
    let mut nodes = [node(1), node(2)];
    let address = listen(&mut nodes[1]).await;
    let peer = *nodes[1].local_peer_id();
    let dial = |nodes: &mut [Node; 2]| {
        let opts = DialOpts::peer_id(peer).condition(PeerCondition::Always);
        let opts = opts.addresses(vec![address.clone()]).build();
        let id = opts.connection_id();
        nodes[0].dial(opts).unwrap();
        id
    };
    let first = dial(&mut nodes);
    let topics = Topic::ALL.into_iter().filter(|t| t.channel() == Channel::Control).count();
    until(&mut nodes, topics, subscribed).await;
    dial(&mut nodes);
    until(&mut nodes, 1, |event| matches!(event, SwarmEvent::ConnectionEstablished { .. })).await;
    nodes[0].close_connection(first);
    until(&mut nodes, 1, |event| matches!(event, SwarmEvent::ConnectionClosed { .. })).await;
    for (n, node) in nodes.iter_mut().enumerate() {
        let topic = Topic::Tasks.hash();
        node.behaviour_mut().inner_mut().publish(topic, vec![u8::try_from(n).unwrap()]).unwrap();
    }
    let message = |event: &SwarmEvent<GossipEvent>| {
        matches!(event, SwarmEvent::Behaviour(GossipEvent::Event(Event::Message { .. })))
    };
    let received = timeout(Duration::from_secs(20), until(&mut nodes, 1, message)).await;
    received.expect("each node receives the other's message");
}

/// A killed node leaves a dead connection, next to which the restarted one opens another.
#[tokio::test]
async fn restarted_peer_gets_the_subscriptions() {
    let mut nodes = [node(1), node(2)];
    let address = listen(&mut nodes[0]).await;
    nodes[1].dial(address.clone()).unwrap();
    let topics = Topic::ALL.into_iter().filter(|t| t.channel() == Channel::Control).count();
    let first = Cell::new(None);
    until(&mut nodes, topics, |event| {
        if let SwarmEvent::ConnectionEstablished { connection_id, endpoint, .. } = event
            && endpoint.is_listener()
        {
            first.set(Some(*connection_id));
        }
        subscribed(event)
    })
    .await;

    // The first process is not polled any more.
    let [mut survivor, _killed] = nodes;
    let mut restarted = node(2);
    restarted.dial(address).unwrap();
    let mut received = 0;
    let all_received = async {
        while received < topics {
            tokio::select! {
                event = survivor.select_next_some() => {
                    if let SwarmEvent::ConnectionEstablished { num_established, .. } = event {
                        assert_eq!(num_established.get(), 2);
                        // As after its idle timeout.
                        assert!(survivor.close_connection(first.take().unwrap()));
                    }
                }
                event = restarted.select_next_some() => {
                    received += usize::from(subscribed(&event));
                }
            }
        }
    };
    timeout(Duration::from_secs(20), all_received).await.expect("all subscriptions arrive");
}
