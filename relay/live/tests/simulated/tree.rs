//! Parents that fail.

use crate::world::{Fault, SUPER_NODE, World};
use libp2p::identity::ed25519::Keypair;
use nsn_live::{
    follower::{Follower, LeaveReason},
    sender::Sender,
};
use nsn_shard::live::HeadError;

#[test]
fn failed_parent_is_left_without_a_gap() {
    for (fault, reason, seconds) in [
        (Fault::Silent, LeaveReason::Silent, 4),
        (Fault::WrongHeads, HeadError::Signature.into(), 2),
        (Fault::WrongParts, LeaveReason::Undelivered, 2),
    ] {
        let mut world = World::new(3);
        world.nodes[3].providers = vec![1, 2];
        world.run(10);
        assert_eq!(world.nodes[3].parent, Some(1));

        world.nodes[1].fault = Some(fault);
        world.run(seconds);
        let node = &world.nodes[3];
        assert_eq!((node.parent, node.reasons[0], node.gaps), (Some(2), reason, 0));
        assert!(world.is_current(3));
    }
}

#[test]
fn full_nodes_form_a_chain_of_limited_depth() {
    let mut world = World::new(4);
    world.nodes.iter_mut().for_each(|node| node.places = 1);
    world.run(20);

    let depths = world.nodes.iter().map(|node| Some(node.status.as_ref()?.depth));
    assert_eq!(depths.collect::<Vec<_>>(), [Some(1), Some(2), Some(3), Some(4), None]);
    assert_eq!(world.sender.node().unwrap().viewers, 4);
}

#[test]
fn full_relay_reports_it_and_does_not_blame_its_parent() {
    let mut world = World::new(1);
    world.nodes[1].has_room = false;
    world.run(5);
    assert_eq!(world.problems(1), ["live_full"]);

    world.nodes[1].has_room = true;
    world.run(1);
    (0..4).for_each(|_| world.step());
    assert!(world.is_current(1));

    world.run(60);
    assert!(world.problems(1).is_empty());
}

#[test]
fn new_key_ends_the_old_sender() {
    let mut world = World::new(1);
    world.run(5);
    let key = Keypair::generate();
    world.live_key = key.public().to_bytes();
    world.run(5);
    assert!(!world.is_current(SUPER_NODE) && !world.is_current(1));

    world.sender = Sender::new(key);
    world.run(3);
    assert!(world.is_current(1));
}

#[test]
fn wrong_clock_makes_a_stream_late_or_refused() {
    let mut world = World::new(3);
    world.nodes[1].clock_error = 20_000;
    world.nodes[2].clock_error = -20_000;
    world.nodes[3].clock_error = 61_000;
    world.run(59);
    assert!(world.is_current(1) && world.is_current(2) && world.problems(1).is_empty());
    assert!(world.nodes[3].status.is_none());
    assert_eq!(world.nodes[3].reasons[0], HeadError::Time.into());

    world.run(5);
    assert_eq!(world.problems(1), ["live_late"]);
}

#[test]
fn restarted_sender_goes_on_in_the_same_stream() {
    let mut world = World::new(1);
    world.run(5);
    world.sender = Sender::new(world.key.clone());
    world.run(3);
    assert!(world.is_current(1));
    assert_eq!((world.nodes[1].events.len(), world.nodes[1].gaps), (1, 0));
}

#[test]
fn outage_is_made_up_for_while_the_head_lasts() {
    for (seconds, gaps) in [(25, 0), (45, 1)] {
        let mut world = World::new(1);
        world.run(5);
        world.nodes[SUPER_NODE].fault = Some(Fault::Silent);
        world.run(seconds);
        world.nodes[SUPER_NODE].fault = None;
        world.run(3);
        assert!(world.is_current(1));
        assert_eq!(world.nodes[1].gaps, gaps);
    }
}

#[test]
fn stream_without_heads_is_forgotten() {
    let mut world = World::new(1);
    world.run(5);
    world.nodes[SUPER_NODE].fault = Some(Fault::Silent);
    world.run(115);
    assert!(world.nodes[1].status.as_ref().unwrap().is_paused);
    world.run(10);
    assert!(world.nodes[1].status.is_none());
}

#[test]
fn stream_above_the_rate_is_slowed_down() {
    let mut world = World::new(0);
    world.nodes[SUPER_NODE].follower = Follower::new(100_000, world.now.instant);
    world.frame_len = 10_000;
    world.run(20);
    assert!(world.is_current(SUPER_NODE));
    world.run(40);
    assert!(!world.is_current(SUPER_NODE));
}
