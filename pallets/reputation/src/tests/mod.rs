//! Tests of the pallet in a runtime of its own.
//!
//! | module | content |
//! |---|---|
//! | `bindings` | calls about bindings, and all their errors |
//! | `scores` | changes and decay of scores |
//! | `referee` | the limits of `record_limited` |
//! | `feed` | pages, revisions and changes |
//! | `retention` | removal of neutral scores |
//! | `genesis` | valid and invalid genesis configurations |
//! | `migrations` | storage migrations |
//! | `random` | random calls, checked against the invariants |

mod bindings;
mod feed;
mod genesis;
mod migrations;
mod random;
mod referee;
mod retention;
mod scores;

use frame_support::assert_ok;

use crate::{Cause, Component, Event, Outcome, Scores, mock::*};

const ALICE: AccountId = 1;
const BOB: AccountId = 2;

fn scores(director: u16, validator: u16, seeder: u16) -> Scores {
    Scores { director, validator, seeder }
}

fn record_call(entries: &[(AccountId, Outcome, u16)]) -> crate::Call<Test> {
    crate::Call::record { entries: entries.to_vec().try_into().unwrap() }
}

fn record(entries: &[(AccountId, Outcome, u16)]) {
    assert_ok!(submit(RuntimeOrigin::root(), record_call(entries)));
}

/// The event of a change of one component.
fn changed(
    account: AccountId,
    component: Component,
    change: i16,
    score: u16,
    cause: Cause,
) -> Event<Test> {
    Event::ScoreChanged { account, component, change, score, cause }
}

fn events() -> Vec<Event<Test>> {
    System::read_events_for_pallet()
}
