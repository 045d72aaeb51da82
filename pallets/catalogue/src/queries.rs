//! Implementation of the runtime API.

use alloc::vec::Vec;

use pallet_catalogue_runtime_api::{Content, ContentId, Earnings, MAX_PAGE, StorageNode, Summary};
use pallet_reputation::{Bindings, OverlayKey};

use crate::{
    Config, Contents, Ledger, NumberOf, Pallet, Settings, StorageNodes,
    contents::{content_key, number_of_key},
    nodes::node_key,
    types::{Registration, Terms},
};

impl<T: Config> Pallet<T> {
    /// See `CatalogueApi::summary`. Two reads.
    pub fn summary() -> Summary {
        let totals = Ledger::<T>::get();
        let Terms { price, week, grace, .. } = Settings::<T>::get();
        Summary {
            next_number: totals.next_number,
            nodes_revision: totals.nodes_revision,
            units: totals.units,
            promised_bytes: totals.bytes,
            price,
            week,
            grace,
        }
    }

    /// See `CatalogueApi::content`. Two reads.
    pub fn content(id: ContentId) -> Option<Content<T::AccountId>> {
        let number = NumberOf::<T>::get(id)?;
        Some(Self::describe(number, Contents::<T>::get(content_key(number))?))
    }

    /// See `CatalogueApi::contents`. One read for each content.
    pub fn contents(numbers: Vec<u32>) -> Vec<Content<T::AccountId>> {
        numbers
            .into_iter()
            .take(MAX_PAGE as usize)
            .filter_map(|number| {
                Some(Self::describe(number, Contents::<T>::get(content_key(number))?))
            })
            .collect()
    }

    /// See `CatalogueApi::newest`. One read for each content.
    pub fn newest(before: Option<u32>, limit: u32) -> Vec<Content<T::AccountId>> {
        let contents = match before {
            Some(number) => Contents::<T>::iter_from_key(content_key(number)),
            None => Contents::<T>::iter(),
        };
        contents
            .take(limit.min(MAX_PAGE) as usize)
            .map(|(key, content)| Self::describe(number_of_key(key), content))
            .collect()
    }

    /// See `CatalogueApi::storage_nodes`. Two reads for each storage node.
    pub fn storage_nodes(after: Option<u32>, limit: u32) -> Vec<StorageNode<T::AccountId>> {
        let nodes = match after {
            Some(index) => StorageNodes::<T>::iter_from_key(node_key(index)),
            None => StorageNodes::<T>::iter(),
        };
        nodes
            .filter_map(|(key, node)| {
                let index = u32::from_be_bytes(key);
                let (key, account) = T::Reputation::get(index)?;
                Some(StorageNode {
                    index,
                    key,
                    account,
                    units: node.units,
                    seed: node.seed?,
                    since: node.since,
                    until: node.until,
                    dropped: node.is_paused(),
                })
            })
            .take(limit.min(MAX_PAGE) as usize)
            .collect()
    }

    /// See `StorageApi::earnings`. An audit window has `window_length` blocks. Six reads.
    pub fn earnings(key: OverlayKey, window_length: u32) -> Option<Earnings> {
        let (index, _) = T::Reputation::find(key)?;
        let node = StorageNodes::<T>::get(node_key(index))?;
        let (income, totals) = (Self::income(index), Ledger::<T>::get());
        let rent = totals.rent.saturating_add(totals.carry);
        let per_share = rent.checked_div(totals.earning.into()).unwrap_or_default();
        let began = income.week.saturating_mul(Settings::<T>::get().week).max(node.since);
        let windows = Self::now().saturating_sub(began).checked_div(window_length);
        Some(Earnings {
            claimed: income.claimed,
            due: income.due,
            expected: per_share.saturating_mul(income.shares.into()),
            deposit: node.deposit,
            delivered: income.delivered,
            windows: windows.unwrap_or_default().max(income.delivered),
            failed: node.failed,
        })
    }

    fn describe(number: u32, content: Registration<T::AccountId>) -> Content<T::AccountId> {
        let terms = Settings::<T>::get();
        Content {
            number,
            id: content.id,
            state: content.state_in(terms.week_of(Self::now())),
            publisher: content.publisher,
            bytes: content.bytes,
            copies: content.copies,
            registered: content.registered,
            ends: content.until.saturating_mul(terms.week),
            media_type: content.media_type.into_inner(),
            title: content.title.into_inner(),
        }
    }
}
