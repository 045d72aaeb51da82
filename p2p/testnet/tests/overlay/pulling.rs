//! Large messages and catching up, between real nodes.

use crate::nodes::{QUIC, TCP, TIMEOUT, poll_until, refill_quickly, start, start_at, stop_all};
use futures::StreamExt;
use libp2p::{
    gossipsub::{self, IdentTopic, MessageAuthenticity},
    swarm::SwarmEvent,
};
use nsn_base::clock::unix_ms;
use nsn_p2p::{
    Multiaddr, Protocols,
    gossip::{Envelope, Mode, Subscription, Topic},
};
use nsn_testnet::{
    GENESIS, Node,
    stock::{keypair, swarm},
};
use tokio::{sync::mpsc, time::timeout};
use tokio_util::task::AbortOnDropHandle;

const LARGE: usize = 200_000;

fn on_tasks(node: &Node, metric: &str) -> f64 {
    node.metric(&format!("nsn_p2p_gossipsub_{metric}{{topic=\"tasks\"}}"))
}

async fn next(subscription: &mut Subscription) -> Vec<u8> {
    timeout(TIMEOUT, subscription.recv()).await.unwrap().unwrap().payload.to_vec()
}

async fn wait_for_mesh(node: &Node, peers: usize) {
    poll_until(20, async || {
        let topics = node.overlay.peers.status().await.unwrap().topics;
        topics.iter().any(|topic| topic.topic == "tasks" && topic.mesh == peers)
    })
    .await;
}

/// A peer with gossipsub alone, which drops a message without gossipsub's signature, as js-libp2p does.
struct Foreign {
    secret: u8,
    outgoing: mpsc::UnboundedSender<Vec<u8>>,
    incoming: mpsc::UnboundedReceiver<Vec<u8>>,
    _task: AbortOnDropHandle<()>,
}

impl Foreign {
    fn start(secret: u8, nodes: Vec<Multiaddr>) -> Self {
        let mut config = gossipsub::ConfigBuilder::default();
        config.protocol_id_prefix(Protocols::new(&GENESIS).control()).max_transmit_size(1 << 20);
        let author = MessageAuthenticity::Signed(keypair(secret));
        let mut gossip: gossipsub::Behaviour =
            gossipsub::Behaviour::new(author, config.build().unwrap()).unwrap();
        let topic = IdentTopic::new(Topic::Tasks.name());
        gossip.subscribe(&topic).unwrap();
        let mut swarm = swarm(&keypair(secret), gossip);
        nodes.into_iter().for_each(|node| swarm.dial(node).unwrap());

        let (outgoing, mut to_publish) = mpsc::unbounded_channel::<Vec<u8>>();
        let (received, incoming) = mpsc::unbounded_channel();
        let task = tokio::spawn(async move {
            loop {
                tokio::select! {
                    Some(data) = to_publish.recv() => {
                        swarm.behaviour_mut().publish(topic.clone(), data).unwrap();
                    }
                    event = swarm.select_next_some() => {
                        if let SwarmEvent::Behaviour(gossipsub::Event::Message { message, .. }) = event {
                            _ = received.send(Envelope::from_bytes(&message.data).unwrap().payload);
                        }
                    }
                }
            }
        });
        Self { secret, outgoing, incoming, _task: AbortOnDropHandle::new(task) }
    }

    fn publish(&self, payload: Vec<u8>) {
        let envelope = Envelope::new(payload, unix_ms(), 60_000);
        let data =
            envelope.sign(&Protocols::new(&GENESIS), Topic::Tasks.name(), &keypair(self.secret));
        self.outgoing.send(data.unwrap()).unwrap();
    }

    async fn next(&mut self) -> Vec<u8> {
        timeout(TIMEOUT, self.incoming.recv()).await.unwrap().unwrap()
    }
}

