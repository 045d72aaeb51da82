//! Removal of contents that ended.

use frame_support::{assert_ok, weights::Weight};

use super::check;
use crate::{Call, Config, Contents, Sweeping, WeightInfo, mock::*, retention::MAX_SWEPT};

fn cost(contents: u32) -> Weight {
    <<Test as Config>::WeightInfo as WeightInfo>::on_idle(contents)
}

fn listed() -> usize {
    Contents::<Test>::iter().count()
}

/// Publishes `count` small contents for one week, and goes to the first week in which they can be
/// removed.
fn ended_contents(count: u32) {
    for n in 0..count {
        let mut call = publish_call(0, 1);
        if let Call::publish { id, bytes, .. } = &mut call {
            id[..4].copy_from_slice(&n.to_le_bytes());
            *bytes = 1;
        }
        assert_ok!(submit(by(PUBLISHER), call));
    }
    while System::block_number() < 6 * WEEK {
        next_block_idle(Weight::zero());
    }
}

#[test]
fn content_is_removed_four_weeks_after_its_end() {
    chain_with_nodes(1).execute_with(|| {
        assert_ok!(publish(1, 1));
        assert_ok!(publish(2, 1));
        assert_ok!(submit(by(PUBLISHER), Call::retire { number: 1 }));
        pass_weeks(4);
        pass_blocks(1);
        assert_eq!(Catalogue::content(id(2)), None, "retired in week 0");
        pass_weeks(2);
        assert!(Catalogue::content(id(1)).is_some(), "ended with week 1");
        pass_blocks(1);
        assert_eq!(Catalogue::content(id(1)), None);
        assert_eq!(balance(PUBLISHER), ENDOWMENT - 2 * (STARTED + 2 * PRICE));
        check();
    });
}

#[test]
fn removal_is_limited_by_the_remaining_weight() {
    chain_with_nodes(1).execute_with(|| {
        ended_contents(10);
        next_block_idle(cost(4).saturating_sub(Weight::from_parts(1, 0)));
        assert_eq!(listed(), 7);
        next_block_idle(cost(0));
        next_block_idle(Weight::zero());
        assert_eq!(listed(), 7);
        next_block_idle(cost(4));
        assert_eq!(listed(), 3);
        next_block_idle(Weight::MAX);
        assert_eq!(listed(), 0);
        check();
    });
}

#[test]
fn contents_checked_per_block_are_limited() {
    chain_with_nodes(1).execute_with(|| {
        ended_contents(MAX_SWEPT + 1);
        next_block_idle(Weight::MAX);
        assert_eq!(listed(), 1);
        next_block_idle(Weight::MAX);
        assert_eq!(listed(), 0);
        check();
    });
}

#[test]
fn contents_are_checked_once_a_week() {
    chain_with_nodes(1).execute_with(|| {
        assert_ok!(publish(1, 50));
        assert_eq!(Catalogue::sweep_next(1), 1);
        assert_eq!(Catalogue::sweep_next(1), 0);
        assert_eq!(Sweeping::<Test>::get().map(|sweep| sweep.after), Some(None));
        assert_ok!(publish(2, 50));
        assert_eq!(Catalogue::sweep_next(10), 0, "complete for this week");
        while System::block_number() < WEEK {
            next_block_idle(Weight::zero());
        }
        assert_eq!(Catalogue::sweep_next(10), 2);
    });
}
