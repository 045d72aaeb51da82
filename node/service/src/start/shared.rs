//! The state that several video services share. It exists only during the start: each service takes the parts that it uses.

use std::{net::IpAddr, path::PathBuf, sync::Arc};

use nsn_overlay::extension::{PanicInjection, Parts, ServiceSlot};
use nsn_overview::Overview;
use nsn_primitives::{AccountId, inbox::Inbox};
use nsn_relay::{Misbehaviour, Relay, gateway::Gateway, traffic};
use nsn_upload::Uploads;
use sc_service::Configuration;
use tokio::sync::watch;

use super::Metrics;
use crate::{
    audit::ChainHandles,
    catalogue::{self, Catalogue, Follower},
    config::live::LiveSettings,
    directory::{Directory, announcements::Announcements},
    network::Contacts,
    publish::{Publisher, announcer::Announcer},
    region::{Finder, LocalRegion},
    serving::public_rpc::PublicRpc,
};

/// What the host and the operator give to the video services.
pub(crate) struct Setup {
    pub(crate) chain: ChainHandles,
    pub(crate) settings: Arc<LiveSettings>,
    /// The validators that do not vote; `None` while the host cannot see the votes.
    pub(crate) silent_validators: watch::Receiver<Option<Vec<AccountId>>>,
    /// Whether the node's data is deleted when it stops.
    pub(crate) is_temporary: bool,
    pub(crate) relay_fault: Option<PanicInjection>,
    pub(crate) misbehaviour: Option<Misbehaviour>,
}

pub(super) struct Shared {
    pub(super) base: Parts,
    pub(super) setup: Setup,
    pub(super) base_path: PathBuf,
    pub(super) is_validator: bool,
    /// The shard service, while it runs.
    pub(super) relay: ServiceSlot<Relay>,
    pub(super) announcements: Announcements,
    pub(super) announcer: Announcer,
    pub(super) directory: Directory,
    pub(super) catalogue: Catalogue,
    pub(super) follower: Arc<Follower>,
    pub(super) region: LocalRegion,
    pub(super) relays: Finder,
    pub(super) publisher: Publisher,
    /// `None` if this node has never taken any.
    pub(super) uploads: Option<Arc<Uploads>>,
    pub(super) partners: nsn_http::Partners,
    pub(super) partner_links: nsn_http::PartnerLinks,
    pub(super) public_rpc: Arc<PublicRpc>,
    /// Where the HTTP front listens; without addresses while it is off.
    pub(super) http: watch::Sender<nsn_http::Status>,
    pub(super) reloaded_http: watch::Sender<nsn_http::Config>,
    pub(super) gateway: watch::Sender<Option<Gateway>>,
    pub(super) public_ip: watch::Sender<Option<IpAddr>>,
    pub(super) traffic: watch::Sender<traffic::Status>,
    pub(super) overview: watch::Sender<Arc<Overview>>,
}

impl Shared {
    pub(super) fn new(
        config: &Configuration,
        base: Parts,
        setup: Setup,
        metrics: &Metrics,
    ) -> Self {
        let base_path = config.base_path.path().to_owned();
        let settings = &setup.settings.started;
        let policy = settings.overlay.address_policy;
        let relay = ServiceSlot::empty();
        let announcements = Announcements::default();

        let directory = Directory::new(
            settings.directory,
            base.overlay.clone(),
            base.view.clone(),
            policy,
            (settings.overlay.dht.max_kept, settings.overlay.dht.max_cached),
            announcements.clone(),
        );
        let (catalogue, follower) = catalogue::build(
            Arc::clone(&setup.chain.client),
            base_path.join("catalogue.redb"),
            base.identity.key(),
            directory.clone(),
            metrics.catalogue.clone(),
            base.problems.clone(),
        );
        let announcer = Announcer::new(
            base.overlay.clone(),
            metrics.announcer.clone(),
            base.identity.peer_id(),
            announcements.clone(),
        );
        let publisher = Publisher::new(
            Inbox::at(base_path.join("inbox")),
            base_path.join("pictures"),
            relay.clone(),
            announcer.clone(),
            base.threads.clone(),
            setup.is_temporary,
        );
        // With uploads turned off, earlier invitations can still be revoked, and their uploads expire.
        let dir = base_path.join("uploads");
        let uploads = (settings.http.upload.is_enabled() || dir.exists()).then(|| {
            let deps = nsn_upload::Deps {
                dir,
                reserve: settings.shards.store.reserve,
                node: Box::new(publisher.clone()),
                catalogue: Box::new(catalogue.clone()),
            };
            Uploads::new(settings.http.upload.clone(), deps)
        });

        Self {
            base_path,
            is_validator: config.role.is_authority(),
            relay,
            announcements,
            announcer,
            directory,
            catalogue,
            follower: Arc::new(follower),
            region: LocalRegion::new(settings.region.clone()),
            relays: Finder::new(base.overlay.clone(), base.view.clone(), policy),
            publisher,
            uploads,
            partners: nsn_http::Partners::default(),
            partner_links: nsn_http::PartnerLinks::default(),
            public_rpc: Arc::new(PublicRpc::new()),
            http: watch::Sender::default(),
            reloaded_http: watch::Sender::new(settings.http.clone()),
            gateway: watch::Sender::default(),
            public_ip: watch::Sender::default(),
            traffic: watch::Sender::default(),
            overview: watch::Sender::new(Arc::new(Overview::unknown())),
            base,
            setup,
        }
    }

    pub(super) fn contacts(&self) -> Contacts {
        Contacts {
            local: self.base.identity.peer_id(),
            relay: self.relay.clone(),
            overlay: self.base.overlay.clone(),
            directory: self.directory.clone(),
        }
    }
}
