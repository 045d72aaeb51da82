//! Builds each video service from the shared state.

use std::{sync::Arc, time::Duration};

use futures::{FutureExt as _, future::try_join};
use nsn_overlay::extension::{Builder, Stage, supervise_task};
use nsn_p2p::peers::Roles;
use sc_service::Configuration;
use tokio_util::sync::CancellationToken;

use super::{shared::Shared, wiring::Wiring};
use crate::{
    audit,
    config::Settings,
    directory::listener::Listener,
    network,
    region::{announcer::RegionAnnouncer, membership::Membership},
    serving::{http, relay, service_record::RecordKeeper, substreams::Substreams},
};

/// Upper limit for draining the viewers of a validator. The overlay closes after them.
const VALIDATOR_VIEWERS_LIMIT: Duration = Duration::from_secs(1);

/// The end of `drain_limit` that viewers do not get: the services save their state and leave the overlay in it.
const CLOSING_TIME: Duration = Duration::from_secs(3);

impl Shared {
    fn settings(&self) -> &Settings {
        &self.setup.settings.started
    }

    pub(super) fn add_catalogue(&self, builder: &mut Builder) {
        let index = self.catalogue.index.clone();
        let follower = Arc::clone(&self.follower);
        builder.read_first(move || {
            index.open_saved();
            follower.refresh();
        });

        let index = self.catalogue.index.clone();
        let follower = Arc::clone(&self.follower);
        let sync = Arc::clone(&self.setup.chain.sync);
        let problems = self.base.problems.clone();
        let run = move |token: CancellationToken| {
            let nodes = Arc::clone(&follower).run(Arc::clone(&sync), token.clone()).map(Ok);
            try_join(nodes, index.clone().run(problems.clone(), token)).map(|ended| ended.map(drop))
        };
        builder.add(Stage::Chain, |policy, stop| supervise_task("catalogue", policy, stop, run));
    }

    pub(super) fn add_uploads(&self, builder: &mut Builder) {
        let Some(uploads) = self.uploads.clone() else { return };
        let run = move |token: CancellationToken| {
            let uploads = Arc::clone(&uploads);
            async move { Ok(token.run_until_cancelled(uploads.run()).await.unwrap_or(Ok(()))?) }
        };
        builder
            .add(Stage::Applications, |policy, stop| supervise_task("uploads", policy, stop, run));
    }

    /// The settings of the shard service, with its files and with times that fit the other services.
    fn shard_config(&self) -> nsn_relay::Config {
        let Settings { shards, directory, overlay, .. } = self.settings();
        let mut config = shards.clone();

        // The timeout has to cover all steps of a directory lookup; otherwise sources found early are lost.
        let others_timeout = directory.others_within.max(directory.record_timeout);
        let lookup_time = overlay.dht.query_timeout + directory.record_timeout + others_timeout;
        config.upstream.directory_timeout = config.upstream.directory_timeout.max(lookup_time);

        config.removals_file = Some(self.base_path.join("removals.json"));
        // If the file was lost, an empty one would allow what its copy denies.
        let list = self.base_path.join("denied.txt");
        config.own_deny_list = match list.with_extension("last").exists() {
            true => Some(list),
            false => relay::own_deny_list(&self.base_path),
        };

        let drain_limit = self.base.drain_limit;
        let viewers_limit = match self.is_validator {
            true => VALIDATOR_VIEWERS_LIMIT,
            false => drain_limit - CLOSING_TIME.min(drain_limit / 2),
        };
        config.server.drain_timeout = config.server.drain_timeout.min(viewers_limit);
        config
    }

    pub(super) fn relay_service(&self, metrics: nsn_relay::Metrics) -> relay::Service {
        let settings = self.settings();
        relay::Service {
            config: self.shard_config(),
            identity: self.base.identity.keypair().clone(),
            origin_dir: settings.super_node.then(|| self.base_path.join(relay::ORIGIN_DIR)),
            cache_dir: settings.relay.then(|| self.base_path.join(relay::CACHE_DIR)),
            region: settings.region.clone(),
            directory: self.directory.clone(),
            catalogue: self.catalogue.clone(),
            uploads: self.uploads.clone(),
            substreams: (!settings.no_overlay).then(|| Substreams::new(self.base.overlay.clone())),
            metrics,
            problems: self.base.problems.clone(),
            slot: self.relay.clone(),
            misbehaviour: self.setup.misbehaviour,
            live_settings: Arc::clone(&self.setup.settings),
            traffic_file: self.base_path.join("traffic.json"),
            traffic: self.traffic.clone(),
        }
    }

