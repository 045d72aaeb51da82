//! Tests of the pallet in a runtime with bindings and scores.
//!
//! | module | content |
//! |---|---|
//! | `contents` | calls about contents, and all their errors |
//! | `copies`, `takedowns` | more copies; barred, spared and released contents |
//! | `channels`, `links` | calls about channels and links |
//! | `nodes` | calls about storage nodes, audits and withdrawn bindings |
//! | `rent` | who pays and who earns how much |
//! | `migration` | the upgrade from storage version 1 |
//! | `retention` | removal of contents that ended |
//! | `pages` | the runtime API |
//! | `random` | random calls, checked against the invariants |

mod channels;
mod contents;
mod copies;
mod links;
mod migration;
mod nodes;
mod pages;
mod random;
mod rent;
mod retention;
mod takedowns;

use frame_support::assert_ok;

use crate::{Event, GenesisConfig, mock::*};

fn events() -> Vec<Event<Test>> {
    System::read_events_for_pallet()
}

fn check() {
    assert_ok!(Catalogue::check_state());
    assert_ok!(Reputation::check_state());
}

fn build(genesis: &str) {
    let genesis: GenesisConfig<Test> = serde_json::from_str(genesis).unwrap();
    frame_support::traits::BuildGenesisConfig::build(&genesis);
}

#[test]
fn genesis_sets_the_times() {
    new_chain().execute_with(|| {
        build(r#"{"weekLength": 7, "grace": 2, "maxDropsPerDay": 100}"#);
        let summary = Catalogue::summary();
        assert_eq!((summary.week, summary.grace, summary.price), (7, 2, PRICE));
        let terms = crate::Settings::<Test>::get();
        assert_eq!(terms.max_drops_per_day.deconstruct(), 100);
    });
}

#[test]
#[should_panic(expected = "catalogue.weekLength is 6 blocks, must be at least 7")]
fn genesis_with_a_short_week_is_refused() {
    new_chain().execute_with(|| build(r#"{"weekLength": 6, "grace": 2, "maxDropsPerDay": 25}"#));
}
