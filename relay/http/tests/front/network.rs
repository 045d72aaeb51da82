//! The page of the network.

use crate::node::Node;
use nsn_overview::{Account, Cause, Change, Component, Copies, Overview, Role, State, Tally};
use std::{
    collections::BTreeSet,
    io::ErrorKind,
    net::TcpListener,
    sync::Arc,
    time::{Duration, Instant},
};

/// A network whose nodes all have the address `url`, and whose accounts have full histories.
fn simulated(nodes: u16, url: &str) -> Overview {
    let mut overview = Overview { chain: "<b>club</b>".into(), ..Overview::default() };
    for number in 0..nodes {
        let mut account = Account { seeder: 500, validator: 500, ..Account::default() };
        for change in [90, -50].repeat(8) {
            account.seeder = account.seeder.saturating_add_signed(change);
            let score = account.seeder;
            let component = Component::Seeder;
            account.changes.add(Change {
                at_ms: 0,
                component,
                change,
                score,
                cause: Cause::Audit,
                times: 1,
            });
        }

        overview.accounts.insert(format!("5F{number:046}"), account);
        overview.nodes.push(nsn_overview::Node {
            peer_id: format!("12D3KooW{number:044}"),
            account: format!("5F{number:046}"),
            roles: vec![Role::Storage, Role::Relay],
            region: Some(format!("region-{}", number % 7)),
            state: if number % 100 == 0 { State::Unreachable } else { State::Up },
            load: u8::try_from(number % 256).ok(),
            urls: vec![url.to_owned()],
            audits: Tally { passed: 280, total: 288 },
            ..Default::default()
        });
    }
    overview
}

#[tokio::test]
async fn thousand_nodes_are_shown_without_asking_them() {
    let others = TcpListener::bind("127.0.0.1:0").unwrap();
    others.set_nonblocking(true).unwrap();
    let node = Node::start().await;
    let url = format!("https://{}", others.local_addr().unwrap());
    node.overview.send_replace(Arc::new(simulated(1000, &url)));

    let mut shown = BTreeSet::new();
    let mut slowest = Duration::ZERO;
    let mut query = Some(String::new());
    while let Some(present) = query {
        let began = Instant::now();
        let page = node.text(&format!("/network{present}")).await;
        slowest = slowest.max(began.elapsed());

        assert!(page.contains("10 down") && page.contains("seeder -50 to 820: failed 1 audit"));
        shown.extend(page.split("12D3KooW").skip(1).map(|rest| rest[..44].to_owned()));
        let next = page.split_once(r#"rel="next" href=""#);
        query = next.map(|(_, rest)| rest.split('"').next().unwrap().to_owned());
    }

    eprintln!("the slowest page took {slowest:?}");
    assert!(slowest < Duration::from_secs(1));
    assert_eq!(shown.len(), 1000);
    assert_eq!(others.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
}

#[tokio::test]
async fn relay_without_other_nodes_asks_for_no_viewers() {
    let node = Node::start().await;
    let mut overview = simulated(2, "https://films.example");
    overview.nodes[0].state = State::Unreachable;
    overview.nodes[1].is_self = true;
    node.overview.send_replace(Arc::new(overview));

    let health = node.get("/health", &[]).await;
    assert_eq!(health.status(), 200);
    assert_eq!(health.headers()["nsn-load"], "255");
}

#[tokio::test]
async fn texts_of_others_stay_text() {
    let node = Node::start().await;
    let mut overview = simulated(1, "https://<b>");
    let film = Copies {
        content_id: "0".repeat(64),
        title: "<b>Film".into(),
        available: 1,
        paid: 2,
        ..Copies::default()
    };
    overview.missing_copies.count = 1;
    overview.missing_copies.worst.push(film);
    node.overview.send_replace(Arc::new(overview));

    let page = node.text("/network").await;
    assert!(page.contains("&lt;b&gt;Film") && page.contains("1 of 2 copies"), "{page}");
    assert!(!page.contains("<b>"), "{page}");
}