/// The chain is `head`, `first`, `second`, `middle`, `last`.
#[tokio::test]
async fn large_message_passes_a_chain_of_foreign_peers_and_nodes_in_both_directions() {
    let first = start(1, vec![], refill_quickly);
    let second = start(2, vec![first.address().await.unwrap()], refill_quickly);
    let last = start(3, vec![], refill_quickly);
    let mut head = Foreign::start(4, vec![first.address().await.unwrap()]);
    let mut middle =
        Foreign::start(5, vec![second.address().await.unwrap(), last.address().await.unwrap()]);
    for (node, peers) in [(&first, 2), (&second, 2), (&last, 1)] {
        wait_for_mesh(node, peers).await;
    }
    let [mut at_first, mut at_second, mut at_last] =
        [&first, &second, &last].map(|node| node.overlay.gossip.subscribe(Topic::Tasks).unwrap());

    head.publish(vec![1; LARGE]);
    for payload in [
        next(&mut at_first).await,
        next(&mut at_second).await,
        middle.next().await,
        next(&mut at_last).await,
    ] {
        assert!(payload == [1; LARGE]);
    }
    last.overlay.gossip.publish(Topic::Tasks, vec![2; LARGE]).await.unwrap();
    for payload in [
        middle.next().await,
        next(&mut at_second).await,
        next(&mut at_first).await,
        head.next().await,
    ] {
        assert!(payload == [2; LARGE]);
    }

    for node in [&first, &second] {
        assert_eq!(
            on_tasks(node, "duplicates_total"),
            0.0,
            "neither has sent the other a whole copy"
        );
        assert!(node.metric("nsn_p2p_gossipsub_pull_bytes_sent_total") > LARGE as f64);
    }
    for node in [&first, &second, &last] {
        assert_eq!(node.metric("nsn_p2p_gossipsub_messages_refused_total"), 0.0);
    }
    stop_all([first, second, last]).await;
}

#[tokio::test]
async fn restarted_node_delivers_only_what_it_has_missed_over_quic_and_tcp() {
    let over = async |listen: &str, number: u8| {
        let dir = tempfile::tempdir().unwrap();
        let author = start_at(number, &[listen], vec![], refill_quickly);
        let bootnode = author.address().await.unwrap();
        let start_reader = || {
            let reader = start_at(number + 1, &[listen], vec![bootnode.clone()], |config| {
                refill_quickly(config);
                config.dir = Some(dir.path().into());
            });
            let subscription = reader.overlay.gossip.subscribe(Topic::Tasks).unwrap();
            (reader, subscription)
        };

        let (reader, mut subscription) = start_reader();
        wait_for_mesh(&author, 1).await;
        author.overlay.gossip.publish(Topic::Tasks, vec![0; 2]).await.unwrap();
        assert_eq!(next(&mut subscription).await, [0; 2]);
        stop_all([reader]).await;

        let mode = Mode { allows_no_peers: true, ..Mode::default() };
        for payload in [vec![1; LARGE], vec![2]] {
            author.overlay.gossip.publish_with(Topic::Tasks, payload, mode).await.unwrap();
        }
        let (reader, mut subscription) = start_reader();
        let mut lengths =
            [next(&mut subscription).await.len(), next(&mut subscription).await.len()];
        lengths.sort_unstable();
        assert_eq!(lengths, [1, LARGE]);
        assert_eq!(on_tasks(&reader, "messages_caught_up_total"), 2.0);
        stop_all([author, reader]).await;
    };
    tokio::join!(over(QUIC, 1), over(TCP, 3));
}

#[tokio::test]
async fn messages_that_no_peer_has_outlast_a_restart_of_their_author() {
    let dir = tempfile::tempdir().unwrap();
    let start_author = |bootnodes| {
        start(1, bootnodes, |config| {
            refill_quickly(config);
            config.dir = Some(dir.path().into());
        })
    };
    let reader = start(2, vec![], refill_quickly);
    let mut subscription = reader.overlay.gossip.subscribe(Topic::Tasks).unwrap();

    let author = start_author(vec![]);
    let mode = Mode { allows_no_peers: true, ..Mode::default() };
    for payload in [vec![1; LARGE], vec![2]] {
        author.overlay.gossip.publish_with(Topic::Tasks, payload, mode).await.unwrap();
    }
    stop_all([author]).await;

    let author = start_author(vec![reader.address().await.unwrap()]);
    let mut lengths = [next(&mut subscription).await.len(), next(&mut subscription).await.len()];
    lengths.sort_unstable();
    assert_eq!(lengths, [1, LARGE]);
    stop_all([author, reader]).await;
}
