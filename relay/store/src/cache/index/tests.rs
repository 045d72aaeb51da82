use super::*;
use proptest::prelude::*;
use std::collections::{HashMap, HashSet};

const BOUNDS: Bounds = Bounds { capacity: 30, entries: 100, pinned: 20, ttl: 0 };

fn id(n: u8) -> BlobId {
    BlobId([n; 32])
}

fn lru(bounds: Bounds) -> Index {
    Index::new(bounds, PolicyKind::Lru, 1)
}

fn admit(index: &mut Index, n: u8, len: u32) -> Result<Vec<BlobId>, AdmitRefusal> {
    index.record_request(id(n));
    let victims = index.reserve(id(n), len, 0)?;
    index.commit(id(n), len, 0, !victims.is_empty());
    Ok(victims)
}

#[test]
fn lru_evicts_the_least_recently_used() {
    let mut index = lru(BOUNDS);
    for n in 1..=3 {
        assert_eq!(admit(&mut index, n, 10), Ok(vec![]));
    }
    assert_eq!(index.touch(id(1), 0), TouchResult::Hit(10));
    assert_eq!(index.len_of(id(2)), Some(10));
    assert_eq!(admit(&mut index, 4, 15), Ok(vec![id(2), id(3)]));
    assert_eq!(index.bytes(), 25);
    assert_eq!(index.last(id(2)), Some((AbsenceReason::EvictedFor(id(4)), 0)));
}

#[test]
fn oversized_blob_is_refused_and_evicts_nothing() {
    for policy in [PolicyKind::Lru, PolicyKind::Frequency] {
        let mut index = Index::new(BOUNDS, policy, 1);
        admit(&mut index, 1, 10).unwrap();
        assert_eq!(index.reserve(id(2), 31, 7), Err(AdmitRefusal::NoRoom));
        assert_eq!(index.len_of(id(1)), Some(10));
        assert_eq!(index.last(id(2)), Some((AbsenceReason::NoRoom, 7)));
    }
}

#[test]
fn expired_blob_is_not_returned() {
    for policy in [PolicyKind::Lru, PolicyKind::Frequency] {
        let mut index = Index::new(Bounds { ttl: 60, ..BOUNDS }, policy, 1);
        admit(&mut index, 1, 10).unwrap();
        admit(&mut index, 2, 10).unwrap();
        assert_eq!(index.touch(id(1), 59), TouchResult::Hit(10));
        assert_eq!(index.touch(id(1), 60), TouchResult::Expired(10));
        assert_eq!(index.touch(id(1), 60), TouchResult::Miss);
        assert_eq!((index.expire(id(2), 59), index.expire(id(2), 60)), (None, Some(10)));
        assert_eq!((index.len(), index.bytes()), (0, 0));
        assert_eq!(index.last(id(2)), Some((AbsenceReason::Expired, 60)));
    }
}

#[test]
fn pinned_blobs_are_limited_and_never_evicted() {
    for policy in [PolicyKind::Lru, PolicyKind::Frequency] {
        let mut index = Index::new(Bounds { ttl: 60, ..BOUNDS }, policy, 1);
        for n in 1..=3 {
            admit(&mut index, n, 10).unwrap();
        }
        assert_eq!(index.pin(id(9)), Err(PinError::NotHeld));
        assert_eq!(
            (index.pin(id(1)), index.pin(id(2)), index.pin(id(2))),
            (Ok(()), Ok(()), Ok(()))
        );
        assert_eq!(index.pin(id(3)), Err(PinError::Full));
        assert_eq!((index.bytes(), index.pinned_bytes(), index.len()), (30, 20, 3));
        // Only blob 3 is not pinned.
        assert_eq!(index.reserve(id(4), 11, 0), Err(AdmitRefusal::NoRoom));
        assert_eq!(index.resize(5, 0), [id(3)]);
        assert_eq!(index.touch(id(1), 1000), TouchResult::Hit(10));
        assert!(index.unpin(id(1)) && !index.unpin(id(1)));
        assert_eq!(index.resize(10, 0), [id(1)]);
        assert_eq!((index.bytes(), index.pins()), (10, vec![id(2)]));
        assert_eq!(index.forget(id(2), AbsenceReason::Purged, 0), Some(10));
        assert_eq!(index.bytes(), 0);
    }
}

#[test]
fn rewritten_blob_stays_pinned() {
    let mut index = Index::new(BOUNDS, PolicyKind::Frequency, 1);
    admit(&mut index, 1, 10).unwrap();
    index.pin(id(1)).unwrap();
    admit(&mut index, 1, 10).unwrap();
    assert!(index.peek(id(1)).unwrap().pinned);
    assert_eq!((index.bytes(), index.len()), (10, 1));
}

