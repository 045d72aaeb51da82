//! The contents that a storage node is audited for in a window, and when its refusal counts.
//!
//! All auditors draw the same contents, since the median of their reports would hide what is missing
//! otherwise. Contents are drawn by length, so that many tiny ones, which cost nearly nothing, do not decide.

use crate::{Placement, cost, mix, plan::NEXT_IN_LINE, uniform};

/// Number of contents from which the first draw reads no further page. Auditors of all releases must agree on it.
const ENOUGH: usize = 16;

/// Contents that each further draw looks at.
const FURTHER_PAGE: usize = 480;

/// Maximum number of further draws in a window.
pub const FURTHER_DRAWS: usize = 16;

/// Contents whose registrations are read at a time.
const PAGE: usize = 64;

/// Maximum number of pages. Further ones are read if most contents have ended.
const MAX_PAGES: usize = 8;

/// Maximum number of contents that are searched for those of one node. It takes some
/// milliseconds, and covers a storage node with a hundred-thousandth of all room.
const MAX_SEARCHED: usize = 200_000;

/// An active content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Active<Id> {
    /// Its number on the chain.
    pub number: u32,
    /// Length in bytes.
    pub bytes: u64,
    /// Number of copies.
    pub copies: u8,
    /// The caller's name for it.
    pub id: Id,
}

/// Draws contents that node `index` is responsible for, in the order in which it is asked for them. The
/// chain has numbers below `count`, and `read` returns the active contents among some of them.
///
/// # Errors
/// Those of `read`.
pub fn draw<Id, E>(
    placement: &Placement,
    index: u32,
    window: (u64, u32),
    read: impl FnMut(Vec<u32>) -> Result<Vec<Active<Id>>, E>,
) -> Result<Vec<Id>, E> {
    draw_from(placement, index, window, Pages { skipped: 0, len: PAGE, count: MAX_PAGES }, read)
}

/// Like [`draw`], if too few of its contents were ever delivered. `round` is below [`FURTHER_DRAWS`]. The first
/// rounds repeat the contents of [`draw`].
///
/// # Errors
/// Those of `read`.
pub fn draw_further<Id, E>(
    placement: &Placement,
    index: u32,
    window: (u64, u32),
    round: usize,
    read: impl FnMut(Vec<u32>) -> Result<Vec<Active<Id>>, E>,
) -> Result<Vec<Id>, E> {
    let pages = Pages { skipped: round.saturating_mul(FURTHER_PAGE), len: FURTHER_PAGE, count: 1 };
    draw_from(placement, index, window, pages, read)
}

/// The part of a node's shuffled contents that a draw looks at.
struct Pages {
    skipped: usize,
    len: usize,
    count: usize,
}

fn draw_from<Id, E>(
    placement: &Placement,
    index: u32,
    (seed, count): (u64, u32),
    pages: Pages,
    mut read: impl FnMut(Vec<u32>) -> Result<Vec<Active<Id>>, E>,
) -> Result<Vec<Id>, E> {
    let seed = mix(seed ^ mix(index.into()));
    let mut assigned =
        placement.assigned(index, shuffled(count, seed).take(MAX_SEARCHED)).skip(pages.skipped);
    let mut found = Vec::new();
    for _ in 0..pages.count {
        let page: Vec<_> = assigned.by_ref().take(pages.len).collect();
        if page.is_empty() {
            break;
        }
        for content in read(page.iter().map(|(number, _)| *number).collect())? {
            let is_kept = |(number, rank): &(u32, usize)| {
                *number == content.number && *rank < content.copies.into()
            };
            if page.iter().any(is_kept) {
                let order = cost(uniform(mix(content.number.into()), seed), content.bytes as f64);
                found.push((order, content.id));
            }
        }
        if found.len() >= ENOUGH {
            break;
        }
    }
    found.sort_by(|(a, _), (b, _)| a.total_cmp(b));
    Ok(found.into_iter().map(|(_, id)| id).collect())
}

/// All numbers below `count`, in steps of a random length. With successive ones, a node that keeps a range of
/// numbers would have all of a window's contents or none, and would earn as if one were asked for.
fn shuffled(count: u32, seed: u64) -> impl Iterator<Item = u32> {
    let modulus = u64::from(count.max(1));
    let is_coprime = |step: &u64| {
        let (mut a, mut b) = (modulus, *step);
        while b > 0 {
            (a, b) = (b, a % b);
        }
        a == 1
    };
    let step = (mix(seed) % modulus..modulus).find(is_coprime).unwrap_or(1);
    (0..u64::from(count))
        .filter_map(move |at| ((seed % modulus + at * step) % modulus).try_into().ok())
}

/// The nodes that are asked for a content that node `index` has refused, and how many of them must deliver
/// it for the refusal to count. With fewer, a publisher could deliver contents to its own nodes alone, and
/// cut the rent of all others.
pub fn witnesses(placement: &Placement, index: u32, content: u32, copies: u8) -> (Vec<u32>, usize) {
    let mut nodes = placement.nodes_of(content, usize::from(copies) + NEXT_IN_LINE);
    nodes.retain(|node| *node != index);
    (nodes, usize::from(copies).saturating_sub(1).max(1))
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, convert::Infallible};

    use super::*;
    use crate::Node;

    const COUNT: u32 = 1_000;

    fn placement() -> Placement {
        let node = |n: u8| Node { index: n.into(), account: [n; 32], units: 1, seed: n.into() };
        Placement::new((0..8).map(node).collect())
    }

    /// What node 1 is asked for, if contents have these lengths; `None` for one that has ended.
    fn drawn(seed: u64, bytes: impl Fn(u32) -> Option<u64>) -> Vec<u32> {
        let active = |number| Some(Active { number, bytes: bytes(number)?, copies: 3, id: number });
        let read = |numbers: Vec<u32>| {
            Ok::<_, Infallible>(numbers.into_iter().filter_map(active).collect())
        };
        draw(&placement(), 1, (seed, COUNT), read).unwrap()
    }

    #[test]
    fn node_is_asked_for_all_its_active_contents_and_no_others() {
        let is_active = |number: u32| number.is_multiple_of(10);
        let windows = (0..200).map(|seed| drawn(seed, |number| is_active(number).then_some(1)));
        let asked: BTreeSet<u32> =
            windows.inspect(|it| assert!(it.len() >= ENOUGH)).flatten().collect();
        let kept =
            (0..COUNT).filter(|it| is_active(*it) && placement().nodes_of(*it, 3).contains(&1));
        assert_eq!(asked, kept.collect());
    }

    #[test]
    fn node_that_keeps_70_percent_delivers_a_third_of_the_windows() {
        // Half of the contents are tiny, and it keeps all of those.
        let bytes = |number: u32| Some(if number.is_multiple_of(2) { 1 } else { 1 << 30 });
        // It leaves out a range of numbers.
        let all: Vec<_> = (0..COUNT)
            .filter(|it| it % 2 == 1 && placement().nodes_of(*it, 3).contains(&1))
            .collect();
        let left_out = &all[..all.len() * 3 / 10];
        let delivers =
            |seed: &u64| drawn(*seed, bytes)[..3].iter().all(|it| !left_out.contains(it));
        let delivered = (0..2_000).filter(delivers).count();
        assert!((540..740).contains(&delivered), "{delivered}");
    }
}
