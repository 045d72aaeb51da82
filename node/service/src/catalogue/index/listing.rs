//! The registrations that pages list and search.

use std::{cmp::Reverse, collections::HashSet, sync::Arc};

use nsn_http::{Query, Start};
use nsn_primitives::{AccountId, parse_account};

use super::{
    Error, Index, Row, Table, View,
    row::{position, row_key},
    store::decode,
};
use crate::chain::{Client, time::Calendar};

/// Number of stored contents up to which reading their rows is faster than finding them among all titles.
const FEW_STORED: usize = 256;

/// A query in the terms of the index.
struct Filter {
    words: Vec<String>,
    publisher: Option<AccountId>,
    /// Only rows before this [position](Row::list_position).
    end: u64,
    limit: usize,
}

impl Index {
    /// The numbers of the matching rows, newest first. With `among`, only of those numbers.
    pub(crate) async fn search(
        &self,
        query: Query,
        among: Option<Arc<HashSet<u32>>>,
    ) -> Result<Vec<u32>, Error> {
        let Query { words, publisher, start, limit } = query;
        let Ok(publisher) = publisher.as_deref().map(parse_account).transpose() else {
            return Ok(Vec::new());
        };
        self.catch_up().await;

        let client = Arc::clone(&self.0.client);
        self.read(move |view| {
            let filter =
                Filter { words, publisher, end: end_position(view, &client, start)?, limit };
            match among.as_deref() {
                Some(numbers) if numbers.len() <= FEW_STORED => filter.find_among(view, numbers),
                among => filter.find(view, among),
            }
        })
        .await
    }
}

fn end_position(view: View<'_>, client: &Client, start: Start) -> Result<u64, Error> {
    let number = match start {
        Start::Newest => return Ok(u64::MAX),
        Start::At(time_ms) => return Ok(position(Calendar::new(client).block_after(time_ms), 0)),
        Start::After(number) => number,
    };
    if let Some(row) = view.row(number)? {
        return Ok(row.list_position());
    }

    match view.range(&row_key(0), &row_key(number))?.next_back() {
        Some(older) => Ok(decode::<Row>(older?.value())?.list_position().saturating_add(1)),
        None => Ok(0),
    }
}

impl Filter {
    fn has_words(&self, title: &str) -> bool {
        self.words.iter().all(|word| title.contains(word))
    }

    fn find(&self, view: View<'_>, among: Option<&HashSet<u32>>) -> Result<Vec<u32>, Error> {
        let prefix = match &self.publisher {
            Some(account) => Table::TitlesOfPublisher.key(&[account.as_ref()]),
            None if self.words.is_empty() && among.is_none() => Table::FrontPage.key(&[]),
            None => Table::Titles.key(&[]),
        };

        let mut numbers = Vec::new();
        for entry in
            view.range(&prefix, &[prefix.as_slice(), &self.end.to_be_bytes()].concat())?.rev()
        {
            let entry = entry?;
            let is_served = among.is_none_or(|numbers| numbers.contains(&entry.number()));
            if is_served && str::from_utf8(entry.value()).is_ok_and(|title| self.has_words(title)) {
                numbers.push(entry.number());
            }
            if numbers.len() >= self.limit {
                break;
            }
        }
        Ok(numbers)
    }

    fn find_among(&self, view: View<'_>, numbers: &HashSet<u32>) -> Result<Vec<u32>, Error> {
        let matches = |row: &Row| {
            row.list_position() < self.end
                && row.title.as_ref().is_some_and(|title| self.has_words(title))
                && self.publisher.as_ref().is_none_or(|account| *account == row.content.publisher)
        };

        let mut rows = view.rows(numbers.iter().copied())?;
        rows.retain(matches);
        rows.sort_by_key(|row| Reverse(row.list_position()));
        Ok(rows.iter().take(self.limit).map(|row| row.content.number).collect())
    }
}
