//! The contents that an account has registered.
//!
//! The node's index names them, and their values are read at the best block, so that a command never pays by an
//! outdated one. Registrations that the index lacks are searched: the newest few, or all at an older node.

use std::{collections::BTreeMap, ops::Range};

use jsonrpsee::rpc_params;
use nsn_overview::{CopyState, WARNING_WEEKS};
use nsn_runtime::{
    AccountId,
    catalogue::{Content, MAX_PAGE},
};

use super::{Terms, summary};
use crate::{
    Error,
    api::{CountedContent, PublisherPage},
    print_remark,
    text::count,
    tx::Chain,
};

/// A registration, and the copies that the node has counted.
pub(crate) struct Film {
    pub(crate) content: Content<AccountId>,
    pub(crate) available: u8,
    pub(crate) copy_state: CopyState,
    /// Whether a storage node has ever had all of it; `None` if the node cannot tell.
    pub(crate) was_whole: Option<bool>,
}

/// The registrations of an account.
pub(crate) struct Films {
    /// In the order of their ends.
    pub(crate) all: Vec<Film>,
    /// Whether the search has stopped at its limit.
    pub(crate) is_partial: bool,
}

/// What the index of a node has for an account.
#[derive(Default)]
struct Indexed {
    by_number: BTreeMap<u32, CountedContent>,
    /// Number of the first registration that it does not cover.
    next_number: u32,
}

impl Films {
    pub(crate) async fn read(chain: &Chain, account: &AccountId) -> Result<Self, Error> {
        Self::read_within(chain, account, u32::MAX).await
    }

    /// Like [`Self::read`], but searches at most `max_searched` registrations.
    pub(crate) async fn read_within(
        chain: &Chain,
        account: &AccountId,
        max_searched: u32,
    ) -> Result<Self, Error> {
        let indexed = Indexed::read(chain, account).await.unwrap_or_default();
        let end = summary(chain).await?.next_number;
        let first = indexed.next_number.max(end.saturating_sub(max_searched));
        let numbers: Vec<u32> = indexed.by_number.range(..first).map(|(it, _)| *it).collect();

        let mut contents = search(chain, account, first..end).await?;
        for page in numbers.chunks(MAX_PAGE as usize) {
            let page: Vec<Content<AccountId>> =
                chain.call_runtime("CatalogueApi_contents", &page).await?;
            contents.extend(page.into_iter().filter(|it| it.publisher == *account));
        }

        contents.sort_by_key(|it| (it.ends, it.number));
        let all = contents.into_iter().map(|it| indexed.film(it)).collect();
        Ok(Self { all, is_partial: first > indexed.next_number })
    }

    /// Prints a warning if the rent of any ends soon.
    pub(crate) fn warn_of_ends(&self, terms: &Terms) {
        let ending: Vec<_> =
            self.all.iter().filter(|film| terms.ends_soon(&film.content)).collect();
        if let Some(first) = ending.first() {
            print_remark(format_args!(
                "warning: the rent of {} ends within {WARNING_WEEKS} weeks, from {} on; `nsn-node content renew --all --key-file FILE` pays for another year",
                count(ending.len() as u64, "film"),
                terms.calendar.day(first.content.ends)
            ));
        }
    }
}

/// The account's registrations among those with the given numbers.
///
/// It calls `newest`, since the HTTPS front of 0.2.0 does not pass `contents` on.
async fn search(
    chain: &Chain,
    account: &AccountId,
    mut numbers: Range<u32>,
) -> Result<Vec<Content<AccountId>>, Error> {
    let mut found = Vec::new();
    while !numbers.is_empty() {
        let limit = MAX_PAGE.min(numbers.end - numbers.start);
        let mut page: Vec<Content<AccountId>> =
            chain.call_runtime("CatalogueApi_newest", &(Some(numbers.end), limit)).await?;
        page.retain(|it| numbers.contains(&it.number));

        numbers.end = page.last().map_or(numbers.start, |oldest| oldest.number);
        found.extend(page.into_iter().filter(|it| it.publisher == *account));
    }
    Ok(found)
}

impl Indexed {
    /// `None` if the node has no complete index.
    async fn read(chain: &Chain, account: &AccountId) -> Option<Self> {
        let mut indexed = Self { next_number: u32::MAX, ..Self::default() };
        let mut after = None::<String>;
        loop {
            let params = rpc_params![account, after, MAX_PAGE];
            let page: PublisherPage =
                chain.rpc().request("content_v1_byPublisher", params).await.ok()?;
            if page.is_incomplete {
                return None;
            }

            indexed.next_number = indexed.next_number.min(page.next_number);
            indexed
                .by_number
                .extend(page.contents.into_iter().map(|it| (it.registration.number, it)));
            after = page.next;
            if after.is_none() {
                return Some(indexed);
            }
        }
    }

    fn film(&self, content: Content<AccountId>) -> Film {
        let counted = self.by_number.get(&content.number);
        let was_whole = match counted {
            // Older nodes have no `was_whole`.
            Some(it) if it.was_whole || it.available > 0 || it.copy_state == CopyState::Lost => {
                Some(true)
            }
            Some(it) => (it.copy_state != CopyState::Lacking).then_some(false),
            // It is newer than the index, if there is one.
            None => (self.next_number > 0).then_some(false),
        };
        Film {
            was_whole,
            available: counted.map_or(0, |it| it.available),
            copy_state: counted.map(|it| it.copy_state).unwrap_or_default(),
            content,
        }
    }
}
