//! The page of the network: its nodes by region, their reputation, and the films that lack copies.

use super::{
    site::{Parts, Site},
    text::Escaped,
};
use crate::response::ResponseBody;
use http::Response;
use nsn_overview::{
    Account, Change, Component, Copies, Node, Overview, Role, State, Tally, age, short,
};
use nsn_relay::BlobId;

/// Number of nodes on a page. Rows of two, three and four are full.
const PAGE_LEN: usize = 48;

/// Maximum number of regions with a link. Each node can invent one.
const MAX_REGIONS: usize = 32;

/// Width of the chart of a score, in its own units. Its height is 100, for 1,000 points.
const CHART_WIDTH: usize = 320;

/// The page with the nodes after the first `from`. Films that `is_denied` are shown without their title.
pub(super) fn page(
    site: &Site<'_>,
    overview: &Overview,
    from: usize,
    is_denied: impl Fn(BlobId) -> bool,
) -> Response<ResponseBody> {
    let nodes = overview.by_region();
    let mut main = summary(overview) + &missing_copies(site, overview, is_denied);
    if nodes.len() > PAGE_LEN {
        main += &region_links(&nodes);
    }

    let shown: Vec<&Node> = nodes.iter().copied().skip(from).take(PAGE_LEN).collect();
    for region in regions(&shown) {
        let cards: String = region.iter().map(|node| card(overview, node)).collect();
        main += &format!("<h2>{}</h2>\n<ul class=\"nodes\">\n{cards}</ul>\n", region_name(region));
    }

    let next = from.saturating_add(PAGE_LEN);
    if next < nodes.len() {
        main += &format!(
            r#"<p class="pages"><a class="button" rel="next" href="?from={next}">More nodes</a></p>"#
        );
    } else {
        main += &unlisted_validators(overview);
    }
    main += "<p class=\"legend\">A node is listed once its key is bound to an account. Validators audit nodes by \
             fetching parts of films. An account’s score begins at 500, rises to 1,000 with passed audits, and \
             falls with failed ones. Audits are those of the last 30 days.</p>\n";
    site.page(&Parts { title: "Network", class: "network", main, ..Parts::default() })
}

