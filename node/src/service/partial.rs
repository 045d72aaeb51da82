//! The parts of a node that subcommands use too: client, backend, import queue, transaction pool.

use std::{io, path::PathBuf, sync::Arc};

use nsn_base::Problems;
use nsn_runtime::{RuntimeApi, opaque::Block};
use sc_client_api::{Backend as _, HeaderBackend as _};
use sc_consensus::BasicQueue;
use sc_consensus_aura::BuildVerifierParams;
use sc_service::{
    Configuration, GenesisBlockBuilder, PartialComponents, error::Error as ServiceError,
};
use sc_telemetry::{Telemetry, TelemetryWorker};
use sp_consensus_aura::{SlotDuration, sr25519::AuthorityPair as AuraPair};
use sp_runtime::{BuildStorage, Storage};

use super::{
    Backend, Client, GrandpaLink, Pool, SelectChain,
    clock::{Clock, ClockVerifier},
    database,
    final_state::FinalStatePin,
    signing::VoteSelector,
    spawner::Spawner,
};

/// Number of blocks between GRANDPA justifications that are stored and served to light clients.
/// Substrate's usual value.
pub(super) const JUSTIFICATION_PERIOD: u32 = 512;

/// Maximum number of telemetry messages queued for the worker.
const TELEMETRY_BUFFER: usize = 16;

/// The parts of a node without its network.
pub type Partial = PartialComponents<
    Client,
    Backend,
    SelectChain,
    sc_consensus::DefaultImportQueue<Block>,
    Pool,
    Other,
>;

/// Block import with GRANDPA's finality.
pub(super) type GrandpaImport =
    sc_consensus_grandpa::GrandpaBlockImport<Backend, Block, Client, VoteSelector>;

/// The parts that Substrate's [`PartialComponents`] has no field for.
pub struct Other {
    /// Imports blocks, and finalises by their justifications.
    pub(super) grandpa_import: GrandpaImport,
    /// For the GRANDPA voter. Unused if the voter is disabled.
    pub(super) grandpa_link: GrandpaLink,
    /// Chooses the blocks that the voter votes for.
    pub(super) vote_selector: VoteSelector,
    /// Present when telemetry endpoints are configured.
    pub(super) telemetry: Option<Telemetry>,
    /// The node's list of lasting problems.
    pub(super) problems: Problems,
    /// Compares this machine's clock with blocks.
    pub(super) clock: Clock,
    /// The chain's block time.
    pub(super) slot: SlotDuration,
}

/// Opens the database and builds all parts except the network.
///
/// # Errors
/// If the disk is full, the database or the keystore cannot be opened, the runtime has no wasm, or
/// telemetry or a metric cannot be set up.
pub fn partial(config: &Configuration) -> Result<Partial, ServiceError> {
    with_database(config, database::open(config)?)
}

/// A client for the commands that only read or revert blocks.
pub struct StoredChain {
    /// The client.
    pub client: Arc<Client>,
    /// Its database.
    pub backend: Arc<Backend>,
    /// Its tasks.
    pub task_manager: sc_service::TaskManager,
}

/// Opens the database without calling the runtime of its blocks, which may be the part that is broken.
///
/// # Errors
/// If the disk is full, or the database or the keystore cannot be opened.
pub fn stored_chain(config: &Configuration) -> Result<StoredChain, ServiceError> {
    let (client, backend, _, task_manager) = open_client(config, database::open(config)?, None)?;
    Ok(StoredChain { client: Arc::new(client), backend, task_manager })
}

fn open_client(
    config: &Configuration,
    backend: Arc<Backend>,
    telemetry: Option<sc_telemetry::TelemetryHandle>,
) -> Result<
    (Client, Arc<Backend>, sc_service::KeystoreContainer, sc_service::TaskManager),
    ServiceError,
