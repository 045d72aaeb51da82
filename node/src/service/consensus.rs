//! Consensus: AURA authors blocks, and GRANDPA finalises them.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use futures::{FutureExt as _, future::OptionFuture};
use pallet_validators::FinalityProvider;
use sc_client_api::HeaderBackend as _;
use sc_consensus_aura::{SlotProportion, StartAuraParams};
use sc_consensus_grandpa::SharedVoterState;
use sc_network::{NotificationService, ProtocolName};
use sc_service::{Configuration, TaskManager, error::Error as ServiceError};
use sc_telemetry::TelemetryHandle;
use sc_transaction_pool_api::OffchainTransactionPoolFactory;
use sp_consensus_aura::{SlotDuration, sr25519::AuthorityPair as AuraPair};

use super::{
    GrandpaLink, SelectChain,
    halt::HaltGuard,
    partial::JUSTIFICATION_PERIOD,
    signing::{Gate, OwnBlockImport},
};
use crate::client::{ChainHandles, Client};

/// Expected time for a GRANDPA message to reach all validators. Substrate's usual value.
pub(super) const GOSSIP_DURATION: Duration = Duration::from_millis(333);

/// Part of a slot for building the block. The rest is for its propagation.
const PROPOSAL_SHARE: f32 = 2.0 / 3.0;

/// Interval at which a validator looks for the end of its warp sync, and at its clock.
const STATE_INTERVAL: Duration = Duration::from_secs(1);

/// Longest step back of the clock that a validator sits out. Peers may have accepted its blocks of these slots, and
/// it must not sign a second one.
const MAX_CLOCK_STEP: Duration = Duration::from_secs(30);

/// Dependencies of [`spawn`].
pub(super) struct Params<'a> {
    pub(super) select_chain: SelectChain,
    pub(super) block_import: OwnBlockImport,
    pub(super) grandpa_link: GrandpaLink,
    pub(super) grandpa_protocol: ProtocolName,
    pub(super) grandpa_notifications: Box<dyn NotificationService>,
    pub(super) voter_state: SharedVoterState,
    /// Opens when the validator may sign.
    pub(super) gate: Gate,
    pub(super) telemetry: Option<TelemetryHandle>,
    pub(super) task_manager: &'a TaskManager,
}

/// Inherents that every block has: the slot and the timestamp.
pub(super) fn inherents(
    slot_duration: SlotDuration,
) -> (sp_consensus_aura::inherents::InherentDataProvider, sp_timestamp::InherentDataProvider) {
    let timestamp = sp_timestamp::InherentDataProvider::from_system_time();
    let slot = sp_consensus_aura::inherents::InherentDataProvider::from_timestamp_and_slot_duration(
        *timestamp,
        slot_duration,
    );
    (slot, timestamp)
}

