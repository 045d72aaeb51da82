//! Partners: the relays to which this node may send viewers that do not verify what they get.
//!
//! Such a viewer shows whatever it is sent, under the name of this node. A score is no protection, since
//! identities are cheap and audits do not use HTTPS. So the operator names the accounts, and reputation
//! can only exclude a relay.

mod choice;
pub(crate) mod client;
pub(crate) mod links;
pub(crate) mod probe;
pub(crate) mod removals;
pub(crate) mod shared_url;

pub(crate) use choice::{Partner, Urgency};
pub use links::{PartnerLinkError, PartnerLinks};

use crate::{
    partners::{client::PartnerClient, probe::HEALTH},
    public_url::PublicUrl,
    response::NSN_LOAD,
};
use futures::future::join_all;
use http::StatusCode;
use nsn_base::{
    clock::{tick, unix_ms},
    sync::lock,
};
use nsn_overview::{Node, Overview, State, Tally, alternate_regions};
use nsn_relay::gateway::{BUSY_LOAD, Gateway};
use prometheus_endpoint::{Gauge, U64};
use std::{
    collections::BTreeMap,
    hash::Hash,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::sync::watch;

/// Maximum number of partners that are checked.
pub const MAX_PARTNERS: usize = 32;

/// Maximum number of partners in a page, and of bytes of their addresses. Its policy names each four
/// times, and nginx refuses more than 4 KiB of headers.
const MAX_IN_PAGE: usize = 8;
const MAX_BYTES_IN_PAGE: usize = 640;

/// Maximum number of addresses of a partner that are tried.
const MAX_URLS: usize = 3;

/// Lowest seeder score of a partner.
const MIN_SCORE: u16 = 400;

/// Age of a service record from which its addresses may belong to a stranger, in milliseconds.
const MAX_RECORD_AGE_MS: u64 = 600_000;

/// Time by which the overview may date an answer too late, in milliseconds.
const ANSWER_LAG_MS: u64 = 5_000;

/// Interval of the checks, and that while this node is busy and so fills its partners.
const INTERVAL: Duration = Duration::from_secs(10);
const BUSY_INTERVAL: Duration = Duration::from_secs(2);

/// The results of the checks, by PeerId. Clones share them.
#[derive(Clone, Default)]
pub struct Partners(Arc<Mutex<BTreeMap<String, Checks>>>);

#[derive(Default)]
struct Checks {
    tally: Tally,
    /// `None` if the last check has failed.
    serving: Option<Partner>,
    /// Set while the fault may lie with this node: no other node has answered since the partner fell silent.
    silence: Option<Silence>,
}

/// A partner that served until it stopped answering.
struct Silence {
    partner: Partner,
    since_ms: u64,
}

/// The result of a check.
enum Outcome {
    Serving(Partner),
    Refusing,
    Silent,
}

impl Checks {
    fn record(&mut self, outcome: Outcome, now_ms: u64) {
        self.tally.add(matches!(outcome, Outcome::Serving(_)));
        let began = self.serving.take().map(|partner| Silence { partner, since_ms: now_ms });
        let silence = self.silence.take().or(began);

        match outcome {
            Outcome::Serving(partner) => self.serving = Some(partner),
            Outcome::Refusing => {}
            Outcome::Silent => self.silence = silence,
        }
    }
}

impl Partners {
    /// The checks of the relay with this PeerId.
    pub fn checks(&self, peer_id: &str) -> Tally {
        lock(&self.0).get(peer_id).map(|checks| checks.tally).unwrap_or_default()
    }

    /// Takes out all but the `candidates`. The counts of their checks stay while they are partners.
    fn exclude_others(&self, candidates: &[&Node], overview: &Overview) {
        let others = overview.nodes.iter().filter(|node| !node.is_self);
        let last_answer_ms = others.filter_map(|node| node.seen_ms).max().unwrap_or_default();

        lock(&self.0).retain(|id, checks| {
            let is_excluded = candidates.iter().all(|node| node.peer_id != *id);
            checks.serving.take_if(|_| is_excluded);
            checks
                .silence
                .take_if(|it| is_excluded || last_answer_ms > it.since_ms + ANSWER_LAG_MS);
            overview.nodes.iter().any(|node| node.is_partner && node.peer_id == *id)
        });
    }

    /// The address of the partner for a request. The same `key` gets the same one while loads stay.
    pub(crate) fn choose(&self, key: impl Hash, urgency: Urgency) -> Option<PublicUrl> {
        let all = lock(&self.0);
        let may_be_cut_off = urgency == Urgency::NoSource && serving(&all).next().is_none();
        let silent = all.values().filter_map(|checks| Some(&checks.silence.as_ref()?.partner));
        let partners = serving(&all).chain(silent.filter(|_| may_be_cut_off));
        choice::choose(partners, key, urgency).map(|partner| partner.url.clone())
    }

    /// The address of the partner with this PeerId, if a page may use it.
    pub(crate) fn url_for_page(&self, peer_id: &str) -> Option<PublicUrl> {
        let url = lock(&self.0).get(peer_id)?.serving.as_ref()?.url.clone();
        self.for_page().contains(&url).then_some(url)
    }

    /// The addresses that a page may use: of as many regions as possible, and in each the least loaded.
    pub(crate) fn for_page(&self) -> Vec<PublicUrl> {
        let all = lock(&self.0);
        let mut partners: Vec<_> = serving(&all).collect();
        partners.sort_by_key(|partner| partner.load);

        let mut bytes = 0;
        let fits = |url: &PublicUrl| {
            bytes += url.authority().len();
            bytes <= MAX_BYTES_IN_PAGE
        };
        let partners = alternate_regions(partners, |partner| partner.region.as_deref());
        partners.into_iter().take(MAX_IN_PAGE).map(|it| it.url.clone()).take_while(fits).collect()
    }
}

fn serving(all: &BTreeMap<String, Checks>) -> impl Iterator<Item = &Partner> {
    all.values().filter_map(|checks| checks.serving.as_ref())
}

/// Checks the HTTPS fronts of the partners.
pub(crate) struct Checker {
    pub(crate) partners: Partners,
    pub(crate) overview: watch::Receiver<Arc<Overview>>,
    pub(crate) gateway: watch::Receiver<Option<Gateway>>,
    pub(crate) client: Arc<PartnerClient>,
    /// Number of partners that serve.
    pub(crate) gauge: Gauge<U64>,
}

impl Checker {
    /// Never returns.
    pub(crate) async fn run(self) {
        let mut due = Instant::now();
        loop {
            let overview = Arc::clone(&self.overview.borrow());
            let nodes = candidates(&overview);
            self.partners.exclude_others(&nodes, &overview);

            let has_new = nodes.iter().any(|node| self.partners.checks(&node.peer_id).total == 0);
            let is_busy = self.gateway.borrow().as_ref().is_some_and(|it| it.load() >= BUSY_LOAD);
            if has_new || is_busy || Instant::now() >= due {
                due = Instant::now() + INTERVAL;
                let own = overview.nodes.iter().find(|node| node.is_self);
                join_all(nodes.into_iter().map(|node| self.check(node, own))).await;
            }

            self.gauge.set(serving(&lock(&self.partners.0)).count() as u64);
            tick(BUSY_INTERVAL).await;
        }
    }

    async fn check(&self, node: &Node, own: Option<&Node>) {
        let urls = node.urls.iter().take(MAX_URLS).filter_map(|url| url.clone().try_into().ok());
        let checks = urls.map(|url| async move {
            let health = self.client.get_at(&url, HEALTH).await.ok()?;
            // Nodes of earlier versions do not send their load.
            let load = health.headers().get(NSN_LOAD).and_then(|it| it.to_str().ok()?.parse().ok());
            Some((health.status() == StatusCode::OK).then(|| Partner {
                url,
                region: node.region.clone(),
                is_near: own.is_some_and(|own| own.region == node.region),
                load: load.or(node.load).unwrap_or_default(),
            }))
        });
        let answers: Vec<_> = join_all(checks).await.into_iter().flatten().collect();
        let failure = if answers.is_empty() { Outcome::Silent } else { Outcome::Refusing };
        let outcome = answers.into_iter().flatten().next().map_or(failure, Outcome::Serving);

        lock(&self.partners.0).entry(node.peer_id.clone()).or_default().record(outcome, unix_ms());
    }
}

/// Whether a node is a partner in good standing, whose addresses are still its own.
fn is_trusted(overview: &Overview, node: &Node) -> bool {
    let is_recent = |seen_ms| overview.made_ms.saturating_sub(seen_ms) < MAX_RECORD_AGE_MS;
    node.is_partner
        && node.state != State::Graylisted
        && node.seen_ms.is_some_and(is_recent)
        && overview.seeder_score(node) >= MIN_SCORE
}

/// The partners that get viewers if they pass their check.
fn candidates(overview: &Overview) -> Vec<&Node> {
    let is_eligible = |node: &&Node| {
        is_trusted(overview, node) && !node.urls.is_empty() && node.state != State::NotServing
    };
    let eligible = overview.nodes.iter().filter(is_eligible).collect();

    let mut nodes = alternate_regions(eligible, |node| node.region.as_deref());
    nodes.truncate(MAX_PARTNERS);
    nodes
}

#[cfg(test)]
mod tests {
    use super::*;
    use nsn_overview::Account;

    #[test]
    fn silent_partner_gets_viewers_only_while_no_node_answers() {
        let is_chosen = |last_check, seen_ms, urgency| {
            let url = "https://films.example".to_owned().try_into().unwrap();
            let mut checks = Checks::default();
            checks
                .record(Outcome::Serving(Partner { url, region: None, is_near: true, load: 0 }), 0);
            checks.record(Outcome::Silent, 10_000);
            checks.record(last_check, 20_000);
            let partners = Partners::default();
            lock(&partners.0).insert(String::new(), checks);

            let node = Node { is_partner: true, seen_ms: Some(seen_ms), ..Node::default() };
            let overview = Overview { nodes: vec![node.clone()], ..Overview::default() };
            partners.exclude_others(&[&node], &overview);
            partners.choose(0, urgency).is_some()
        };

        assert!(is_chosen(Outcome::Silent, 9_000, Urgency::NoSource));
        assert!(!is_chosen(Outcome::Silent, 19_000, Urgency::NoSource));
        assert!(!is_chosen(Outcome::Silent, 9_000, Urgency::Full));
        assert!(!is_chosen(Outcome::Refusing, 9_000, Urgency::NoSource));
    }

    #[test]
    fn reputation_only_excludes() {
        let count = |is_partner, seeder, made_ms| {
            let urls = vec!["https://films.example".into()];
            let overview = Overview {
                nodes: vec![Node { is_partner, urls, seen_ms: Some(0), ..Node::default() }],
                accounts: [(String::new(), Account { seeder, ..Account::default() })].into(),
                made_ms,
                ..Overview::default()
            };
            candidates(&overview).len()
        };

        assert_eq!(count(true, 400, 0), 1);
        assert_eq!(count(true, 399, 0), 0);
        assert_eq!(count(false, 1000, 0), 0);
        assert_eq!(count(true, 1000, MAX_RECORD_AGE_MS), 0);
    }
}