    pub(super) fn http_service(&self, metrics: nsn_http::Metrics) -> http::Service {
        http::Service {
            config: self.reloaded_http.subscribe(),
            data_dir: self.base_path.join("http"),
            gateway: self.gateway.subscribe(),
            traffic: self.traffic.subscribe(),
            catalogue: Arc::new(http::NodeCatalogue {
                relay: self.relay.clone(),
                is_relay: self.settings().relay,
                publisher: self.publisher.clone(),
                relays: self.relays.clone(),
                region: self.region.clone(),
                chain: self.catalogue.clone(),
                stored: Default::default(),
                uploads: self.uploads.clone(),
            }),
            metrics,
            problems: self.base.problems.clone(),
            public_ip: self.public_ip.subscribe(),
            status: self.http.clone(),
            network: nsn_http::Network {
                overview: self.overview.subscribe(),
                partners: self.partners.clone(),
                links: self.partner_links.clone(),
                ca_file: None,
                policy: self.settings().overlay.address_policy,
            },
            rpc: Arc::clone(&self.public_rpc),
            uploads: self.uploads.clone(),
        }
    }

    pub(super) fn network_service(
        &self,
        config: &Configuration,
        metrics: network::Metrics,
    ) -> network::Service {
        network::Service {
            own_key: self.base.identity.key(),
            genesis: self.base.genesis,
            client: Arc::clone(&self.setup.chain.client),
            sync: Arc::clone(&self.setup.chain.sync),
            silent_validators: self.setup.silent_validators.clone(),
            view: self.base.view.clone(),
            catalogue: self.catalogue.clone(),
            contacts: self.contacts(),
            settings: self.setup.settings.written.clone(),
            problems: self.base.problems.clone(),
            chain_name: config.chain_spec.name().to_owned(),
            is_validator: self.is_validator,
            survey_every: self.settings().survey_every,
            policy: self.settings().overlay.address_policy,
            partners: self.partners.clone(),
            file: self.base_path.join("network.json"),
            metrics,
            overview: self.overview.clone(),
        }
    }

    pub(super) fn audit_service(&self, metrics: audit::Metrics) -> audit::Service {
        audit::Service {
            config: self.settings().audit.clone(),
            chain: self.setup.chain.clone(),
            own_key: self.base.identity.key(),
            genesis: self.base.genesis,
            view: self.base.view.clone(),
            logs: self.base.logs.clone(),
            overlay: self.base.overlay.clone(),
            relay: self.relay.clone(),
            catalogue: self.catalogue.clone(),
            announcements: self.announcements.clone(),
            policy: self.settings().overlay.address_policy,
            file: self.base_path.join("audit").join("known"),
            metrics,
        }
    }

    pub(super) fn wiring(&self) -> Wiring {
        let settings = self.settings();
        let membership = || Membership {
            announcer: RegionAnnouncer {
                own_key: self.base.identity.key(),
                view: self.base.view.clone(),
                overlay: self.base.overlay.clone(),
                relay: self.relay.clone(),
                region: self.region.clone(),
            },
            finder: self.relays.clone(),
        };
        Wiring {
            record: RecordKeeper {
                roles: Roles { super_node: settings.super_node, relay: settings.relay },
                overlay: self.base.overlay.clone(),
                relay: self.relay.clone(),
                region: self.region.clone(),
                http: self.http.subscribe(),
                http_config: settings.http.clone(),
                address_policy: settings.overlay.address_policy,
                public_ip: self.public_ip.clone(),
            },
            listener: Listener {
                logs: self.base.logs.clone(),
                view: self.base.view.clone(),
                accounts: self.base.accounts.clone(),
                announcements: self.announcements.clone(),
                relay: settings.relay.then(|| self.relay.clone()),
            },
            announcer: self.announcer.clone(),
            membership: settings.relay.then(membership),
            settings: Arc::clone(&self.setup.settings),
            relay: self.relay.clone(),
            uploads: self.uploads.clone(),
            gateway: self.gateway.clone(),
            bootnodes: self.base.bootnodes.clone(),
            reloaded_http: self.reloaded_http.clone(),
        }
    }
}
