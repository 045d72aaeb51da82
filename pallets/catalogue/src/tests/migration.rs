//! The upgrade from storage version 1.

use frame_support::traits::{GetStorageVersion, OnRuntimeUpgrade, StorageVersion};
use pallet_audits::tally::Verdict::Delivered;

use super::{check, rent::claim};
use crate::{
    Ledger, Node, RentPerUnit, StorageNodes, Totals, migrations::V1ToV2, mock::*, nodes::node_key,
};

/// Writes the state of version 1 in the middle of week 3, in which two units have earned so far. The weeks
/// 1 and 2 have paid 100 and 30 for each unit.
fn write_version_1() {
    System::set_block_number(3 * WEEK + WEEK / 2);
    StorageVersion::new(1).put::<Catalogue>();
    for (week, sum) in [(1, 0), (2, 100), (3, 130)] {
        RentPerUnit::<Test>::insert(week, sum);
    }
    let node = Node {
        units: 1,
        seed: Some(1),
        since: 1,
        until: None,
        failed: 0,
        earns_from: 1,
        deposit: 10,
    };
    let nodes = [
        node,
        // Has claimed week 1.
        Node { earns_from: 2, ..node },
        // Joined this week.
        Node { since: 43, earns_from: 4, ..node },
        // Dropped in week 2.
        Node { until: Some(30), failed: 3, ..node },
        // Retired this week.
        Node { until: Some(44), ..node },
        // Dropped, and paid in full.
        Node { until: Some(30), failed: 3, earns_from: 2, deposit: 0, ..node },
    ];
    (0..).zip(nodes).for_each(|(index, node)| StorageNodes::<Test>::insert(node_key(index), node));
    let reserve = 5 * 10 + (130 + 30 + 100 + 130) + 2 * 2_560;
    let mut totals = Totals { units: 3, earning: 2, reserve, ..Totals::default() };
    totals.schedule_lease(0, 2, 2_560, 0);
    totals.begin_week();
    Ledger::<Test>::put(Totals { earning: 2, ..totals });
}

#[test]
fn nobody_loses_rent_or_deposits() {
    new_chain().execute_with(|| {
        write_version_1();
        V1ToV2::<Test>::on_runtime_upgrade();
        assert_eq!(Catalogue::on_chain_storage_version(), 2);
        check();
        let due = [0, 1, 2, 3, 4, 5].map(|n| Catalogue::earnings(key(n), 1).unwrap().due);
        assert_eq!(due, [130 + 640, 30 + 640, 0, 100, 130, 0], "with half of this week's rent");
        [2, 3, 5].into_iter().for_each(|n| audit(n, Delivered, 1));
        let active = Catalogue::storage_nodes(None, 9).into_iter().filter(|it| it.until.is_none());
        assert_eq!(active.map(|node| node.index).collect::<Vec<_>>(), [0, 1, 2, 3]);
        pass_weeks(1);
        assert_eq!([0, 2, 3].map(claim), [770, 640, 740]);
        assert_eq!(Ledger::<Test>::get().rent, 2_560);
        check();
    });
}
