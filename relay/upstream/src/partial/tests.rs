//! What readers see of the groups that have arrived.

use super::*;
use crate::{FetchError, groups::blob_and_groups};
use futures::FutureExt;

#[test]
fn reader_gets_the_length_with_the_first_group() {
    let (id, bytes, groups) = blob_and_groups(40_000);
    let partial = PartialBlob::new(id);
    let reader = partial.new_reader();
    assert!(reader.wait_for_length().now_or_never().is_none());
    partial.claim_length(40_000).unwrap();
    assert!(reader.wait_for_length().now_or_never().is_none(), "a claim alone is not reported");
    let (last, nodes) = groups[2].clone();
    assert!(partial.insert_group(last.clone(), &nodes));
    assert!(!partial.insert_group(last.clone(), &nodes), "it is a duplicate");
    assert_eq!(reader.wait_for_length().now_or_never(), Some(Ok(40_000)));
    assert!(reader.groups(0, 3).now_or_never().is_none());
    assert_eq!(reader.groups(2, 3).now_or_never(), Some(Ok(vec![last.bytes.clone()])));
    partial.insert_group(groups[0].0.clone(), &groups[0].1);
    let first = groups[0].0.bytes.clone();
    assert_eq!(reader.groups(0, 3).now_or_never(), Some(Ok(vec![first])));
    assert_eq!((partial.received_groups(), partial.missing(0)), (Some((2, 3)), Some((1, 2))));
    assert!(partial.assemble().is_none());
    partial.insert_group(groups[1].0.clone(), &groups[1].1);
    assert_eq!(partial.assemble().unwrap().bytes(), &bytes);
    assert_eq!((reader.began_whole(), partial.new_reader().began_whole()), (false, true));
    partial.fail(FillError::Stopped);
    assert_eq!(reader.groups(0, 3).now_or_never().unwrap().unwrap().concat(), bytes);
}

#[test]
fn failed_fill_ends_its_readers() {
    let (id, _, groups) = blob_and_groups(40_000);
    let partial = PartialBlob::new(id);
    let reader = partial.new_reader();
    partial.claim_length(40_000).unwrap();
    partial.insert_group(groups[0].0.clone(), &groups[0].1);
    let reason = FillError::Fetch(FetchError::Corrupt);
    partial.fail(reason);
    assert_eq!(reader.groups(1, 3).now_or_never(), Some(Err(reason)));
    assert_eq!(reader.wait_for_length().now_or_never(), Some(Err(reason)));
    assert_eq!(reader.node(0), Err(reason), "also for the group that was read before");
    // A reader that has received the length can still name the missing range.
    assert_eq!(reader.claimed_len(), 40_000);
}

#[test]
fn claim_without_groups_can_be_retracted() {
    let (id, _, groups) = blob_and_groups(40_000);
    let partial = PartialBlob::new(id);
    partial.claim_length(20_000).unwrap();
    assert_eq!(partial.claim_length(40_000), Err(LengthConflict));
    partial.retract_length();
    partial.claim_length(40_000).unwrap();
    partial.insert_group(groups[0].0.clone(), &groups[0].1);
    partial.retract_length();
    assert_eq!(partial.claim_length(20_000), Err(LengthConflict), "it has groups");
}

#[tokio::test]
async fn readers_share_a_reservation() {
    let (id, _, groups) = blob_and_groups(40_000);
    let partial = PartialBlob::new(id);
    partial.claim_length(40_000).unwrap();
    partial.insert_group(groups[0].0.clone(), &groups[0].1);
    // Enough for one reservation, but not for two.
    let memory = MemoryBudget::new(64 * 1024);
    let (first, second) = (partial.new_reader(), partial.new_reader());
    let reservations = (first.reserve(&memory).await, second.reserve(&memory).await);
    assert_eq!(partial.reader_count(), 2);
    assert!(partial.wait_for_no_readers().now_or_never().is_none());
    drop((first, second));
    partial.wait_for_no_readers().await;
    assert!(memory.reserve(40_000).now_or_never().is_none());
    drop(reservations);
    memory.reserve(40_000).await;
}

#[tokio::test]
async fn viewer_turns_a_prefetch_into_demand() {
    let (id, ..) = blob_and_groups(40_000);
    let partial = PartialBlob::new(id);
    assert!(partial.is_unrequested() && partial.is_prefetch_only());
    partial.request(Demand::Prefetch, None);
    assert!(!partial.is_unrequested() && partial.is_prefetch_only());
    let ((), viewer) =
        tokio::join!(partial.wait_for_demand(), async { partial.request(Demand::Viewer, None) });
    partial.request(Demand::Prefetch, None);
    assert!(!partial.is_prefetch_only(), "the viewer still waits");
    drop(viewer);
    assert!(partial.is_prefetch_only() && !partial.has_served());
}
