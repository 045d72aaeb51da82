//! The handles by which the services and their JSON-RPC reach each other.

use std::sync::Arc;

use nsn_base::{Problems, failed_dials::FailedDials};
use nsn_chain_view::ChainView;
use nsn_p2p::{Overlay, OverlayKey, gossip::Logs};
use nsn_relay::Relay;
use sp_core::crypto::Ss58Codec as _;
use tokio::sync::watch;

use crate::{
    announcements::Announcements,
    application_keys::ApplicationKeys,
    catalogue::Catalogue,
    chain::{Client, settled, storage},
    directory::Directory,
    publish::Publisher,
    region,
    supervisor::ServiceSlot,
};

/// Handles of the services, for each other and for the RPC. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Handles {
    /// Network key of this node, which is also that of the overlay.
    pub(crate) identity: nsn_p2p::Identity,
    /// Hash of block 0.
    pub(crate) genesis: nsn_primitives::Hash,
    /// Reputation and validators by overlay key.
    pub(crate) chain: ChainView,
    /// The overlay, while it runs.
    pub(crate) overlay: ServiceSlot<Overlay>,
    /// Whether the node has an overlay, running or not (`--no-overlay`).
    pub(crate) has_overlay: bool,
    /// Whether it is a super-node, serving or not.
    pub(crate) has_origin: bool,
    /// The recent messages of gossip.
    pub(crate) logs: Logs,
    /// The keys that applications provide in the directory.
    pub(crate) application_keys: Arc<ApplicationKeys>,
    /// The shard service, while it runs.
    pub(crate) relay: ServiceSlot<Relay>,
    /// Finds the providers of a content or shard.
    pub(crate) directory: Directory,
    /// The contents registered on the chain, and their storage nodes.
    pub(crate) catalogue: Catalogue,
    /// The region of this node.
    pub(crate) region: region::LocalRegion,
    /// Finds relays by region.
    pub(crate) relays: region::Finder,
    /// Publishes files of the inbox.
    pub(crate) publisher: Publisher,
    /// Invitations and uploads; `None` if this node has never taken any.
    pub(crate) uploads: Option<Arc<nsn_upload::Uploads>>,
    /// The links of uploads at partners.
    pub(crate) partner_links: nsn_http::PartnerLinks,
    /// Where the HTTP front listens; without addresses while it is off.
    pub(crate) http: watch::Receiver<nsn_http::Status>,
    /// The settings of the HTTP front.
    pub(crate) http_config: Arc<nsn_http::Config>,
    pub(crate) settings: Arc<crate::live_settings::LiveSettings>,
    /// The traffic of the shard service in this month, and its limits.
    pub(crate) traffic: watch::Receiver<nsn_relay::traffic::Status>,
    /// The network as this node sees it.
    pub(crate) overview: watch::Receiver<Arc<nsn_overview::Overview>>,
    /// Recently announced content.
    pub(crate) announcements: Announcements,
    /// Lasting problems that the operator can fix.
    pub(crate) problems: Problems,
    /// The configured addresses of the block network that give no peer.
    pub(crate) failed_block_dials: FailedDials,
    /// The services' runtime, for RPC calls that would block the chain's threads too long.
    pub(crate) threads: tokio::runtime::Handle,
    pub(crate) client: Arc<Client>,
}

impl Handles {
    /// Whether this node serves a film, by what it knows now. Without a shard service, it knows no reason against one.
    pub(crate) fn verdict(&self, id: nsn_relay::ContentId) -> nsn_relay::Verdict {
        self.relay.current().map(|relay| relay.verdict(id.into())).unwrap_or_default()
    }

    /// The account that `key` is bound to at the settled block. Costs one database read.
    pub(crate) fn account_of(&self, key: &OverlayKey) -> Option<nsn_primitives::AccountId> {
        let at = settled(&self.client).hash;
        storage::binding(&self.client, at, key).map(|binding| binding.account)
    }

    /// Like [`Self::account_of`], in SS58 format. An unbound key costs no read.
    pub(crate) fn address_of(&self, key: &OverlayKey) -> Option<String> {
        self.chain.scores(key)?;
        self.account_of(key).map(|account| account.to_ss58check())
    }
}