/// Starts authoring (on validators only) and the GRANDPA voter. Both are essential tasks, so the
/// node stops if one of them ends; otherwise a validator could stop working unnoticed. They run
/// until the returned guard is dropped.
pub(super) fn spawn(
    config: &Configuration,
    chain: ChainHandles,
    params: Params<'_>,
    mut halt: HaltGuard,
) -> Result<HaltGuard, ServiceError> {
    let ChainHandles { client, pool, keystore, network, sync, slot: slot_duration, .. } = chain;
    let Params { gate, telemetry, task_manager, .. } = params;
    let is_authority = config.role.is_authority();

    if is_authority {
        let proposer_factory = sc_basic_authorship::ProposerFactory::new(
            task_manager.spawn_handle(),
            client.clone(),
            pool.clone(),
            config.prometheus_registry(),
            telemetry.clone(),
        );
        let client = client.clone();
        let keystore = keystore.clone();
        let sync = sync.clone();
        let telemetry = telemetry.clone();
        let force_authoring = config.force_authoring;
        let start_aura = move || {
            let finality = client.clone();
            sc_consensus_aura::start_aura::<AuraPair, _, _, _, _, _, _, _, _, _, _>(
                StartAuraParams {
                    slot_duration,
                    client: client.clone(),
                    select_chain: params.select_chain.clone(),
                    block_import: params.block_import.clone(),
                    proposer_factory: proposer_factory.clone(),
                    create_inherent_data_providers: move |_, ()| {
                        // By it the chain sees whether finality moves. Older runtimes ignore it.
                        let finalized = FinalityProvider::new(finality.info().finalized_number);
                        async move {
                            let (slot, timestamp) = inherents(slot_duration);
                            Ok((slot, timestamp, finalized))
                        }
                    },
                    force_authoring,
                    backoff_authoring_blocks: None::<()>,
                    keystore: keystore.clone(),
                    sync_oracle: sync.clone(),
                    justification_sync_link: sync.clone(),
                    block_proposal_slot_portion: SlotProportion::new(PROPOSAL_SHARE),
                    max_block_proposal_slot_portion: None,
                    telemetry: telemetry.clone(),
                    compatibility_mode: Default::default(),
                },
            )
        };

        let opened = gate.opened();
        task_manager.spawn_essential_handle().spawn_blocking(
            "aura",
            Some("block-authoring"),
            halt.add(opened.then(|()| author(start_aura))),
        );
    }

    if !config.disable_grandpa {
        let voter = sc_consensus_grandpa::GrandpaParams {
            config: sc_consensus_grandpa::Config {
                gossip_duration: GOSSIP_DURATION,
                justification_generation_period: JUSTIFICATION_PERIOD,
                name: Some(config.network.node_name.clone()),
                observer_enabled: false,
                // A node that does not vote needs no keys.
                keystore: is_authority.then_some(keystore),
                local_role: config.role,
                telemetry: telemetry.clone(),
                protocol_name: params.grandpa_protocol,
            },
            link: params.grandpa_link,
            network,
            sync,
            notification_service: params.grandpa_notifications,
            // `VoteSelector` applies the rules.
            voting_rule: (),
            prometheus_registry: config.prometheus_registry().cloned(),
            shared_voter_state: params.voter_state,
            telemetry,
            offchain_tx_pool_factory: OffchainTransactionPoolFactory::new(pool),
        };
        let voter = sc_consensus_grandpa::run_grandpa_voter(voter)?;
        let warping = (is_authority && config.network.sync_mode.is_warp()).then_some(client);
        let ready = OptionFuture::from(warping.map(until_warped));
        task_manager.spawn_essential_handle().spawn_blocking(
            "grandpa-voter",
            None,
            halt.add(ready.then(|_| voter)),
        );
    }
    Ok(halt)
}

/// Runs the worker that makes blocks, and starts it anew after the clock was set back. It takes no slot before its
/// last one, so a validator whose clock was an hour fast would miss its blocks for an hour after the correction.
async fn author<F: Future<Output = ()>>(start: impl Fn() -> Result<F, sp_consensus::Error>) {
    loop {
        let worker = match start() {
            Ok(worker) => worker,
            Err(error) => {
                return tracing::error!(target: "nsn::services", %error, "cannot start making blocks");
            }
        };
        tokio::select! {
            () = worker => return,
            () = until_clock_is_set_back() => {}
        }
    }
}

async fn until_clock_is_set_back() {
    loop {
        let before = SystemTime::now();
        tokio::time::sleep(STATE_INTERVAL).await;
        if before.elapsed().is_err_and(|back| back.duration() > MAX_CLOCK_STEP) {
            return;
        }
    }
}

/// Waits until a warp sync has stored its state, and GRANDPA has noted that. The voter starts over then, and
/// would lose the catch-up message that it got before. Peers that wait for its vote offer the next one
/// after two minutes.
async fn until_warped(client: Arc<Client>) {
    loop {
        let has_state = client.info().finalized_state.is_some();
        tokio::time::sleep(STATE_INTERVAL).await;
        if has_state {
            return;
        }
    }
}
