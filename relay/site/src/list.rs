//! The list: running shows, films with their pictures, and other files below.

use crate::{card::Card, channel::Show, facts::Kind, site::Site, text};
use askama::Template;
use nsn_shard::content::ContentId;

/// A page of the list or of a search.
#[derive(Template)]
#[template(path = "list.html")]
pub struct ListPage<'a> {
    /// The site.
    pub site: &'a Site,
    /// The words that were searched; empty for all.
    pub search: &'a str,
    /// Address of the only account whose contents are listed.
    pub publisher: Option<&'a str>,
    /// Whether it is the front page.
    pub is_first: bool,
    /// Whether the node knows all its stored films.
    pub is_complete: bool,
    /// The running shows.
    pub shows: &'a [Show],
    /// The contents, newest first.
    pub cards: &'a [Card],
    /// The content after which the next page begins.
    pub next: Option<ContentId>,
}

impl ListPage<'_> {
    fn films(&self) -> Vec<&Card> {
        self.cards.iter().filter(|card| card.plays()).collect()
    }

    fn files(&self) -> Vec<&Card> {
        self.cards.iter().filter(|card| !card.plays()).collect()
    }

    /// The query of the next page.
    fn next_query(&self) -> Option<String> {
        let mut query = form_urlencoded::Serializer::new(String::new());
        query.extend_pairs((!self.search.is_empty()).then_some(("q", self.search)));
        query.extend_pairs(self.publisher.map(|address| ("publisher", address)));
        Some(query.append_pair("after", &self.next?.to_string()).finish())
    }
}