> {
    let executor = super::wasm::executor(&config.executor, config.base_path.path());
    // The client uses the genesis only while its database has no state. Building it from a specification
    // that is not raw runs the runtime.
    let unused = Storage::default();
    let state: &dyn BuildStorage = match backend.blockchain().info().finalized_state {
        Some(_) => &unused,
        None => {
            tracing::info!(target: "nsn::services", "building block #0");
            config.chain_spec.as_storage_builder()
        }
    };
    let genesis =
        GenesisBlockBuilder::new(state, !config.no_genesis(), backend.clone(), executor.clone())?;
    sc_service::new_full_parts_with_genesis_builder::<Block, RuntimeApi, _, _>(
        config, telemetry, executor, backend, genesis, false,
    )
}

/// Like [`partial`], with an open database.
pub(super) fn with_database(
    config: &Configuration,
    backend: Arc<Backend>,
) -> Result<Partial, ServiceError> {
    let telemetry = config
        .telemetry_endpoints
        .clone()
        .filter(|endpoints| !endpoints.is_empty())
        .map(|endpoints| -> Result<_, sc_telemetry::Error> {
            let worker = TelemetryWorker::new(TELEMETRY_BUFFER)?;
            let telemetry = worker.handle().new_telemetry(endpoints);
            Ok((worker, telemetry))
        })
        .transpose()?;

    let (client, backend, keystore_container, task_manager) =
        open_client(config, backend, telemetry.as_ref().map(|(_, telemetry)| telemetry.handle()))?;
    let client = Arc::new(client);
    let pin = FinalStatePin::new(&client, &backend);
    task_manager.spawn_handle().spawn("final-state-pin", None, pin.run());

    let telemetry = telemetry.map(|(worker, telemetry)| {
        task_manager.spawn_handle().spawn("telemetry", None, worker.run());
        telemetry
    });

    let select_chain = sc_consensus::LongestChain::new(backend.clone());
    let transaction_pool = Arc::from(
        sc_transaction_pool::Builder::new(
            Spawner(task_manager.spawn_handle()),
            client.clone(),
            config.role.is_authority().into(),
        )
        .with_options(config.transaction_pool.clone())
        .with_prometheus(config.prometheus_registry())
        .build(),
    );

    let vote_selector = VoteSelector::new(client.clone(), select_chain.clone());
    let (grandpa_import, grandpa_link) = sc_consensus_grandpa::block_import(
        client.clone(),
        JUSTIFICATION_PERIOD,
        &client,
        vote_selector.clone(),
        telemetry.as_ref().map(|telemetry| telemetry.handle()),
    )?;

    let problems = Problems::new(config.prometheus_registry())?;
    let slot_client = client.clone();
    let verifier = sc_consensus_aura::build_verifier::<AuraPair, _, _, _>(BuildVerifierParams {
        client: client.clone(),
        create_inherent_data_providers: move |parent, _| {
            let slot_client = slot_client.clone();
            async move {
                let duration =
                    sc_consensus_aura::standalone::slot_duration_at(&*slot_client, parent)?;
                Ok(super::consensus::inherents(duration))
            }
        },
        check_for_equivocation: Default::default(),
        telemetry: telemetry.as_ref().map(|telemetry| telemetry.handle()),
        compatibility_mode: Default::default(),
    });
    let slot = sc_consensus_aura::slot_duration(&*client).map_err(|error| {
        io::Error::other(format!(
            "cannot run the runtime of block #{} ({error}): install the nsn-node that it was built for, or undo the block; see docs/rescue.md",
            client.info().best_number
        ))
    })?;
    let clock = Clock::new(slot.as_duration(), problems.clone());
    let import_queue = BasicQueue::new(
        ClockVerifier { verifier, clock: clock.clone() },
        Box::new(grandpa_import.clone()),
        Some(Box::new(grandpa_import.clone())),
        &Spawner(task_manager.spawn_handle()),
        config.prometheus_registry(),
    );

    Ok(PartialComponents {
        client,
        backend,
        task_manager,
        import_queue,
        keystore_container,
        select_chain,
        transaction_pool,
        other: Other {
            grandpa_import,
            grandpa_link,
            vote_selector,
            telemetry,
            problems,
            clock,
            slot,
        },
    })
}

/// The folder of this chain's database and keys.
pub(super) fn data_dir(config: &Configuration) -> PathBuf {
    config.base_path.config_dir(config.chain_spec.id())
}
