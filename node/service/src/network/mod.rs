//! Keeps the overview of the network ([`nsn_overview`]).
//!
//! ```text
//! chain ──── roster   bound nodes, partners ──┐
//!      └──── history  audits, scores ─────────┼──> assemble ──> Overview ──> page, JSON-RPC, partners
//! index ──── films    copies, ending rent ────┤                     └──────> report: problems, metrics
//! overlay ── survey   service records ────────┘
//! ```
//!
//! One task owns all of this, and works at its own pace. Readers get its last result, so they cause no
//! request to another node and no read of the chain. Beside it, the [`census`] counts the copies.

mod assemble;
mod census;
mod contact;
mod copies;
mod films;
mod handover;
mod history;
mod https_port;
mod report;
mod roster;
mod survey;

use std::{
    collections::BTreeSet,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use libp2p::PeerId;
use nsn_base::{
    AddressPolicy, Problems,
    clock::{tick, unix_ms},
    json_file,
};
use nsn_chain_view::ChainView;
use nsn_overview::Overview;
use nsn_p2p::{
    Overlay, OverlayKey,
    peers::{ServiceError, ServiceRecord},
};
use nsn_primitives::{AccountId, Block, Hash};
use sc_network_sync::SyncingService;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::watch,
    task::{JoinSet, spawn_blocking},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use self::{
    census::Census,
    history::History,
    roster::Roster,
    survey::{OpenPorts, Survey},
};
pub(crate) use self::{
    contact::Contacts,
    handover::{Handovers, handover},
    report::Metrics,
};
use crate::{catalogue::Catalogue, chain::Client, config::Settings};
use nsn_overlay::extension::BoxError;

/// Interval at which the overview is made.
const TICK: Duration = Duration::from_secs(2);

/// Interval at which the file is written. The chain keeps its events for longer, so a crash loses none.
const SAVE_INTERVAL: Duration = Duration::from_mins(10);

/// Interval after a new node has appeared, for each node in the file: 6 kB a second.
const SAVE_PAUSE_PER_NODE: Duration = Duration::from_millis(500);

/// Timeout for a service record, including the time to find and dial its node.
const RECORD_TIMEOUT: Duration = Duration::from_secs(10);

/// Settings and dependencies.
pub(crate) struct Service {
    pub(crate) own_key: OverlayKey,
    pub(crate) genesis: Hash,
    pub(crate) client: Arc<Client>,
    pub(crate) sync: Arc<SyncingService<Block>>,
    /// The validators that do not vote; `None` while the host cannot see the votes.
    pub(crate) silent_validators: watch::Receiver<Option<Vec<AccountId>>>,
    pub(crate) view: ChainView,
    pub(crate) catalogue: Catalogue,
    pub(crate) contacts: Contacts,
    pub(crate) settings: watch::Receiver<Settings>,
    pub(crate) problems: Problems,
    pub(crate) chain_name: String,
    pub(crate) is_validator: bool,
    /// The setting `survey_every`.
    pub(crate) survey_every: Duration,
    pub(crate) policy: AddressPolicy,
    pub(crate) partners: nsn_http::Partners,
    pub(crate) file: PathBuf,
    pub(crate) metrics: Metrics,
    pub(crate) overview: watch::Sender<Arc<Overview>>,
}

/// What the task knows. Its file has about 3 kB for each node.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Knowledge {
    genesis: Hash,
    history: History,
    survey: Survey,
    #[serde(skip)]
    roster: Roster,
}

/// The result of a request for a service record.
struct Answer {
    peer: PeerId,
    record: Result<ServiceRecord, ServiceError>,
    ports: OpenPorts,
}

/// Asks a node for its service record, and checks its ports if `needs_check`. Its HTTPS address is checked only with
/// an `https_policy`.
async fn ask(
    overlay: Overlay,
    peer: PeerId,
    needs_check: bool,
    https_policy: Option<AddressPolicy>,
) -> Answer {
    let record = timeout(RECORD_TIMEOUT, overlay.peers.fresh_service_record(peer)).await;
    let record = record.unwrap_or(Err(ServiceError::Timeout));
    let has_answered = matches!(record, Ok(_) | Err(ServiceError::NotOffered));
    if !needs_check || !has_answered {
        return Answer { peer, record, ports: OpenPorts::default() };
    }

    let is_https_open = async {
        let addr = record.as_ref().ok()?.https_addrs.first()?;
        https_port::is_open(addr, https_policy?).await
    };
    let (overlay, https) = tokio::join!(overlay.peers.accepts_inbound(peer), is_https_open);
    Answer { peer, record, ports: OpenPorts { overlay, https } }
}

