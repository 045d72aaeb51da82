//! The shard service (origin and relay) as a supervised service, and the limits of its traffic.

use std::{
    fs::File,
    io::{self, Write as _},
    path::{Path, PathBuf},
    sync::Arc,
};

use libp2p::identity::Keypair;
use nsn_base::{Problems, json_file};
use nsn_relay::{Relay, gateway::Gateway, traffic};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::{
    catalogue::Catalogue, config, config::live::LiveSettings, directory::Directory,
    serving::substreams::Substreams,
};
use nsn_overlay::extension::{
    BoxError, Policy, ServiceFuture, ServiceSlot, next_change, supervise, with_fault,
};

/// The folders of the origin and of the cache, in the base path.
pub(crate) const ORIGIN_DIR: &str = "shards";
pub(crate) const CACHE_DIR: &str = "relay";

/// Settings and dependencies from which the shard service is built at each start.
pub(crate) struct Service {
    pub(crate) config: nsn_relay::Config,
    pub(crate) identity: Keypair,
    pub(crate) origin_dir: Option<PathBuf>,
    pub(crate) cache_dir: Option<PathBuf>,
    /// The region set by the operator.
    pub(crate) region: Option<nsn_relay::Region>,
    pub(crate) directory: Directory,
    pub(crate) catalogue: Catalogue,
    pub(crate) uploads: Option<Arc<nsn_upload::Uploads>>,
    /// `None` if the overlay is off.
    pub(crate) substreams: Option<Substreams>,
    pub(crate) metrics: nsn_relay::Metrics,
    pub(crate) problems: Problems,
    pub(crate) slot: ServiceSlot<Relay>,
    pub(crate) misbehaviour: Option<nsn_relay::Misbehaviour>,
    pub(crate) live_settings: Arc<LiveSettings>,
    /// File with the traffic of the last months.
    pub(crate) traffic_file: PathBuf,
    pub(crate) traffic: watch::Sender<traffic::Status>,
}

impl Service {
    pub(crate) async fn run(
        self,
        policy: Policy,
        mut fault: Option<config::PanicInjection>,
        shutdown: CancellationToken,
    ) {
        let Self {
            config,
            identity,
            origin_dir,
            cache_dir,
            region,
            directory,
            catalogue,
            uploads,
            substreams,
            metrics,
            problems,
            slot,
            misbehaviour,
            live_settings,
            traffic_file,
            traffic,
        } = self;
        let uploaded_films = match &uploads {
            Some(uploads) => shutdown.run_until_cancelled(uploads.films()).await,
            None => None,
        };
        let (counted, reported) = (metrics.clone(), problems.clone());
        let mut control = traffic::Control::open(traffic_file, counted, reported, traffic).await;
        let settings = Arc::clone(&live_settings);
        let mut build = move |token| -> Result<(Relay, ServiceFuture), BoxError> {
            let nsn_relay::Config { cache, live, .. } = settings.current().shards;
            let (relay, driver) = nsn_relay::build(
                nsn_relay::Config { cache, live, ..config.clone() },
                nsn_relay::Deps {
                    identity: identity.clone(),
                    directory: Arc::new(directory.clone()),
                    standing: Arc::new(directory.clone()),
                    catalogue: Some(Arc::new(catalogue.clone())),
                    overlay: substreams
                        .clone()
                        .map(|substreams| Arc::new(substreams) as Arc<dyn nsn_relay::Overlay>),
                    origin_dir: origin_dir.clone(),
                    cache_dir: cache_dir.clone(),
                    metrics: metrics.clone(),
                    problems: problems.clone(),
                    region: region.clone(),
                    uploads: uploaded_films.clone(),
                    misbehaviour,
                },
            )?;
            if let Some(uploads) = uploads.clone() {
                relay.set_upload_counter(Box::new(move || {
                    let uploads = Arc::clone(&uploads);
                    Box::pin(async move { uploads.unfinished().await.ok() })
                }));
            }
            let running = async move { Box::pin(driver.run(token)).await.map_err(Into::into) };
            Ok((relay, with_fault(running, &mut fault)))
        };
        while !shutdown.is_cancelled() {
            // A drained service cannot serve again, so the control stops it when a new one is needed.
            let stop = shutdown.child_token();
            let limits = || live_settings.traffic_limits();
            let supervised =
                supervise("relay", policy.clone(), slot.clone(), stop.clone(), &mut build);
            let controlled = async {
                control.enforce(slot.watch(), limits, &stop).await;
                stop.cancel();
            };
            tokio::join!(supervised, controlled);
        }
        control.save().await;
    }
}

/// The file to which `nsn-node relay deny` adds, unless the operator names another one. It is created
/// here, since the shard service reports a missing one. `None` if that fails.
pub(crate) fn own_deny_list(base_path: &Path) -> Option<PathBuf> {
    const HEADER: &str =
        "# What this node must not serve: a content id or an account in each line.\n";
    let path = base_path.join("denied.txt");
    let created = File::create_new(&path).and_then(|mut file| file.write_all(HEADER.as_bytes()));
    let created = created.and_then(|()| json_file::sync(&path));
    match created {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            tracing::warn!(target: "nsn::services", path = %path.display(), %error, "cannot create the deny list");
            None
        }
        _ => Some(path),
    }
}

/// Keeps `gateway` at that of the running shard service. Never returns.
pub(crate) async fn follow_gateway(
    relay: &ServiceSlot<Relay>,
    gateway: &watch::Sender<Option<Gateway>>,
) {
    let mut relays = relay.watch();
    loop {
        let mut current = relays.borrow_and_update().as_ref().map(Relay::gateway);
        gateway
            .send_replace(current.as_mut().and_then(|current| current.borrow_and_update().clone()));
        tokio::select! {
            () = next_change(Some(&mut relays)) => {}
            () = next_change(current.as_mut()) => {}
        }
    }
}
