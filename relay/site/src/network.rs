//! The page of the network: its nodes by region, their reputation, and the films that lack copies.

use crate::site::Site;
use askama::Template;
use nsn_overview::{Account, Change, Component, Copies, Node, Overview, Role, State, age, short};
use nsn_shard::content::BlobId;

/// Number of nodes on a page. Rows of two, three and four are full.
const PAGE_LEN: usize = 48;

/// Maximum number of regions with a link. Each node can invent one.
const MAX_REGIONS: usize = 32;

/// Width of the chart of a score, in its own units. Its height is 100, for 1,000 points.
const CHART_WIDTH: usize = 320;

/// The page of the network.
#[derive(Template)]
#[template(path = "network.html")]
pub struct NetworkPage<'a> {
    /// The site.
    pub site: &'a Site,
    /// The network.
    pub overview: &'a Overview,
    /// Number of the nodes on earlier pages.
    pub from: usize,
    /// Whether a film is served. Otherwise it is shown without its title.
    pub is_served: &'a dyn Fn(BlobId) -> bool,
}

/// The numbers of the nodes with a role.
struct Tile {
    label: &'static str,
    count: usize,
    up: usize,
    down: usize,
}

/// Nodes of one region.
struct Region<'a> {
    name: String,
    /// Number of the nodes before them.
    from: usize,
    down: usize,
    nodes: Vec<&'a Node>,
}

/// One score of an account.
struct Reputation<'a> {
    account: &'a Account,
    score: u16,
    /// The course of the score over its last changes, as points of an SVG line.
    points: String,
}

impl NetworkPage<'_> {
    fn tiles(&self) -> [Tile; 3] {
        let tile = |label, role: Role| {
            let nodes = || {
                self.overview
                    .nodes
                    .iter()
                    .filter(|node| node.roles.contains(&role) && !node.is_removed)
            };
            let up = nodes().filter(|node| node.state == State::Up).count();
            let down = nodes().filter(|node| node.state.is_down()).count();
            Tile { label, count: nodes().count(), up, down }
        };
        let mut validators = tile("validator", Role::Validator);
        validators.count = self.overview.validators.len();
        validators.down = validators.down.max(self.overview.validators_down);
        [validators, tile("storage node", Role::Storage), tile("relay", Role::Relay)]
    }

    fn title_of<'a>(&self, film: &'a Copies) -> &'a str {
        let is_shown = film.content_id.parse().is_ok_and(|id| (self.is_served)(id));
        if is_shown && !film.title.is_empty() { &film.title } else { "Untitled" }
    }

    /// The regions that get a link to their first page.
    fn linked_regions(&self) -> Vec<Region<'_>> {
        regions(&self.overview.by_region()).take(MAX_REGIONS).collect()
    }

    fn shown_regions(&self) -> Vec<Region<'_>> {
        let shown: Vec<_> =
            self.overview.by_region().into_iter().skip(self.from).take(PAGE_LEN).collect();
        regions(&shown).collect()
    }

    /// `from` of the next page.
    fn next(&self) -> Option<usize> {
        self.from.checked_add(PAGE_LEN).filter(|next| *next < self.overview.nodes.len())
    }

    fn node_reputation(&self, node: &Node) -> Option<Reputation<'_>> {
        let is_validator_only = node.roles == [Role::Validator];
        self.reputation(
            &node.account,
            if is_validator_only { Component::Validator } else { Component::Seeder },
        )
    }

    fn reputation(&self, address: &str, component: Component) -> Option<Reputation<'_>> {
        let account = self.overview.accounts.get(address)?;
        let score =
            if component == Component::Validator { account.validator } else { account.seeder };

        let changes = || account.changes.0.iter().filter(|change| change.component == component);
        let first = changes().next().map_or(score, Change::score_before);
        let scores = [first].into_iter().chain(changes().map(|it| it.score)).chain([score]);

        let steps = changes().count() + 1;
        let point = |(step, score): (usize, u16)| {
            format!("{},{} ", step * CHART_WIDTH / steps, 100_u16.saturating_sub(score / 10))
        };
        Some(Reputation { account, score, points: scores.enumerate().map(point).collect() })
    }

    fn describe(&self, change: &Change) -> String {
        format!("{} ago: {change}", age(change.at_ms, self.overview.made_ms))
    }
}

/// Groups nodes that are sorted by region.
fn regions<'a>(nodes: &[&'a Node]) -> impl Iterator<Item = Region<'a>> {
    let mut end = 0;
    nodes.chunk_by(|one, other| one.region == other.region).map(move |nodes| {
        let name = nodes.first().and_then(|node| node.region.as_deref());
        let from = end;
        end += nodes.len();
        Region {
            name: name.map_or("No region".into(), |name| format!("Region {name}")),
            from,
            down: nodes.iter().filter(|node| node.state.is_down()).count(),
            nodes: nodes.to_vec(),
        }
    })
}

/// The host of a node, or its id. It is no link, since any bound node chooses its own address.
fn node_name(node: &Node) -> String {
    node.shown_url()
        .map_or_else(|| node.short_id(), |url| url.trim_start_matches("https://").into())
}