#[test]
fn lost_pinned_blob_always_gets_space() {
    let mut index = Index::new(BOUNDS, PolicyKind::Frequency, 1);
    admit(&mut index, 1, 10).unwrap();
    index.pin(id(1)).unwrap();
    assert_eq!(index.forget(id(1), AbsenceReason::Lost, 0), Some(10));
    index.release(10);
    assert_eq!((index.pins(), index.pinned_bytes(), index.len()), (vec![id(1)], 0, 0));
    for n in 2..=4 {
        for _ in 0..5 {
            index.record_request(id(n));
        }
        admit(&mut index, n, 10).unwrap();
    }
    assert_eq!(index.reserve(id(9), 10, 0), Err(AdmitRefusal::Unwanted));
    assert!(index.would_admit(id(1), 10));
    assert_eq!(index.reserve(id(1), 10, 0).unwrap().len(), 1);
    index.commit(id(1), 10, 0, true);
    assert_eq!((index.pins(), index.pinned_bytes()), (vec![id(1)], 10));
    // Unpinning also works while the blob is lost.
    index.forget(id(1), AbsenceReason::Lost, 0);
    index.release(10);
    assert!(index.unpin(id(1)) && !index.unpin(id(1)));
    assert!(index.pins().is_empty());
}

#[derive(Clone, Debug)]
enum Op {
    Admit(u8, u32),
    Fail(u8, u32),
    Touch(u8),
    Remove(u8),
    Pin(u8),
    Unpin(u8),
    Resize(u64),
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        6 => (0u8..40, 1u32..40).prop_map(|(n, len)| Op::Admit(n, len)),
        1 => (0u8..40, 1u32..40).prop_map(|(n, len)| Op::Fail(n, len)),
        4 => (0u8..40).prop_map(Op::Touch),
        1 => (0u8..40).prop_map(Op::Remove),
        1 => (0u8..40).prop_map(Op::Pin),
        1 => (0u8..40).prop_map(Op::Unpin),
        1 => (0u64..150).prop_map(Op::Resize),
    ]
}

proptest! {
    #[test]
    fn index_matches_a_simple_model(
        ops in prop::collection::vec(op(), 0..200),
        in_flight in 0u32..30,
        frequency: bool,
    ) {
        let policy = if frequency { PolicyKind::Frequency } else { PolicyKind::Lru };
        let bounds = Bounds { capacity: 100, entries: 8, pinned: 40, ttl: 0 };
        let mut index = Index::new(bounds, policy, 1);
        // A write that lasts for the whole test.
        let reserved = u64::from(in_flight.max(1));
        index.reserve(id(200), in_flight.max(1), 0).unwrap();
        let mut model: HashMap<BlobId, u32> = HashMap::new();
        let mut pins: HashSet<BlobId> = HashSet::new();
        let mut capacity = 100;
        for op in ops {
            let (mut evicted, mut admitted) = (Vec::new(), None);
            match op {
                Op::Admit(n, len) => if let Ok(victims) = admit(&mut index, n, len) {
                    (evicted, admitted) = (victims, Some((id(n), len)));
                },
                Op::Fail(n, len) => if let Ok(victims) = index.reserve(id(n), len, 0) {
                    evicted = victims;
                    index.release(len);
                },
                Op::Touch(n) => {
                    let expected = model.get(&id(n)).map_or(TouchResult::Miss, |len| TouchResult::Hit(*len));
                    prop_assert_eq!(index.touch(id(n), 0), expected);
                }
                Op::Remove(n) => {
                    pins.remove(&id(n));
                    let len = index.forget(id(n), AbsenceReason::Purged, 0);
                    prop_assert_eq!(len, model.remove(&id(n)));
                    if let Some(len) = len {
                        index.release(len);
                    }
                }
                Op::Pin(n) => match index.pin(id(n)) {
                    Ok(()) => {
                        prop_assert!(model.contains_key(&id(n)));
                        pins.insert(id(n));
                    }
                    Err(PinError::NotHeld) => prop_assert!(!model.contains_key(&id(n))),
                    Err(error @ PinError::Disk(_)) => panic!("{error}"),
                    Err(PinError::Full) => {}
                },
                Op::Unpin(n) => {
                    prop_assert_eq!(index.unpin(id(n)), pins.remove(&id(n)));
                    // A blob that exceeded a lowered capacity only because of its pin is evicted by
                    // the next change.
                    evicted = index.resize(capacity, 0);
                }
                Op::Resize(to) => {
                    capacity = to;
                    evicted = index.resize(to, 0);
                }
            }
            for victim in evicted {
                prop_assert!(model.remove(&victim).is_some() && !pins.contains(&victim));
            }
            if let Some((id, len)) = admitted {
                model.insert(id, len);
            }
            let bytes: u64 = model.values().map(|len| u64::from(*len)).sum();
            let pinned: u64 = pins.iter().map(|id| u64::from(model[id])).sum();
            prop_assert_eq!((index.bytes(), index.pinned_bytes()), (bytes, pinned));
            prop_assert_eq!((index.len(), index.pins().len()), (model.len(), pins.len()));
            // Pinned blobs and running writes remain when the capacity is lowered.
            prop_assert!(bytes + reserved <= capacity.max(pinned + reserved));
            prop_assert!(index.len() <= 8);
            let visited: HashMap<_, _> = index.entries().map(|(id, it, ..)| (id, it.len)).collect();
            prop_assert_eq!(&visited, &model);
        }
    }
}
