//! What the commands read about contents on the chain.

mod films;

use std::collections::BTreeSet;

use jsonrpsee::rpc_params;
use nsn_base::clock::unix_ms;
use nsn_overview::{Overview, WARNING_WEEKS};
use nsn_relay::ContentId;
use nsn_runtime::{
    AccountId, Balance, BlockNumber, Header, RuntimeCall,
    catalogue::{Content, MAX_PAGE, State, StorageNode, Summary, rent, started_week},
};

pub(super) use self::films::{Film, Films};
use super::{
    Error,
    rpc::Rpc,
    slots::{made_ms, slot_ms},
    text::day,
    tx::{Chain, wait_for_newest},
};

/// Version of the first runtime with contents.
pub(super) const FIRST_VERSION: u32 = 4;

/// Version of the first runtime that charges for the started week.
const STARTED_WEEK_VERSION: u32 = 5;

/// Number of weeks after its end for which the chain lists a content.
pub(super) const KEPT_WEEKS: u32 = 4;

/// Version of the first runtime with the calls `spare`, `bar`, `release` and `raise_copies`.
const NEWER_CALLS_VERSION: u32 = 7;

/// Fails on a runtime without those calls. `purpose` completes "too old to".
pub(super) fn require_newer_calls(chain: &Chain, purpose: &str) -> Result<(), Error> {
    require_version(chain, NEWER_CALLS_VERSION, purpose)
}

/// Number of accounts with an active storage node, each of which keeps at most one copy of a content. `None`
/// if the chain has too many nodes to count them with one request.
pub(super) async fn accounts(chain: &Chain) -> Result<Option<usize>, Error> {
    let nodes: Vec<StorageNode<AccountId>> =
        chain.call_runtime("CatalogueApi_storage_nodes", &(None::<u32>, MAX_PAGE)).await?;
    let active: BTreeSet<_> =
        nodes.iter().filter(|it| it.until.is_none()).map(|it| &it.account).collect();
    Ok((nodes.len() < MAX_PAGE as usize).then_some(active.len()))
}

/// What to do about the rent that ends first.
pub(crate) fn renewal_advice(overview: &Overview) -> String {
    let publisher = overview.ending_rent.first.first().map_or("ADDRESS", |film| &film.publisher);
    format!("run `nsn-node content renew --all --publisher {publisher} --key-file FILE`")
}

/// Prices and lengths of time at the best block.
pub(super) async fn summary(chain: &Chain) -> Result<Summary, Error> {
    check_runtime(chain)?;
    chain.call_runtime("CatalogueApi_summary", &()).await
}

/// A content at the best block.
pub(super) async fn content(
    chain: &Chain,
    id: ContentId,
) -> Result<Option<Content<AccountId>>, Error> {
    check_runtime(chain)?;
    chain.call_runtime("CatalogueApi_content", &id.0.0).await
}

/// Like [`content`], but fails if the chain does not have it.
pub(super) async fn registered(chain: &Chain, id: ContentId) -> Result<Content<AccountId>, Error> {
    content(chain, id).await?.ok_or_else(|| {
        let chain = chain.name();
        Error::Argument(format!("the content {id} is not registered on the chain {chain:?}"))
    })
}

fn check_runtime(chain: &Chain) -> Result<(), Error> {
    require_version(chain, FIRST_VERSION, "register contents")
}

fn require_version(chain: &Chain, version: u32, purpose: &str) -> Result<(), Error> {
    if !chain.predates(version) {
        return Ok(());
    }
    Err(Error::Argument(format!(
        "the runtime of the chain {:?} is too old to {purpose}: its root replaces it with `nsn-node chain upgrade`",
        chain.name()
    )))
}

/// The price, and the weeks of the chain. They are counted from its first block.
pub(super) struct Terms {
    pub(super) summary: Summary,
    pub(super) calendar: Calendar,
    charges_started_week: bool,
}

impl Terms {
    pub(super) async fn read(chain: &Chain) -> Result<Self, Error> {
        let newest: Header = chain.rpc().call("chain_getHeader", rpc_params![]).await?;
        Ok(Self {
            summary: summary(chain).await?,
            calendar: Calendar::new(&newest, chain.slot_ms()),
            charges_started_week: !chain.predates(STARTED_WEEK_VERSION),
        })
    }