fn regions<'a>(nodes: &'a [&'a Node]) -> impl Iterator<Item = &'a [&'a Node]> {
    nodes.chunk_by(|one, other| one.region == other.region)
}

fn region_name(nodes: &[&Node]) -> String {
    match nodes.first().and_then(|node| node.region.as_deref()) {
        Some(name) => format!("Region {}", Escaped(name)),
        None => "No region".into(),
    }
}

/// The heading, and a tile for each role and for the copies.
fn summary(overview: &Overview) -> String {
    let tile = |label: &str, count: usize, remark: &str, class: &str| {
        format!(
            r#"<li><strong>{count}</strong> {label} <span class="state {class}">{remark}</span></li>"#
        )
    };
    let of_role = |label: &str, role: Role, count: Option<usize>| {
        let nodes = || overview.nodes.iter().filter(|node| node.roles.contains(&role));
        let count = count.unwrap_or_else(|| nodes().count());
        let label = format!("{label}{}", if count == 1 { "" } else { "s" });
        let up = nodes().filter(|node| node.state == State::Up).count();
        match nodes().filter(|node| node.state.is_down()).count() {
            0 if up < count => tile(&label, count, &format!("{} not checked", count - up), ""),
            0 if count == 0 => tile(&label, count, "none bound", ""),
            0 => tile(&label, count, "all up", "good"),
            down => tile(&label, count, &format!("{down} down"), "bad"),
        }
    };
    let copies = match overview.missing_copies.count as usize {
        0 => tile("films lack copies", 0, "none at risk", "good"),
        1 => tile("film lacks copies", 1, "at risk", "bad"),
        count => tile("films lack copies", count, "at risk", "bad"),
    };

    let validators = of_role("validator", Role::Validator, Some(overview.validators.len()));
    let storage = of_role("storage node", Role::Storage, None);
    let relays = of_role("relay", Role::Relay, None);
    format!(
        r#"<h1>The network “<bdi>{}</bdi>”</h1>
<p class="facts">As this node sees it at block {}. {}</p>
<ul class="tiles">{validators}{storage}{relays}{copies}</ul>
"#,
        Escaped(&overview.chain),
        overview.block,
        overview.finality_text()
    )
}

fn missing_copies(
    site: &Site<'_>,
    overview: &Overview,
    is_denied: impl Fn(BlobId) -> bool,
) -> String {
    let item = |Copies { content_id, title, available, paid }: &Copies| {
        let is_shown = !title.is_empty() && content_id.parse().is_ok_and(|id| !is_denied(id));
        format!(
            r#"<li><a href="{}watch/{}"><bdi>{}</bdi></a><span class="state bad">{available} of {paid} copies</span></li>"#,
            site.root,
            Escaped(content_id),
            Escaped(if is_shown { title } else { "Untitled" })
        )
    };
    let missing = &overview.missing_copies;
    match missing.worst.iter().map(item).collect::<String>() {
        items if items.is_empty() => items,
        items => format!("<h2>{missing}</h2>\n<ul class=\"files\">{items}</ul>\n"),
    }
}

/// Links to the first page of each region.
fn region_links(nodes: &[&Node]) -> String {
    let mut links = String::new();
    let mut from = 0;
    for region in regions(nodes).take(MAX_REGIONS) {
        let down = match region.iter().filter(|node| node.state.is_down()).count() {
            0 => String::new(),
            down => format!(r#" <span class="state bad">{down} down</span>"#),
        };
        let name = region_name(region);
        links += &format!(
            r#"<a class="button" href="?from={from}">{name} · {}{down}</a>"#,
            region.len()
        );
        from += region.len();
    }
    format!("<nav class=\"choices\" aria-label=\"Regions\">{links}</nav>\n")
}

fn card(overview: &Overview, node: &Node) -> String {
    let class = match node.state {
        State::Up => "good",
        State::Unknown => "",
        _ => "bad",
    };
    // Text, not a link: any bound node chooses its own address.
    let host = node.urls.first().map(|url| url.trim_start_matches("https://").to_owned());
    let name = host.unwrap_or_else(|| node.short_id());
    let relation = match node {
        Node { is_self: true, .. } => " · this node",
        Node { is_partner: true, .. } => " · partner",
        _ => "",
    };

    let mut rows = String::new();
    let mut row = |name: &str, value: String| rows += &format!("<dt>{name}</dt><dd>{value}</dd>");
    row("Load", node.load_percent().map_or("–".into(), |load| {
        format!(r#"<meter max="100" high="87" optimum="0" value="{load}" aria-label="Load"></meter>{load} %"#)
    }));
    row("Audits", passed(node.audits));
    if node.is_partner {
        row("HTTPS checks", passed(node.https_checks));
    }

    let is_validator_only = node.roles == [Role::Validator];
    let component = if is_validator_only { Component::Validator } else { Component::Seeder };
    format!(
        r#"<li><div><h3>{}</h3><span class="state {class}">{}</span></div>
<p class="facts">{}{relation}</p>
<dl>{rows}</dl>
{}</li>
"#,
        Escaped(&name),
        node.state_text(overview.made_ms),
        node.roles_text(),
        reputation(overview, &node.account, Some(&node.peer_id), component)
    )
}

fn passed(Tally { passed, total }: Tally) -> String {
    if total == 0 { "none yet".into() } else { format!("{passed} of {total} passed") }
}

fn unlisted_validators(overview: &Overview) -> String {
    let card = |address: &&String| {
        let reputation = reputation(overview, address, None, Component::Validator);
        format!("<li><h3>{}</h3>{reputation}</li>\n", Escaped(&short(address)))
    };
    match overview.unlisted_validators().iter().map(card).collect::<String>() {
        cards if cards.is_empty() => cards,
        cards => format!(
            "<h2>Validators without a bound node</h2>\n<ul class=\"nodes\">\n{cards}</ul>\n"
        ),
    }
}

/// One score of an account with its chart. It opens to all scores, their changes and the ids.
fn reputation(
    overview: &Overview,
    address: &str,
    peer_id: Option<&str>,
    component: Component,
) -> String {
    let Some(account) = overview.accounts.get(address) else { return String::new() };
    let Account { seeder, validator, director, changes } = account;
    let score = if component == Component::Validator { *validator } else { *seeder };

    let line = |change: &Change| format!("{} ago: {change}", age(change.at_ms, overview.made_ms));
    let loss = changes.open_loss(overview.made_ms);
    let loss = loss.map(|loss| format!(r#"<p class="facts bad">{}</p>"#, line(loss)));
    let lines: String = changes.0.iter().rev().map(|it| format!("<li>{}</li>", line(it))).collect();
    let node = peer_id.map(|id| format!("<li>Node <code>{}</code></li>", Escaped(id)));
    format!(
        r#"<details><summary>Score <strong>{score}</strong>{}</summary>
<ul class="facts"><li>Seeder {seeder}, validator {validator}, director {director}</li>{lines}
<li>Account <code>{}</code></li>{}</ul></details>{}"#,
        chart(&changes.0, component, score),
        Escaped(address),
        node.unwrap_or_default(),
        loss.unwrap_or_default()
    )
}

/// The course of a score over its last changes, as SVG.
fn chart(changes: &[Change], component: Component, present: u16) -> String {
    let changes = || changes.iter().filter(|change| change.component == component);
    let first = changes().next().map_or(present, Change::score_before);
    let scores = [first].into_iter().chain(changes().map(|it| it.score)).chain([present]);

    let steps = changes().count() + 1;
    let point = |(step, score): (usize, u16)| {
        format!("{},{} ", step * CHART_WIDTH / steps, 100_u16.saturating_sub(score / 10))
    };
    let points: String = scores.enumerate().map(point).collect();
    format!(
        r#"<svg viewBox="0 0 {CHART_WIDTH} 100" preserveAspectRatio="none" aria-hidden="true"><polygon points="0,100 {points}{CHART_WIDTH},100"/><polyline points="{points}"/></svg>"#
    )
}