impl Service {
    /// Runs until `stop`.
    pub(crate) async fn run(self: Arc<Self>, stop: CancellationToken) -> Result<(), BoxError> {
        let census = Arc::new(Census::new(
            self.catalogue.clone(),
            self.contacts.clone(),
            self.client.block_time,
        ));
        tokio::select! {
            end = self.keep_overview(&census, stop) => end,
            () = census.run() => Ok(()),
        }
    }

    async fn keep_overview(
        self: Arc<Self>,
        census: &Arc<Census>,
        stop: CancellationToken,
    ) -> Result<(), BoxError> {
        let mut known: Knowledge = json_file::load(self.file.clone()).await;
        if known.genesis != self.genesis {
            known = Knowledge { genesis: self.genesis, ..Knowledge::default() };
        }

        let mut requests = JoinSet::new();
        let mut saved_at = Instant::now();
        loop {
            let is_last = stop.is_cancelled();
            let interval = match known.survey.has_new_urls {
                true => SAVE_INTERVAL
                    .min(SAVE_PAUSE_PER_NODE.mul_f64(known.roster.members.len() as f64)),
                false => SAVE_INTERVAL,
            };
            let is_saving = is_last || saved_at.elapsed() >= interval;
            if is_saving {
                known.survey.has_new_urls = false;
                saved_at = Instant::now();
            }
            let service = Arc::clone(&self);
            let census = Arc::clone(census);
            known = spawn_blocking(move || {
                if !is_last {
                    service.update(&mut known, &census);
                }
                if is_saving {
                    service.save(&known);
                }
                known
            })
            .await?;
            if is_last {
                return Ok(());
            }

            stop.run_until_cancelled(self.survey(&mut known, &mut requests)).await;
        }
    }

    /// Asks the nodes that are due, and collects answers for one tick.
    async fn survey(&self, known: &mut Knowledge, requests: &mut JoinSet<Answer>) {
        let Knowledge { survey, roster, .. } = known;
        if let Some(overlay) = self.contacts.overlay.current() {
            for peer in survey.take_due(&roster.members, self.survey_every, Instant::now()) {
                let needs_check = survey.take_inbound_check(peer, Instant::now());
                // Many NATs lead no connection back to its own machine, and local chains have made-up names.
                let is_testable = peer != self.contacts.local && self.policy != AddressPolicy::Any;
                let https_policy = is_testable.then_some(self.policy);
                requests.spawn(ask(overlay.clone(), peer, needs_check, https_policy));
            }
        }

        let (peers, ()) = tokio::join!(timeout(TICK, self.sync.peers_info()), tick(TICK));
        for (peer, info) in peers.ok().and_then(Result::ok).unwrap_or_default() {
            survey.set_authority(&peer.to_base58(), info.roles.is_authority());
        }
        survey.set_authority(&self.contacts.local.to_base58(), self.is_validator);
        while let Some(Ok(Answer { peer, record, ports })) = requests.try_join_next() {
            survey.on_answer(peer, record, unix_ms());
            survey.on_inbound_check(peer, ports);
        }
    }

    /// Reads the chain, and publishes a new overview. Blocks the thread.
    fn update(&self, known: &mut Knowledge, census: &Census) {
        let block = crate::chain::settled(&self.client);
        let Knowledge { roster, history, survey, .. } = known;
        // The settings were checked when they were read.
        let partners = self.settings.borrow().partner_accounts().unwrap_or_default();
        if roster.refresh(&self.client, &self.view, self.own_key, block.hash, partners.as_deref()) {
            let ids: BTreeSet<&str> = roster.members.iter().map(|it| &*it.peer_id).collect();
            survey.retain(&ids);
            history.retain(&ids, roster);
        }
        history.advance(&self.client, block, roster, unix_ms());

        self.update_situation(known, census);

        let overview = self.assemble(known, block, self.missing_copies(census));
        report::report(&overview, &self.problems, &self.metrics);
        self.overview.send_replace(Arc::new(overview));
    }

    /// Blocks the thread.
    fn save(&self, known: &Knowledge) {
        if known.roster.members.is_empty() {
            return;
        }
        let bytes = serde_json::to_vec(known).map_err(Into::into);
        if let Err(error) = bytes.and_then(|bytes| json_file::replace(&self.file, &bytes)) {
            let path = self.file.display();
            tracing::warn!(target: "nsn::services", %path, %error, "cannot save the history of the network");
        }
    }
}