    /// Rent for a new registration: the rest of this week, and `weeks` more.
    pub(super) fn rent(&self, bytes: u64, copies: u8, weeks: u32) -> Balance {
        let Summary { price, week, .. } = self.summary;
        let weekly = rent(price, bytes, copies, self.charges_started_week.into());
        rent(price, bytes, copies, weeks).saturating_add(started_week(
            weekly,
            self.calendar.block,
            week,
        ))
    }

    pub(super) fn week_of(&self, block: BlockNumber) -> u32 {
        block / self.summary.week.max(1)
    }

    /// The first whole week that a new registration pays for.
    pub(super) fn next_week(&self) -> u32 {
        self.week_of(self.calendar.block) + 1
    }

    /// Whether the rent of an active content ends within [`WARNING_WEEKS`].
    fn ends_soon(&self, content: &Content<AccountId>) -> bool {
        content.state == State::Active
            && self.week_of(content.ends) < self.next_week() + WARNING_WEEKS
    }

    /// Whether the latest registration of a content can still be renewed or retired.
    pub(super) fn is_renewable(&self, content: &Content<AccountId>) -> bool {
        matches!(content.state, State::Active | State::Ended)
            && self.next_week() <= self.week_of(content.ends) + KEPT_WEEKS
    }

    /// The first week that a renewal adds.
    pub(super) fn first_unpaid(&self, content: &Content<AccountId>) -> u32 {
        self.week_of(content.ends).max(self.next_week())
    }

    /// The day on which a week begins.
    pub(super) fn day(&self, week: u32) -> String {
        self.calendar.day(week.saturating_mul(self.summary.week))
    }

    /// The call that keeps a content until the week `until` begins, and its rent with that of missed weeks.
    /// `None` if it is paid for that long.
    pub(super) fn renewal(
        &self,
        content: &Content<AccountId>,
        until: u32,
    ) -> Option<(RuntimeCall, Balance)> {
        let weeks = until.checked_sub(self.first_unpaid(content)).filter(|weeks| *weeks > 0)?;
        let rent = rent(
            self.summary.price,
            content.bytes,
            content.copies,
            until - self.week_of(content.ends),
        );
        Some((
            RuntimeCall::Catalogue(pallet_catalogue::Call::renew { number: content.number, weeks }),
            rent,
        ))
    }
}

/// Dates of blocks, estimated from the time between two blocks.
pub(super) struct Calendar {
    block: BlockNumber,
    made_ms: u64,
    slot_ms: u64,
}

impl Calendar {
    /// Counts from the newest block, for which it waits.
    pub(super) async fn read(rpc: &Rpc) -> Result<Self, Error> {
        let slot_ms = slot_ms(rpc).await?;
        wait_for_newest(rpc, slot_ms).await?;
        let newest: Header = rpc.call("chain_getHeader", rpc_params![]).await?;
        Ok(Self::new(&newest, slot_ms))
    }

    fn new(newest: &Header, slot_ms: u64) -> Self {
        let made_ms = made_ms(newest, slot_ms).unwrap_or_else(unix_ms);
        Self { block: newest.number, made_ms, slot_ms }
    }

    /// The day of a block, such as `2026-12-22`.
    pub(super) fn day(&self, block: BlockNumber) -> String {
        let between = u64::from(block.abs_diff(self.block)).saturating_mul(self.slot_ms);
        day(if block < self.block {
            self.made_ms.saturating_sub(between)
        } else {
            self.made_ms.saturating_add(between)
        })
    }
}

#[cfg(test)]
mod tests {
    use nsn_runtime::DAYS;

    use super::*;
    use crate::slots::tests::block;

    #[test]
    fn days_are_counted_from_the_newest_block() {
        let calendar = Calendar::new(&block(10 * DAYS, 1_798_000_000_000), 3_000);
        let days = [9 * DAYS, 10 * DAYS, 40 * DAYS].map(|block| calendar.day(block));
        assert_eq!(days, ["2026-12-22", "2026-12-23", "2027-01-22"]);
    }
}
