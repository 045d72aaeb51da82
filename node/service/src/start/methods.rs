//! Builds each group of JSON-RPC methods from the shared state.

use std::sync::Arc;

use sc_service::ChainSpec;

use super::shared::Shared;
use crate::{
    network::Handovers,
    rpc::{
        Groups, content,
        live::{self, LiveRpc},
        network::Network,
        relay,
        sites::SiteFinder,
        storage::Storage,
        upload::{UploadCalls, UploadRpc},
    },
};

impl Shared {
    pub(super) fn methods(&self, chain: &dyn ChainSpec) -> Groups {
        let settings = &self.setup.settings.started;
        let sites = SiteFinder {
            local: self.base.identity.peer_id(),
            overlay: self.base.overlay.clone(),
            relay: self.relay.clone(),
            catalogue: self.catalogue.clone(),
            http: self.http.subscribe(),
            http_config: Arc::new(settings.http.clone()),
            overview: self.overview.subscribe(),
            threads: self.base.threads.clone(),
        };
        let calls = UploadCalls {
            uploads: self.uploads.clone(),
            relay: self.relay.clone(),
            threads: self.base.threads.clone(),
        };
        let handovers = Handovers {
            contacts: self.contacts(),
            client: Arc::clone(&self.setup.chain.client),
            catalogue: self.catalogue.clone(),
            overview: self.overview.subscribe(),
            has_origin: settings.super_node,
        };

        Groups {
            relay: relay::RelayRpc::new(relay::Deps {
                relay: self.relay.clone(),
                overlay: self.base.overlay.clone(),
                accounts: self.base.accounts.clone(),
                region: self.region.clone(),
                relays: self.relays.clone(),
                settings: Arc::clone(&self.setup.settings),
                http: self.http.subscribe(),
                traffic: self.traffic.subscribe(),
                catalogue: self.catalogue.clone(),
            }),
            content: content::Content::new(content::Deps {
                relay: self.relay.clone(),
                overlay: self.base.overlay.clone(),
                accounts: self.base.accounts.clone(),
                announcements: self.announcements.clone(),
                catalogue: self.catalogue.clone(),
                directory: self.directory.clone(),
                publisher: self.publisher.clone(),
                uploads: calls.clone(),
                partner_links: self.partner_links.clone(),
                threads: self.base.threads.clone(),
            }),
            live: LiveRpc(live::Deps {
                relay: self.relay.clone(),
                catalogue: self.catalogue.clone(),
            }),
            storage: Storage { relay: self.relay.clone(), catalogue: self.catalogue.clone() },
            network: Network::new(sites.clone(), handovers, chain),
            upload: UploadRpc { calls, sites },
        }
    }
}
